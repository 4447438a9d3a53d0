//! Compiles only while every public item of version 0.2.0 exists with its released shape.

#![allow(unused, deprecated, clippy::all, clippy::pedantic, reason = "generated code that is never run")]

include!("fixtures/0.2.0/api.rs");
