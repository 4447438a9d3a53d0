//! Deletes tasks with all that the server holds of them.
//!
//! The tasks of a tenant, a list or a family go on running while they are deleted, and the end of one can
//! start the next. So such a deletion first logs a [mark](marks) that covers them, and [dooms](dooming) the
//! unfinished ones, which makes their queues withhold their jobs. Only then is any canceled.
//!
//! The deletion then [finds](walk) ended tasks in batches, descendants first. For each [batch], the queues,
//! the output and the dead letters confirm that they have nothing left, and only then are the records
//! removed. So the mark is all that is stored: a new leader finds whatever is left. The [links] to expired
//! children follow, and the [eraser] comes last.

mod batch;
mod dooming;
pub(super) mod eraser;
mod links;
mod marks;
mod requests;
pub mod selection;
mod stages;
pub(super) mod state;
mod walk;
