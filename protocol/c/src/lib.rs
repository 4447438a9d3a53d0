//! The C API. `include/ringbolt.h` is generated from this crate.
//!
//! The modules are private, so only C calls these functions. Their safety contract is the comment at the top
//! of the header. Arguments use Rust types with the layout of a C pointer, such as `Option<&T>`.

#![allow(unsafe_code)]

// The header declares functions in this order.
mod status;

mod client;

mod publish;

mod subscription;

mod message;

mod event;

mod streams;

mod kv;

mod registry;

mod tasks;

mod worker;

mod heartbeat;

mod pointers;
