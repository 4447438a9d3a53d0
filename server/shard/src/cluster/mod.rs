//! Links to other servers: routes within a cluster, gateways between clusters, and leaf node connections.
//!
//! This module holds the settings, the events and the state that needs no connection.
//! `docs/internals/clustering.md` describes the whole.

pub(crate) mod channels;
pub(crate) mod coordinator;
mod dialler;
mod events;
pub(crate) mod filter;
pub(crate) mod frame_reader;
pub(crate) mod gateway;
pub(crate) mod ledger;
pub(crate) mod link;
pub(crate) mod notes;
pub(crate) mod remote_streams;
mod reports;
mod settings;
pub(crate) mod task_homes;

pub use events::{Dial, DialTarget, LinkEffect, LinkEvent, LinkOpening};
#[doc(hidden)]
pub use remote_streams::RemotePattern;
pub use reports::{ClusterStatus, LinkReport, Role};
#[doc(hidden)]
pub use settings::{Compression, GatewaySettings, RemoteGateway};
pub use settings::{Endpoint, LeafListener, LeafRemote, LinkSettings, Liveness, RouteSettings, Url};
