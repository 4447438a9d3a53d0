//! The time slices of a thread.
#![allow(unsafe_code)]

/// The shortest that the kernel gives.
const SLICE_NANOS: u64 = 100_000;

/// Asks that the calling thread get its share of a core in short slices, and so sooner after it wakes
/// (sched_setattr(2), `sched_runtime`). The share stays the same, and no privilege is needed. Does nothing
/// before Linux 6.12, where it is refused, or under another policy than the default.
pub fn ask_for_short_slices() {
    // SAFETY: the struct is plain numbers; the kernel writes and reads no more of it than its size.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        let size = size_of::<libc::sched_attr>();
        let is_known = libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) == 0;
        if is_known && attributes.sched_policy == libc::SCHED_OTHER as u32 {
            attributes.sched_runtime = SLICE_NANOS;
            libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
        }
    }
}
