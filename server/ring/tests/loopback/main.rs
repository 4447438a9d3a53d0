//! Runs the same cases on both backends.
#![allow(clippy::duplicate_mod, reason = "the cases are compiled once per backend")]

mod released_api;

#[path = "."]
mod uring {
    use ringbolt_ring::{Backend, uring_unavailable};
    use std::io::{Write, stderr};

    mod cases;

    fn backend() -> Backend {
        if let Some(reason) = uring_unavailable() {
            writeln!(stderr(), "skipped on io_uring, running on epoll: {reason}").expect("stderr");
        }
        Backend::current()
    }

    #[test]
    fn kernels_without_the_leak_get_direct_descriptors() {
        let is_forced = cfg!(debug_assertions) && std::env::var_os("RINGBOLT_ORDINARY_DESCRIPTORS").is_some();
        let has_direct = ringbolt_ring::has_direct_descriptors();
        if is_forced || backend() == Backend::Epoll {
            assert!(!has_direct);
        } else {
            assert!(has_direct || cases::kernel_version() < vec![6, 13]);
        }
    }
}

/// Only a debug build reads the variable.
#[cfg(debug_assertions)]
#[test]
fn the_cases_pass_with_the_ordinary_descriptors_of_older_kernels() {
    let mut cases = std::process::Command::new(std::env::current_exe().expect("this program"));
    let output = cases.arg("uring::").env("RINGBOLT_ORDINARY_DESCRIPTORS", "1").output().expect("it runs");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && !report.contains(" 0 passed"), "{report}");
}

#[path = "."]
mod epoll {
    mod cases;

    fn backend() -> ringbolt_ring::Backend {
        ringbolt_ring::Backend::Epoll
    }
}
