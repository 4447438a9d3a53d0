//! A seccomp filter like the default profile of a container.

use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

/// Makes the io_uring system calls fail for the calling thread and the processes it starts from now on.
pub fn block_io_uring() {
    let calls = [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register];
    let filter = SeccompFilter::new(
        calls.map(|call| (call, Vec::new())).into(),
        SeccompAction::Allow,
        SeccompAction::Errno(libc::EPERM.cast_unsigned()),
        std::env::consts::ARCH.try_into().expect("a supported architecture"),
    );
    let program = filter.and_then(BpfProgram::try_from).expect("a valid filter");
    seccompiler::apply_filter(&program).expect("the kernel supports seccomp");
    assert!(io_uring::IoUring::new(2).is_err(), "the filter blocks io_uring");
}
