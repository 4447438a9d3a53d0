//! Compiles only while every public item of the last release exists with its released shape.

#![allow(unused, deprecated, clippy::all, clippy::pedantic, reason = "generated code that is never run")]

include!("../fixtures/0.6.0/api.rs");
