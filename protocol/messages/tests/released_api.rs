//! Compiles only while every public item of the last release exists with its released shape.

#![allow(unused, deprecated, clippy::all, clippy::pedantic, reason = "generated code that is never run")]
#![allow(non_snake_case, reason = "FlatBuffers fields begin with an underscore")]

include!("fixtures/0.6.0/api.rs");
