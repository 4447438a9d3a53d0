//! The ledger's summary of all stored tasks, with which a list or a deletion reads only the tasks that it may
//! select.
//!
//! Each task has a row of five bytes, in a [window] of the stream's sequences. A search passes over most
//! windows by their totals, and over the rows of the others in memory. It may find too many tasks and never
//! too few, so its caller checks each against the records.
//!
//! Nothing of this is stored, and only the leader has it. So a start reads no more than without it, and
//! replicas pay nothing. In return, a new leader has to read the tasks that ended before its tenure. It does
//! so in the background, once a request needs them, and until then a search leaves that part to its caller.

mod capabilities;
pub mod stage;
pub mod state;
mod window;
