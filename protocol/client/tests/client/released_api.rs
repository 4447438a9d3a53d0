//! Compiles only while every public item of the client and shm crates of each release keeps its shape.

#![allow(unused, deprecated, clippy::all, clippy::pedantic, reason = "generated code that is never run")]

include!("../fixtures/0.2.0/api.rs");
include!("../fixtures/0.2.0/shm_api.rs");
include!("../fixtures/0.3.0/api.rs");
include!("../fixtures/0.3.0/shm_api.rs");
include!("../fixtures/0.4.0/api.rs");
include!("../fixtures/0.4.0/shm_api.rs");
include!("../fixtures/0.5.0/api.rs");
include!("../fixtures/0.5.0/shm_api.rs");
