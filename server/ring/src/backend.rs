//! The choice between io_uring and epoll, and the explanation when io_uring is unavailable.

use crate::buffers::{BufferRing, BufferRingConfig};
use crate::uring::Uring;
use std::sync::{LazyLock, OnceLock};
use std::{fmt, fs, io};

/// The kernel interface behind a [`crate::Ring`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backend {
    Uring,
    /// Readiness from epoll(7), one system call per operation, and worker threads for files.
    Epoll,
}

static FORCED: OnceLock<Backend> = OnceLock::new();

impl Backend {
    /// The values of an `--io` option. `None` is the automatic choice.
    pub const CHOICES: [(&'static str, Option<Backend>); 3] =
        [("auto", None), ("uring", Some(Backend::Uring)), ("epoll", Some(Backend::Epoll))];

    /// Makes every later [`crate::Ring::new`] in this process use this backend. The first call decides.
    pub fn force(self) {
        FORCED.get_or_init(|| self);
    }

    /// The backend that [`Backend::force`] has set.
    pub fn forced() -> Option<Backend> {
        FORCED.get().copied()
    }

    /// The backend that [`crate::Ring::new`] uses: the forced one, or else io_uring if it is available.
    pub fn current() -> Backend {
        Backend::forced().unwrap_or_else(|| uring_unavailable().map_or(Backend::Uring, |_| Backend::Epoll))
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Backend::Uring => "io_uring",
            Backend::Epoll => "epoll",
        })
    }
}

/// Why this process cannot use io_uring and how to enable it, or `None` if it can. Probes once.
pub fn uring_unavailable() -> Option<&'static str> {
    PROBED.as_ref().err().map(String::as_str)
}

/// Whether io_uring's sockets are direct descriptors, of which each ring has its own table. Otherwise they
/// are ordinary descriptors, and all rings share RLIMIT_NOFILE. That is so before Linux 6.13. Probes once.
pub fn has_direct_descriptors() -> bool {
    *PROBED == Ok(true)
}

/// Whether direct descriptors are sound, or why io_uring is unavailable.
static PROBED: LazyLock<Result<bool, String>> = LazyLock::new(|| {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let reason =
        |error| explain(&error, &read("/proc/sys/kernel/io_uring_disabled"), &read("/proc/self/status"));
    probe().map_err(reason)
});

/// Uses all three system calls, because a seccomp profile may block any one of them.
fn probe() -> io::Result<bool> {
    let config = BufferRingConfig { buffer_bytes: 4096, buffers: 2, favoured: None, huge_pages: false };
    let buffers = BufferRing::new(config)?;
    let mut ring = Uring::new(8, 16, 2, true, &buffers)?;
    ring.enter()?;
    // Ordinary descriptors work on every kernel.
    Ok(ring.has_sound_direct_descriptors().unwrap_or(false))
}

fn explain(error: &io::Error, sysctl_disabled: &str, process_status: &str) -> String {
    let seccomp_mode = process_status.lines().find_map(|line| line.strip_prefix("Seccomp:"));
    let is_filtered = seccomp_mode.is_some_and(|mode| mode.trim() == "2");
    let reason = match (sysctl_disabled.trim(), error.raw_os_error().unwrap_or(0)) {
        ("2", _) => {
            "io_uring is disabled by sysctl kernel.io_uring_disabled=2: set it to 0 with \
             `sysctl -w kernel.io_uring_disabled=0`"
        }
        ("1", libc::EPERM) => {
            "io_uring is limited to a group by sysctl kernel.io_uring_disabled=1: join the group in \
             kernel.io_uring_group, or set kernel.io_uring_disabled to 0"
        }
        (_, libc::EPERM | libc::EACCES | libc::ENOSYS) if is_filtered => {
            "io_uring is blocked by a seccomp profile, the default in containers: allow io_uring_setup, \
             io_uring_enter and io_uring_register, as deploy/seccomp.json does"
        }
        (_, libc::EPERM | libc::EACCES) => {
            "io_uring is blocked by a security module (SELinux, AppArmor) or a sandbox: `journalctl -k` \
             shows what to allow"
        }
        (_, libc::ENOSYS) => "this kernel or sandbox has no io_uring: use a kernel with CONFIG_IO_URING=y",
        (_, libc::EINVAL) => "this kernel's io_uring lacks required features: use Linux 6.1 or newer",
        (_, libc::ENOMEM) => {
            "io_uring could not lock memory: raise RLIMIT_MEMLOCK with `ulimit -l` or LimitMEMLOCK="
        }
        _ => return format!("io_uring failed ({error}): check whether the kernel or a sandbox restricts it"),
    };
    reason.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_named_with_its_fix() {
        for (error, sysctl, seccomp, fix) in [
            (libc::EPERM, "2\n", 2, "kernel.io_uring_disabled=2: set it to 0"),
            (libc::EPERM, "1\n", 0, "kernel.io_uring_group"),
            (libc::EPERM, "0\n", 2, "seccomp"),
            (libc::ENOSYS, "", 2, "seccomp"),
            (libc::ENOSYS, "", 0, "CONFIG_IO_URING"),
            (libc::EPERM, "0\n", 1, "security module"),
            (libc::EINVAL, "", 2, "Linux 6.1"),
            (libc::ENOMEM, "0\n", 0, "RLIMIT_MEMLOCK"),
        ] {
            let status = format!("Name:\tx\nSeccomp:\t{seccomp}\nSeccomp_filters:\t1\n");
            let reason = explain(&io::Error::from_raw_os_error(error), sysctl, &status);
            assert!(reason.contains(fix), "{reason}");
        }
    }
}
