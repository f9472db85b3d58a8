//! The use of a disk that Cairn shares with the program whose state it saves.

/// Largest reserve, in bytes. A member leaves as much by default, so the reserve stops no save that it would take.
const RESERVE_BYTES_MAX: u64 = 64 << 20;
/// The reserve of a small file system is this fraction of its size.
const RESERVE_DIVISOR: u64 = 16;

/// Returns the number of bytes that stay free for a running program, on a file system of `total` bytes.
pub fn program_reserve(total: u64) -> u64 {
    RESERVE_BYTES_MAX.min(total / RESERVE_DIVISOR)
}
