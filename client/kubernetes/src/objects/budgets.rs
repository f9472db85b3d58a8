//! The PodDisruptionBudget, with its label selector.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::Metadata;

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Budget {
    pub(crate) metadata: Metadata,
    spec: BudgetSpec,
    status: BudgetStatus,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct BudgetSpec {
    /// `None` selects no pod, and an empty selector all pods of the namespace.
    selector: Option<Selector>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct BudgetStatus {
    disruptions_allowed: u32,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Selector {
    match_labels: BTreeMap<String, String>,
    match_expressions: Vec<Expression>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Expression {
    key: String,
    operator: String,
    values: Vec<String>,
}

impl Budget {
    /// Returns whether the budget allows no disruption now.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.status.disruptions_allowed == 0
    }

    /// Returns whether the budget counts a pod of its namespace.
    pub(crate) fn covers(&self, Metadata { labels, .. }: &Metadata) -> bool {
        self.spec.selector.as_ref().is_some_and(|Selector { match_labels, match_expressions }| {
            match_labels.iter().all(|(key, value)| labels.get(key) == Some(value))
                && match_expressions.iter().all(|expression| expression.accepts(labels.get(&expression.key)))
        })
    }
}

impl Expression {
    /// An unknown operator accepts every value, so that its budget is respected.
    fn accepts(&self, value: Option<&String>) -> bool {
        let is_listed = value.is_some_and(|value| self.values.contains(value));
        match self.operator.as_str() {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "Exists" => value.is_some(),
            "DoesNotExist" => value.is_none(),
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn budget_covers_the_pods_that_its_selector_matches() {
        let pod = serde_json::from_value(json!({ "labels": { "app": "db" } })).unwrap();
        let rule =
            |key, operator| json!({ "matchExpressions": [{ "key": key, "operator": operator, "values": ["db"] }] });
        for (selector, expected) in [
            (json!(null), false),
            (json!({}), true),
            (json!({ "matchLabels": { "app": "db" } }), true),
            (json!({ "matchLabels": { "app": "db", "role": "primary" } }), false),
            (rule("app", "In"), true),
            (rule("app", "NotIn"), false),
            (rule("role", "NotIn"), true),
            (rule("role", "Exists"), false),
            (rule("role", "DoesNotExist"), true),
        ] {
            let budget: Budget = serde_json::from_value(json!({ "spec": { "selector": selector } })).unwrap();
            assert_eq!(budget.covers(&pod), expected, "{selector}");
        }
    }
}
