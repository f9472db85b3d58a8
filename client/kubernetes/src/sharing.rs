//! Decides which of several volumes with one name may use its files, without IO.
//!
//! A new claim with `restore` continues the name of a released volume. If that volume is bound again, two claims would
//! write to the same files, perhaps from different namespaces.

use std::cmp::Reverse;

use cairn_client_terminal::report::Report;

use crate::objects::Volume;

/// Returns the volume that may use a segment: of those that are bound, the one that was bound first.
pub(crate) fn user_of<'a>(segment: &str, all: impl IntoIterator<Item = &'a Volume>) -> Option<&'a Volume> {
    let bound = all.into_iter().filter(|volume| volume.segment() == Some(segment) && volume.bound_claim().is_some());
    // Times have whole seconds. In a tie, the younger object is the successor.
    bound
        .min_by_key(|volume| (volume.status.phase_since(), Reverse(volume.metadata.created()), &volume.metadata.name))
}

/// Fails if another volume than the one called `name` uses the segment.
pub(crate) fn check<'a>(name: &str, segment: &str, all: impl IntoIterator<Item = &'a Volume>) -> Result<(), Report> {
    let Some(user) = user_of(segment, all).filter(|user| user.metadata.name != name) else { return Ok(()) };
    let user = &user.metadata.name;
    Err(Report::invalid(
        format!("volume {name} waits, because volume {user} was bound first and has the same files, {segment}"),
        format!("delete the claim of {user} to take its files over, or clone that claim instead"),
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::names::DRIVER;

    fn volume(name: &str, created: u8, phase: &str, since: u8) -> Volume {
        let time = |second| format!("2027-01-01T00:00:{second:02}Z");
        let object = json!({
            "metadata": { "name": name, "creationTimestamp": time(created) },
            "spec": { "csi": { "driver": DRIVER, "volumeHandle": "db" }, "claimRef": {} },
            "status": { "phase": phase, "lastPhaseTransitionTime": time(since) },
        });
        serde_json::from_value(object).unwrap()
    }

    #[test]
    fn volume_that_was_bound_first_keeps_the_files() {
        for (older, newer, expected) in [
            (("Bound", 30), ("Bound", 20), "newer"),
            (("Bound", 20), ("Bound", 20), "newer"),
            (("Bound", 5), ("Bound", 20), "older"),
            (("Released", 5), ("Bound", 20), "newer"),
            (("Bound", 30), ("Released", 20), "older"),
        ] {
            let all = [volume("older", 1, older.0, older.1), volume("newer", 10, newer.0, newer.1)];
            for name in ["older", "newer"] {
                assert_eq!(check(name, "db", &all).is_ok(), name == expected, "{name}: {older:?} {newer:?}");
                assert!(check(name, "other", &all).is_ok());
            }
        }
    }
}
