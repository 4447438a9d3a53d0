//! Compiles only while the root exports of the shard and streams crates of the last release keep their shape.

#![allow(unused, deprecated, clippy::all, clippy::pedantic, reason = "generated code that is never run")]

include!("../fixtures/0.6.0/shard_api.rs");
include!("../fixtures/0.6.0/streams_api.rs");
