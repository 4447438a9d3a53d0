//! Compiles only while the root exports of the shard and streams crates of each release keep their shape.

#![allow(unused, deprecated, clippy::all, clippy::pedantic, reason = "generated code that is never run")]

include!("../fixtures/0.2.0/shard_api.rs");
include!("../fixtures/0.2.0/streams_api.rs");
include!("../fixtures/0.3.0/shard_api.rs");
include!("../fixtures/0.3.0/streams_api.rs");
include!("../fixtures/0.4.0/shard_api.rs");
include!("../fixtures/0.4.0/streams_api.rs");
include!("../fixtures/0.5.0/shard_api.rs");
include!("../fixtures/0.5.0/streams_api.rs");
