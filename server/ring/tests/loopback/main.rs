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
}

#[path = "."]
mod epoll {
    mod cases;

    fn backend() -> ringbolt_ring::Backend {
        ringbolt_ring::Backend::Epoll
    }
}
