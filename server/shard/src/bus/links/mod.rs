//! Messages and interest on their way to and from other servers.

mod announce;
mod channels;
pub mod choice;
mod gateway_replies;
pub mod inbound;
mod jetstream;
mod jobs;
mod notes;
pub mod offers;
pub mod outbound;
mod outcomes;
mod peer_interest;
pub mod remote_streams;
mod slow_readers;
pub mod state;
