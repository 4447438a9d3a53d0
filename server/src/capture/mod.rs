//! Capture and replay. A capture records a shard's input and output, so that a replay can run the same shard
//! without sockets and produce the same bytes.
//!
//! A shard is a function of its parameters and its events. The file holds both, but only lengths and digests
//! of the output. It omits payloads unless they are requested, and always omits secrets.
//! `docs/operating/troubleshooting.md` lists what a file still contains.

mod answers;
mod batch;
mod filter;
mod format;
mod native;
mod nats;
mod payloads;
mod recorder;
mod replay;
mod secrets;
mod span;
#[cfg(test)]
mod tests;

pub use format::{Capture, Damage, End, Entry, Header, Place};
pub use payloads::Payloads;
pub use recorder::{Recorder, Refused, Sink};
pub use replay::{Difference, Outcome, describe, replay};
pub use secrets::{SECRETS, Secrets};
