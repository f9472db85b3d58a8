//! Decides without IO whether the bucket has missed the last move of a released volume.

use std::time::SystemTime;

use cairn_client_protocol::api::history::LastAlias;
use cairn_store::name::Name;

use crate::names::{self, SINCE_LABEL, VOLUME_LABEL};
use crate::objects::{ObjectRef, Volume};

/// The move of a released volume to its last claim.
pub(super) struct LastMove<'a> {
    /// The name of the volume's history.
    pub(super) name: Name,
    pub(super) claim: &'a ObjectRef,
    /// The alias that the history should have.
    alias: String,
    /// The name of the PersistentVolume.
    volume: &'a str,
    /// The last time at which the data is known to have been this volume's.
    held_at: Option<SystemTime>,
}

impl<'a> LastMove<'a> {
    /// Returns `None` if the volume is known to have its last claim as its alias, or if one of `all` has continued its data.
    pub(super) fn of(volume: &'a Volume, all: &[Volume]) -> Option<Self> {
        let claim = volume.released_claim().filter(|_| volume.is_followed_by_backup())?;
        let name = volume.name()?;
        let alias = names::lasting_segment_of(&claim.namespace, &claim.name);
        let is_successor = |other: &Volume| {
            let is_later =
                other.released_claim().is_none() || other.status.phase_since() > volume.status.phase_since();
            other.segment() == volume.segment() && other.is_followed_by_backup() && is_later
        };
        // A volume that was bound beside its successor has begun no move, because its claim has only waited.
        let held_at = if volume.has_begun_move() { volume.status.phase_since() } else { volume.metadata.created() };
        (!volume.is_recorded_for(claim) && !all.iter().any(is_successor)).then_some(Self {
            name,
            claim,
            alias,
            volume: &volume.metadata.name,
            held_at,
        })
    }

    /// Returns whether the history still has the alias of an earlier claim, or only half of the new one. `leads_here`
    /// is whether its last alias resolves to it.
    pub(super) fn is_missing_from(&self, LastAlias { alias, labels }: &LastAlias, leads_here: bool) -> bool {
        let is_own = labels.get(VOLUME_LABEL).is_some_and(|writer| writer == self.volume);
        let since = labels.get(SINCE_LABEL).and_then(|since| humantime::parse_rfc3339(since).ok());
        let is_later = since.zip(self.held_at).is_some_and(|(since, held_at)| since >= held_at);
        // Such a volume has continued the data, and has been deleted since.
        let is_of_successor = is_later && !is_own;
        let is_whole = alias.as_str() == self.alias && leads_here;
        !is_whole && !is_of_successor
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::names::{DRIVER, RECORDED_ANNOTATION};

    /// Returns a volume whose first claim was `shop/db`, and whose last one is in `namespace`.
    fn volume(namespace: &str, phase: &str, second: u8, recorded: Option<&str>) -> Volume {
        let annotations = recorded.map_or(json!({}), |uid| json!({ RECORDED_ANNOTATION: uid }));
        let object = json!({
            "metadata": { "name": "own", "creationTimestamp": "2027-01-01T00:00:02Z", "annotations": annotations },
            "spec": {
                "csi": { "driver": DRIVER, "volumeHandle": "kubernetes/shop/db", "volumeAttributes": { "restore": "auto" } },
                "claimRef": { "namespace": namespace, "name": "db", "uid": "last" },
            },
            "status": { "phase": phase, "lastPhaseTransitionTime": format!("2027-01-01T00:00:0{second}Z") },
        });
        serde_json::from_value(object).unwrap()
    }

    #[test]
    fn only_the_last_volume_with_an_unconfirmed_move_needs_the_bucket() {
        for (case, own, other, expected) in [
            ("never moved", volume("shop", "Released", 5, None), None, false),
            ("moved", volume("store", "Released", 5, None), None, true),
            ("confirmed", volume("store", "Released", 5, Some("last")), None, false),
            ("bound again", volume("store", "Released", 5, Some("earlier")), None, true),
            ("moved back", volume("shop", "Released", 5, Some("earlier")), None, true),
            ("moved back during the write", volume("shop", "Released", 5, Some("")), None, true),
            ("still bound", volume("store", "Bound", 5, None), None, false),
            ("bound successor", volume("store", "Released", 5, None), Some(("Bound", 1)), false),
            ("released successor", volume("store", "Released", 5, None), Some(("Released", 6)), false),
            ("predecessor", volume("store", "Released", 5, None), Some(("Released", 4)), true),
        ] {
            let other = other.map(|(phase, second)| volume("store", phase, second, None));
            let all: Vec<_> = [own.clone()].into_iter().chain(other).collect();
            assert_eq!(LastMove::of(&own, &all).is_some(), expected, "{case}");
        }
    }

    /// Returns the alias of a claim in `namespace`, from a volume that was bound in a given second.
    fn alias(namespace: &str, writer: Option<(&str, u8)>) -> LastAlias {
        let labels = writer.map(|(name, second)| {
            [(VOLUME_LABEL.into(), name.into()), (SINCE_LABEL.into(), format!("2027-01-01T00:00:0{second}Z"))]
        });
        let alias = format!("kubernetes/{namespace}/db").parse().unwrap();
        LastAlias { alias, labels: labels.into_iter().flatten().collect() }
    }

    #[test]
    fn move_is_missed_if_the_alias_is_earlier_or_half_written() {
        let [own, predecessor, successor] = [("own", 3), ("predecessor", 1), ("successor", 5)].map(Some);
        for (last_claim, recorded, writer, leads_here, expected) in [
            ("store", "store", own, true, false),
            ("store", "store", own, false, true),
            ("store", "store", predecessor, true, false),
            ("store", "store", predecessor, false, true),
            ("store", "store", successor, false, false),
            ("store", "shop", None, true, true),
            ("store", "shop", predecessor, true, true),
            ("store", "shop", successor, true, false),
            ("store", "between", own, true, true),
            ("store", "between", Some(("own", 5)), true, true),
            ("store", "between", predecessor, true, true),
            ("store", "later", successor, true, false),
            ("shop", "store", own, true, true),
            ("shop", "shop", own, true, false),
        ] {
            let volume = volume(last_claim, "Released", 5, Some(""));
            let is_missed = LastMove::of(&volume, &[]).unwrap().is_missing_from(&alias(recorded, writer), leads_here);
            assert_eq!(is_missed, expected, "{last_claim} {recorded} {writer:?} {leads_here}");
        }
    }

    #[test]
    fn volume_that_was_bound_again_overtakes_its_successor_only_if_it_got_the_data() {
        for (annotation, writer, expected) in [
            (None, ("successor", 3), false),
            (Some("earlier"), ("successor", 3), false),
            (Some(""), ("successor", 3), true),
            (None, ("predecessor", 1), true),
        ] {
            let volume = volume("twin", "Released", 5, annotation);
            let is_missed = LastMove::of(&volume, &[]).unwrap().is_missing_from(&alias("shop", Some(writer)), true);
            assert_eq!(is_missed, expected, "{annotation:?} {writer:?}");
        }
    }
}
