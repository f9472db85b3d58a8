//! Keeps the buffers of the serving threads out of resident memory.

/// Makes glibc map each allocation of 8 MiB or more afresh. By default it raises that threshold once such a buffer is
/// freed, and the next mount's buffers would then be cleared page by page.
#[expect(unsafe_code, reason = "no safe crate offers mallopt")]
pub(super) fn map_large_buffers() {
    for parameter in [libc::M_MMAP_THRESHOLD, libc::M_TRIM_THRESHOLD] {
        // SAFETY: the function takes no pointer, and locks the allocator itself.
        unsafe { libc::mallopt(parameter, 8 << 20) };
    }
}
