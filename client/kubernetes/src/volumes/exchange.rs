//! The PersistentVolume as the channel between the control loops and a volume's host.
//!
//! The host reads the size and the requests for saves from it. It writes the completed saves, and its own name while it has
//! the volume's pods. No step waits for a save, and a change that fails is repeated in the next pass.

use std::time::Duration;

use cairn_client_protocol::lease::Moment;
use cairn_store::name::Name;
use serde_json::{Map, Value, json};
use tokio::time::sleep;

use super::Volumes;
use super::demand::Condition;
use crate::handle::Kubernetes;
use crate::names::{DISCARD_ANNOTATION, HOST_ANNOTATION, SAVE_DONE_ANNOTATION, SAVE_WANTED_ANNOTATION};
use crate::objects::Volume;
use crate::sharing::user_of;

const PASS_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the size of a name's volume in bytes, if that is known.
pub(super) fn size_of(kube: &Kubernetes, name: &Name) -> Option<u64> {
    let volumes = kube.volumes().known()?;
    user_of(name.as_str(), volumes.values())?.spec.capacity.bytes()
}

pub(crate) async fn run(volumes: &Volumes) -> ! {
    let kube = &volumes.shared.kube;
    loop {
        let all = kube.volumes().objects().await;
        for volume in all.values() {
            let Some(name) = volume.name() else { continue };
            let is_user =
                || user_of(name.as_str(), all.values()).is_some_and(|it| it.metadata.uid == volume.metadata.uid);
            let staged = volumes.shared.staged().get(&name).filter(|_| is_user()).cloned();
            let condition = staged.map(|condition| {
                condition.send_if_modified(|condition| follow(condition, volume, Moment::now().since_boot()));
                condition.borrow().clone()
            });
            let changes = plan(volume, kube.events().host(), &condition.unwrap_or_default());
            if !changes.is_empty()
                && let Err(error) = kube.api().annotate(volume, changes.into()).await
            {
                tracing::warn!(%error, %name, "cannot annotate a volume");
            }
        }
        sleep(PASS_INTERVAL).await;
    }
}

/// Takes over the size and a new request for a save. Returns whether the condition has changed.
fn follow(condition: &mut Condition, volume: &Volume, now: Duration) -> bool {
    let before = (condition.size, condition.save_number);
    let wanted = volume.metadata.counter(SAVE_WANTED_ANNOTATION);
    if wanted != condition.save_number && wanted > volume.metadata.counter(SAVE_DONE_ANNOTATION) {
        condition.save_requested_at = now;
    }
    condition.save_number = wanted;
    condition.size = volume.spec.capacity.bytes();
    before != (condition.size, condition.save_number)
}

/// Returns the annotations that `host` has to change.
fn plan(volume: &Volume, host: &str, condition: &Condition) -> Map<String, Value> {
    let metadata = &volume.metadata;
    let Condition { is_ready, save_number, .. } = *condition;
    let is_named = metadata.annotation(HOST_ANNOTATION) == Some(host);
    let has_saved = is_ready && !condition.owes_save() && save_number > metadata.counter(SAVE_DONE_ANNOTATION);
    let changes = [
        (is_ready != is_named, HOST_ANNOTATION, json!(is_ready.then_some(host))),
        (has_saved, SAVE_DONE_ANNOTATION, json!(save_number.to_string())),
        // The permission must not extend to the writes of a later pod.
        (is_ready && metadata.annotation(DISCARD_ANNOTATION).is_some(), DISCARD_ANNOTATION, Value::Null),
    ];
    changes.into_iter().filter(|(is_due, ..)| *is_due).map(|(_, key, value)| (key.into(), value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(annotations: &Value) -> Volume {
        serde_json::from_value(json!({ "metadata": { "annotations": annotations }, "spec": {} })).unwrap()
    }

    #[test]
    fn save_is_confirmed_only_by_a_running_agent_that_began_it_after_the_request() {
        let volume = volume(&json!({ HOST_ANNOTATION: "a", SAVE_WANTED_ANNOTATION: "3", SAVE_DONE_ANNOTATION: "2" }));
        let mut condition = Condition::default();
        assert_eq!([10, 20].map(|now| follow(&mut condition, &volume, Duration::from_secs(now))), [true, false]);
        for (is_ready, saved_until, expected) in [(true, 9, None), (false, 11, None), (true, 11, Some(json!("3")))] {
            let condition =
                Condition { is_ready, saved_until: Duration::from_secs(saved_until), ..condition.clone() };
            assert_eq!(plan(&volume, "a", &condition).remove(SAVE_DONE_ANNOTATION), expected);
        }
    }

    #[test]
    fn host_withdraws_only_its_own_name_and_a_run_ends_the_permission_to_discard() {
        let volume = volume(&json!({ HOST_ANNOTATION: "a", DISCARD_ANNOTATION: "" }));
        for (host, is_ready, expected) in [
            ("a", false, json!({ HOST_ANNOTATION: null })),
            ("b", false, json!({})),
            ("b", true, json!({ HOST_ANNOTATION: "b", DISCARD_ANNOTATION: null })),
        ] {
            assert_eq!(json!(plan(&volume, host, &Condition { is_ready, ..Condition::default() })), expected);
        }
    }
}
