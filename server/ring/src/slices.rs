//! Requests short scheduler time slices for a thread.
#![allow(unsafe_code)]

/// The shortest time slice that the kernel allows.
const SLICE_NANOS: u64 = 100_000;

/// Requests short time slices for the calling thread, so that it runs sooner after it wakes (`sched_runtime`
/// in sched_setattr(2)). Its share of the core stays the same, and it needs no privilege.
///
/// The call has no effect before Linux 6.12, if the kernel refuses it, or if the thread's scheduling policy
/// is not the default.
pub fn ask_for_short_slices() {
    // SAFETY: the struct holds only integers, and the kernel accesses no more than its size.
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
