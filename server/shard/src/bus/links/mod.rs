//! Messages and interest on their way to and from other servers.

pub(super) mod announce;
mod backlog;
mod channels;
pub mod choice;
pub mod gateway_replies;
pub mod inbound;
mod jetstream;
mod jobs;
mod notes;
pub mod offers;
pub mod outbound;
mod outcomes;
mod peer_interest;
mod peer_memory;
mod regions;
pub mod remote_streams;
mod shared_interest;
mod slow_readers;
pub mod state;
mod task_homes;
mod task_leaves;
