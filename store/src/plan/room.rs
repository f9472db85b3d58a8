//! The use of a disk that is short of room, or that Cairn shares with the program whose state it saves.

/// Largest reserve, in bytes. A member leaves as much by default, so the reserve stops no save that it would take.
const RESERVE_BYTES_MAX: u64 = 64 << 20;
/// The reserve of a small file system is this fraction of its size.
const RESERVE_DIVISOR: u64 = 16;
/// A disk is tight once its room exceeds a second base by less than this fraction.
const MARGIN_DIVISOR: u64 = 8;
/// The smallest margin, in bytes. A patch takes its size three times: in the agent, in the spool and in the stack.
const MARGIN_BYTES_MIN: u64 = 16 << 20;
/// A stack on a tight disk is merged once its excess reaches this fraction of the room, which leaves the rest for saves.
const EXCESS_DIVISOR: u64 = 3;
/// The excess must also be more than the records of a new stack take, in bytes.
const EXCESS_BYTES_MIN: u64 = 256 << 10;
/// The older versions that move to a new stack take at most this fraction of the newest. That leaves the stack half of
/// the patches after which it is compacted again.
const CARRIED_DIVISOR: u64 = 4;

/// Returns the number of bytes that stay free for a running program, on a file system of `total` bytes.
pub fn program_reserve(total: u64) -> u64 {
    RESERVE_BYTES_MAX.min(total / RESERVE_DIVISOR)
}

/// Returns whether a second base of `size` bytes would leave too little of the `room` for the saves meanwhile.
pub fn is_tight(room: u64, size: u64) -> bool {
    room < size.saturating_add(MARGIN_BYTES_MIN.max(size / MARGIN_DIVISOR))
}

/// Returns whether a stack on a tight disk merges its patches into its base now. `is_due` is true if any disk would compact it.
pub fn merges(room: u64, excess: u64, is_due: bool) -> bool {
    excess > EXCESS_BYTES_MIN && (is_due || excess >= room / EXCESS_DIVISOR)
}

/// Returns the largest size of the patches that carry older versions onto a second base.
pub fn carried_by_compaction(size: u64, room: u64) -> u64 {
    (size / CARRIED_DIVISOR).min(room.saturating_sub(size) / 2)
}

/// Returns the largest size of the patches that a merge carries. It must at least halve the excess.
pub fn carried_by_merge(excess: u64, room: u64) -> u64 {
    excess.min(room) / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_carries_up_to_a_quarter_and_half_of_the_spare_room() {
        assert_eq!([900, 1200, 1500, 9000].map(|room| carried_by_compaction(1000, room)), [0, 100, 250, 250]);
    }

    #[test]
    fn stack_is_merged_while_its_base_can_still_grow() {
        let cases = [((90, 29, false), false), ((90, 30, false), true), ((90, 1, true), true), ((0, 1, false), true)];
        for ((room, excess, is_due), expected) in cases {
            assert_eq!(merges(room << 20, excess << 20, is_due), expected, "{room} {excess}");
        }
        assert!(!merges(0, 64 << 10, true), "a new stack would be merged again and again");
    }
}
