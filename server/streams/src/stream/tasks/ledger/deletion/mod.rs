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
mod eraser;
mod links;
mod marks;
mod requests;
mod selection;
mod stages;
mod state;
mod walk;

pub(super) use requests::Deletions;
pub(super) use state::Tasks;
