//! The report of a retry, cancellation or deletion of many tasks.

use crate::error::Error;

/// The ids of the selected tasks, by what became of them.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Changes {
    /// Includes those that the same change has reached in another way, such as through their parent.
    pub changed: Vec<String>,
    /// Something else has become of these since they were listed.
    pub unchanged: Vec<String>,
    pub refused: Vec<(String, Error)>,
    /// The children that a retry has left alone, each with the reason.
    pub skipped: Vec<(String, String)>,
    /// The number of tasks that a deletion has removed, with their descendants.
    pub deleted: u64,
    /// The nodes that were down during an [erasure](super::Deletion::erase). They erase when they
    /// return.
    pub unreachable: Vec<String>,
    /// A deletion names a capability of which the account has neither a queue nor a task.
    pub unknown_capability: bool,
    /// Why the erasure of [`delete_each`](super::Tasks::delete_each) has failed. Repeat it, even if no task
    /// is left.
    pub erasure_error: Option<Error>,
}
