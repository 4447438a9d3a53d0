//! Links to other servers: routes within a cluster, and leaf node connections.
//!
//! This module holds the settings, the events and the state that needs no connection.
//! `docs/internals/clustering.md` describes the whole.

pub(crate) mod channels;
pub(crate) mod coordinator;
mod dialler;
mod events;
pub(crate) mod filter;
pub(crate) mod frame_reader;
pub(crate) mod ledger;
pub(crate) mod link;
pub(crate) mod notes;
mod reports;
mod settings;

pub use events::{Dial, DialTarget, LinkEffect, LinkEvent, LinkOpening};
pub use reports::{ClusterStatus, LinkReport, Role};
pub use settings::{Endpoint, LeafListener, LeafRemote, LinkSettings, Liveness, RouteSettings, Url};
