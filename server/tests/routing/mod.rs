//! Message tracing, spans, subject mappings and account limits.

mod fuzz;
mod limits;
mod mappings;
mod spans;
mod support;
mod traces;
