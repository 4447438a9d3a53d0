//! The server's side of the shared-memory transport (docs/decisions/0034-shared-memory.md).
//!
//! A Unix socket whose first bytes ask for shared memory keeps its slot, but the loop's receives and sends on
//! that slot then use the rings. `Completion::Connected` reports the switch, or why the transport failed.

mod budget;
mod completion;
mod session;
mod sessions;

pub use budget::Budget;
pub use completion::{Buffer, map_buffer};
pub use sessions::Sessions;
