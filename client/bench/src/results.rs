//! The result of a benchmark, as JSON or as a table. Each figure has its unit in its name.

use cairn_client_views::{View, table};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::Value;

use super::args::RUNS_WORTH_KEEPING;
use super::machine::MachineInfo;
use super::stats::Spread;

/// The result of one benchmark.
pub(super) struct Sheet {
    bench: &'static str,
    /// The benchmark's parameters.
    facts: Vec<(&'static str, Value)>,
    figures: Vec<Figure>,
    machine: MachineInfo,
}

/// One figure. Its key ends with its unit.
struct Figure {
    key: String,
    value: Value,
    /// Minimum and maximum, if the figure was measured in several runs.
    ends: Option<[Value; 2]>,
}

impl Sheet {
    pub(super) fn new(bench: &'static str, machine: MachineInfo, facts: Vec<(&'static str, Value)>) -> Self {
        Self { bench, facts, figures: Vec::new(), machine: machine.finish() }
    }

    /// Renames the benchmark, and adds the parameter that distinguishes this variant.
    pub(super) fn within(mut self, bench: &'static str, condition: (&'static str, Value)) -> Self {
        self.bench = bench;
        self.facts.insert(0, condition);
        self
    }

    /// Adds a parameter.
    pub(super) fn fact(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        self.facts.push((key, value.into()));
        self
    }

    /// Records the number of runs, and whether it is enough for a result worth keeping.
    pub(super) fn runs(mut self, runs: u32) -> Self {
        self.facts.push(("runs", runs.into()));
        self.facts.push(("worth_keeping", (runs >= RUNS_WORTH_KEEPING).into()));
        self
    }

    /// Adds a figure that was measured in every run: its median, and its range as `…_min` and `…_max`.
    pub(super) fn spread(mut self, key: impl Into<String>, spread: Option<Spread>) -> Self {
        let of = |value: fn(&Spread) -> f64| number(spread.as_ref().map(value));
        let ends = Some([of(|s| s.min), of(|s| s.max)]);
        self.figures.push(Figure { key: key.into(), value: of(|s| s.median), ends });
        self
    }

    /// Adds a figure with a single value.
    pub(super) fn one(mut self, key: impl Into<String>, value: impl Into<Value>) -> Self {
        self.figures.push(Figure { key: key.into(), value: value.into(), ends: None });
        self
    }

    /// Adds the ratio of the median of `one` to that of `other`.
    pub(super) fn ratio(self, key: &str, one: Option<Spread>, other: Option<Spread>) -> Self {
        let ratio = one.zip(other).map(|(one, other)| one.median / other.median);
        self.one(key, number(ratio))
    }
}

/// Rounds to three decimal places; further digits would be noise. Missing and non-finite values become `null`.
pub(super) fn number(value: Option<f64>) -> Value {
    value.filter(|value| value.is_finite()).map_or(Value::Null, |value| ((value * 1e3).round() / 1e3).into())
}

impl Serialize for Sheet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("bench", self.bench)?;
        for (key, value) in &self.facts {
            map.serialize_entry(key, value)?;
        }
        for Figure { key, value, ends } in &self.figures {
            map.serialize_entry(key, value)?;
            if let Some([min, max]) = ends {
                map.serialize_entry(&format!("{key}_min"), min)?;
                map.serialize_entry(&format!("{key}_max"), max)?;
            }
        }
        map.serialize_entry("machine", &self.machine)?;
        map.end()
    }
}

impl View for Sheet {
    fn table(&self) -> String {
        let facts: Vec<String> = self.facts.iter().map(|(key, value)| format!("{key} {}", text(value))).collect();
        let rows = self.figures.iter().map(|figure| {
            let end = |nth: usize| figure.ends.as_ref().and_then(|ends| ends.get(nth)).map(text).unwrap_or_default();
            [figure.key.clone(), text(&figure.value), end(0), end(1)]
        });
        let figures = table(["FIGURE", "MEDIAN", "MIN", "MAX"], rows);
        format!("{}: {}\n{}\n\n{figures}", self.bench, facts.join(", "), self.machine.text())
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".into(),
        Value::String(text) => text.clone(),
        Value::Array(values) => values.iter().map(text).collect::<Vec<_>>().join(" "),
        Value::Object(entries) => entries.values().map(text).collect::<Vec<_>>().join(" "),
        other => other.to_string(),
    }
}
