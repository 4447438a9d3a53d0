//! Compiles only while every public item of each release exists with its released shape.

#![allow(unused, deprecated, clippy::all, clippy::pedantic, reason = "generated code that is never run")]
#![allow(non_snake_case, reason = "FlatBuffers fields begin with an underscore")]

include!("fixtures/0.2.0/api.rs");
include!("fixtures/0.3.0/api.rs");
include!("fixtures/0.4.0/api.rs");
include!("fixtures/0.5.0/api.rs");
