//! Keeps the hosts in Kubernetes in step with Cairn's members.

use cairn_client_protocol::api::{NodeInfo, NodeState};
use cairn_client_terminal::report::Report;
use cairn_store::id::NodeId;
use serde_json::json;

use super::attempts::Attempts;
use super::context::Context;
use crate::events::{Event, Subject};
use crate::names::{self, MEMBER_LABEL, REPLACES_ANNOTATION};
use crate::objects::{Host, ObjectRef};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Untaint,
    /// Set or remove the label that admits pods with volumes.
    Label(Option<&'static str>),
    /// Remove the member whose data directory the host has lost.
    RemoveMember,
}

fn plan(host: &Host, member: Option<(NodeId, NodeState)>) -> Option<Change> {
    let label = member.map(|(_, state)| if state == NodeState::Down { "down" } else { "true" });
    if host.metadata.labels.get(MEMBER_LABEL).map(String::as_str) != label {
        return Some(Change::Label(label));
    }
    match member {
        Some((id, NodeState::Down)) => {
            (host.metadata.annotation(REPLACES_ANNOTATION) == Some(&id.to_string())).then_some(Change::RemoveMember)
        }
        _ => host.is_tainted().then_some(Change::Untaint),
    }
}

pub(super) async fn run(context: &Context<'_>) -> ! {
    let mut attempts = Attempts::default();
    loop {
        // Read the hosts first: the members are then at least as new as any label or taint.
        let hosts = context.hosts.objects().await;
        if let Ok(mut members) = context.members().await {
            for host in hosts.values() {
                let member = members.remove(&names::member_of(&host.metadata.name));
                let member = member.as_ref();
                if let Some(change) = plan(host, member.map(|member| (member.id, member.state)))
                    && attempts.begin(&host.metadata).is_some()
                    && let Err(report) = apply(context, host, member, change).await
                {
                    tracing::warn!(
                        host = host.metadata.name,
                        ?change,
                        error = report.message,
                        "cannot update a host"
                    );
                }
            }
            for (name, _) in members.iter().filter(|(_, member)| member.state == NodeState::Down) {
                report_missing(context, name);
            }
        }
        attempts.end_pass().await;
    }
}

/// Reports a member without a host. It is not removed, because a deleted Node can register again.
fn report_missing(context: &Context<'_>, name: &str) {
    let message = format!(
        "{name} is a member of Cairn, but is down and no node of Kubernetes; bring it back, or run `cairn node \
         remove {name}` before you replace another host"
    );
    let host = ObjectRef { namespace: String::new(), name: name.into(), uid: name.into() };
    context.kube.events().report(Subject::Host(host), Event::warning("MemberMissing", message));
}

async fn apply(context: &Context<'_>, host: &Host, member: Option<&NodeInfo>, change: Change) -> Result<(), Report> {
    let patch = match (change, member) {
        (Change::Untaint, _) => json!({ "spec": { "taints": host.other_taints() } }),
        (Change::Label(value), _) => json!({ "metadata": { "labels": { MEMBER_LABEL: value } } }),
        (Change::RemoveMember, Some(member)) => return remove_member(context, host, member).await,
        (Change::RemoveMember, None) => return Ok(()),
    };
    if context.api.patch(host, patch).await? {
        tracing::info!(host = host.metadata.name, ?change, "updated a host");
    }
    Ok(())
}

/// Removes a member, unless it holds a lease or a last copy: its disk may only be unmounted.
async fn remove_member(context: &Context<'_>, host: &Host, member: &NodeInfo) -> Result<(), Report> {
    let lost = format!("{} has returned without its data directory", host.metadata.name);
    let removal = context.cairn.check_remove_node(&member.name, false).await?;
    let event = match removal.refusal {
        // Another voter has removed the member, and the host has joined again.
        _ if removal.id != member.id => return Ok(()),
        Some(refusal) => {
            let message = format!("{lost}, and cannot join again yet: {refusal}");
            Event::failure("JoinBlocked", &Report { message, ..refusal.into() })
        }
        None => {
            context.cairn.remove_node(member.id, false).await?;
            Event::normal("MemberReplaced", format!("{lost}; it joins as a new member, and its copies are repaired"))
        }
    };
    context.kube.events().report(Subject::Host(host.metadata.reference()), event);
    Ok(())
}

#[cfg(test)]
mod tests {
    use NodeState::{Down, Up};

    use super::*;
    use crate::names::TAINT;

    #[test]
    fn hosts_follow_their_members_and_only_the_named_member_is_removed() {
        for (label, taint, replaces, member, expected) in [
            (Some("true"), "other", 0, Some(Up), None),
            (None, "other", 0, None, None),
            (None, "other", 0, Some(Up), Some(Change::Label(Some("true")))),
            (Some("true"), "other", 0, Some(Down), Some(Change::Label(Some("down")))),
            (Some("down"), TAINT, 0, None, Some(Change::Label(None))),
            (Some("down"), TAINT, 0, Some(Down), None),
            (Some("true"), TAINT, 0, Some(Up), Some(Change::Untaint)),
            (None, TAINT, 0, None, Some(Change::Untaint)),
            (Some("down"), TAINT, 7, Some(Down), Some(Change::RemoveMember)),
            (Some("true"), "other", 7, Some(Up), None),
            (Some("down"), "other", 6, Some(Down), None),
        ] {
            let labels = label.map_or(json!({}), |value| json!({ MEMBER_LABEL: value }));
            let annotations = json!({ REPLACES_ANNOTATION: NodeId(replaces).to_string() });
            let host = json!({
                "metadata": { "labels": labels, "annotations": annotations },
                "spec": { "taints": [{ "key": taint }] },
            });
            let planned =
                plan(&serde_json::from_value(host.clone()).unwrap(), member.map(|state| (NodeId(7), state)));
            assert_eq!(planned, expected, "{host} {member:?}");
        }
    }
}
