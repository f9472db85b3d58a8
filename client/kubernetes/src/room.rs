//! Judges whether a volume fits its claim and its hosts, without IO.

use cairn_client_files::tree::{self, Usage};
use indicatif::HumanBytes;

use crate::events::Event;
use crate::quantity::Storage;

pub(crate) const ENTRIES_MAX: u64 = tree::ENTRIES_MAX as u64;
const ENTRIES_WARNING: u64 = ENTRIES_MAX / 10 * 9;
/// Part of its size from which a volume counts as full. An enforced size is never quite reached.
const FULL_PERCENT: u64 = 90;
/// Space that a volume's host needs, as a multiple of its files.
const HOST_FACTOR: u64 = 5;
/// The part of that which stays free between saves, for a staged version and a new base.
const FREE_FACTOR: u64 = 2;

/// The measurements of a volume on its host. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Room {
    pub(crate) usage: Usage,
    /// Free space of the host's disk.
    pub(crate) free: u64,
}

impl Room {
    /// Returns the warnings for a volume of this `size`. `full_nodes` hold its copies, and have no room for another.
    pub(crate) fn judge(self, size: Option<u64>, host: &str, full_nodes: &[String]) -> Vec<Event> {
        let Usage { bytes, entries } = self.usage;
        let has = format!("the volume has {}", HumanBytes(bytes));
        let full = size.filter(|size| bytes >= size / 100 * FULL_PERCENT).map(|size| {
            let message =
                format!("{has}, and its size is {}; raise the claim's request, or delete files", HumanBytes(size));
            Event::warning("VolumeFull", message)
        });
        let needed = bytes.saturating_mul(FREE_FACTOR);
        let shortage = if self.free < needed {
            let [needed, free] = [needed, self.free].map(HumanBytes);
            Some(format!(
                "{has}, so a save can need {needed}, but {host} has {free} free; delete files, or enlarge the disk"
            ))
        } else if !full_nodes.is_empty() {
            let nodes = full_nodes.join(", ");
            Some(format!("{has}, and no further copy fits on {nodes}; see `cairn node ls`, and add space or a host"))
        } else {
            let message =
                format!("the volume has {entries} entries, and saves fail beyond {ENTRIES_MAX}; delete files");
            (entries >= ENTRIES_WARNING).then_some(message)
        };
        full.into_iter().chain(shortage.map(|message| Event::warning("LowOnRoom", message))).collect()
    }
}

/// Returns the capacity of a restored volume, if its claim's `request` is too small. The claim may have grown, and come
/// back from its template. A history of release 0.4.0 has no `recorded` capacity. Data that exceeds both gets room for a
/// quarter more.
pub(crate) fn restored_capacity(request: &Storage, recorded: Option<Storage>, data_bytes: u64) -> Option<Storage> {
    let for_data =
        || Storage { storage: format!("{}Mi", data_bytes.saturating_add(data_bytes / 4).div_ceil(1 << 20)) };
    let grown = recorded.filter(|recorded| recorded.bytes() > request.bytes());
    let has_room = grown.as_ref().unwrap_or(request).bytes() >= Some(data_bytes);
    if has_room { grown } else { Some(for_data()) }
}

/// Returns a warning if a full volume of this `size` would not fit the `largest` host.
pub(crate) fn judge_claim(size: u64, largest: u64) -> Option<Event> {
    let limit = largest / HOST_FACTOR;
    let message = format!(
        "the claim requests {}, but the largest host can save only about {}; keep the volume below that, or add larger disks",
        HumanBytes(size),
        HumanBytes(limit)
    );
    (size > limit).then(|| Event::warning("TooLarge", message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_volume_has_its_former_capacity_or_room_for_its_data() {
        let size = |text: &str| Storage { storage: text.into() };
        for (recorded, data_mibs, expected) in [
            (Some("2Gi"), 1, Some("2Gi")),
            (Some("1Gi"), 2000, Some("2500Mi")),
            (Some("1Mi"), 1, None),
            (None, 1024, None),
            (None, 2000, Some("2500Mi")),
        ] {
            let capacity = restored_capacity(&size("1Gi"), recorded.map(size), data_mibs << 20);
            assert_eq!(capacity.map(|it| it.storage).as_deref(), expected, "{recorded:?} {data_mibs}");
        }
    }

    #[test]
    fn each_limit_has_its_warning() {
        for (size, free, entries, full_nodes, expected) in [
            (200, 200, 1, vec![], "[]"),
            (100, 200, 1, vec![], "its size is 100 B"),
            (100, 199, 1, vec![], "here has 199 B free"),
            (100, 200, 1, vec!["there".into()], "fits on there"),
            (100, 200, 900_000, vec![], "900000 entries"),
        ] {
            let warnings = Room { usage: Usage { bytes: 100, entries }, free }.judge(Some(size), "here", &full_nodes);
            assert!(format!("{warnings:?}").contains(expected), "{warnings:?}");
        }
        assert_eq!([100, 101].map(|size| judge_claim(size, 500).is_some()), [false, true]);
    }
}
