//! All tests of the crate, in one executable.

mod envelopes;
mod fuzz;
mod support;
mod types;
