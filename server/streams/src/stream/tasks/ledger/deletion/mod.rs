//! Deletes tasks with all that the server holds of them.
//!
//! A deletion [finds](walk) ended tasks in batches, descendants first. For each [batch], the queues, the
//! output and the dead letters confirm that they have nothing left, and only then are the records removed.
//! So no progress is stored: after a failure, the repeated request finds whatever is left.

mod batch;
mod requests;
pub(super) mod state;
mod walk;
