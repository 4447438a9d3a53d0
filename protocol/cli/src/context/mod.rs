//! Contexts: connection settings that are saved under a name.

mod apply;
mod commands;
mod settings;
mod store;

pub use apply::{Scope, apply_to_admin, apply_to_client};
pub use commands::Action;
