//! The client side of online backup and restore. The caller supplies the file and the connection, so the
//! command line and the simulator run the same code. This module is not part of the supported API.

mod capacity;
mod damaged_tasks;
mod file;
mod key;
mod restore;
mod save;
mod session;
mod survey;

pub use crate::api::backup::Listed;
pub use crate::machine::snapshot::BATCH_BYTES_MAX;
pub use file::{Reader, Section, Writer, verify};
pub use key::{FileKey, Salt};
pub use restore::{RestoreOptions, restore};
pub use save::{Saved, is_healthy, list, save};
pub use session::{Observer, Selection, Server, label};
