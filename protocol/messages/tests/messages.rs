//! All tests of the crate, in one executable.

mod envelopes;
mod fuzz;
mod released_api;
mod support;
mod transfers;
mod types;

#[expect(dead_code, reason = "main")]
#[path = "../examples/transfer.rs"]
mod transfer_example;
#[expect(dead_code, reason = "main")]
#[path = "../examples/typed-tasks.rs"]
mod typed_tasks_example;
