//! Compiles only while every public item of the client and shm crates of the last release keeps its shape.

#![allow(unused, deprecated, clippy::all, clippy::pedantic, reason = "generated code that is never run")]

include!("../fixtures/0.6.0/api.rs");
include!("../fixtures/0.6.0/shm_api.rs");
