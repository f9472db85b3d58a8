//! The use of a disk that is short of room, or that Cairn shares with the program whose state it saves.

/// Largest reserve, in bytes. A member leaves as much by default, so the reserve stops no save that it would take.
const RESERVE_BYTES_MAX: u64 = 64 << 20;
/// The reserve of a small file system is this fraction of its size.
const RESERVE_DIVISOR: u64 = 16;
/// A disk is tight once its room exceeds a second base by less than this fraction.
const MARGIN_DIVISOR: u64 = 8;
/// The smallest margin, in bytes. A patch takes its size three times: in the agent, in the spool and in the stack.
const MARGIN_BYTES_MIN: u64 = 16 << 20;
/// An early compaction must free this fraction of the state, which bounds the bytes that it writes for each changed one.
const WASTE_DIVISOR: u64 = 32;
/// It must also free more than the records of a new stack take, in bytes.
const WASTE_BYTES_MIN: u64 = 1 << 20;
/// The older versions that move to a new stack take at most this fraction of the newest.
const CARRIED_DIVISOR: u64 = 8;

/// Returns the number of bytes that stay free for a running program, on a file system of `total` bytes.
pub fn program_reserve(total: u64) -> u64 {
    RESERVE_BYTES_MAX.min(total / RESERVE_DIVISOR)
}

/// Returns whether the next patches may take the `room` that a second base of `size` bytes needs.
pub fn is_tight(room: u64, size: u64) -> bool {
    room < size.saturating_add(MARGIN_BYTES_MIN.max(size / MARGIN_DIVISOR))
}

/// Returns whether a stack gets its new base now, because there will soon be no room for it. That frees `waste` bytes.
pub fn compacts_early(room: u64, size: u64, waste: u64) -> bool {
    is_tight(room, size) && room >= size && waste > WASTE_BYTES_MIN.max(size / WASTE_DIVISOR)
}

/// Returns the largest waste with which a new stack may begin, so that it takes the older versions along. On a tight disk,
/// it must not be due again at once.
pub fn carried_bytes_max(size: u64, room: u64) -> u64 {
    let limit =
        if is_tight(room, size + size / CARRIED_DIVISOR) { size / WASTE_DIVISOR / 2 } else { size / CARRIED_DIVISOR };
    limit.min(room.saturating_sub(size) / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_compaction_needs_a_tight_disk_on_which_it_fits_and_pays() {
        let cases =
            [((360, 100), false), ((359, 100), true), ((320, 11), true), ((319, 100), false), ((320, 10), false)];
        for ((room, waste), expected) in cases {
            assert_eq!(compacts_early(room << 20, 320 << 20, waste << 20), expected, "{room} {waste}");
        }
    }

    #[test]
    fn carried_versions_never_make_the_new_stack_due() {
        let size = 320 << 20;
        for room in (320..500).map(|mib| mib << 20) {
            let carried = carried_bytes_max(size, room);
            assert!(!compacts_early(room - carried, size, carried), "{room}");
        }
    }
}
