//! Compiles only while every public item of the released versions exists with its released shape.

#![allow(unused, deprecated, clippy::all, clippy::pedantic, reason = "generated code that is never run")]

include!("../fixtures/0.1.0/api.rs");
include!("../fixtures/0.2.0/api.rs");
include!("../fixtures/0.3.0/api.rs");
include!("../fixtures/0.4.0/api.rs");
include!("../fixtures/0.5.0/api.rs");
