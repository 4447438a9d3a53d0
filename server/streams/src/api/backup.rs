//! The requests of `streams backup`, `streams restore` and the admin API, encoded with postcard.
//!
//! Their subjects are outside [`crate::is_request`], so no client's message is routed to them.

use crate::base::error::Result;
use crate::base::frame;
use crate::context::content::{Content, Response};
use crate::context::host::Outgoing;
use crate::context::reply::Destination;
use crate::context::turn::Turn;
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

/// The subject prefix of a [`Request`]. The stream's name follows.
pub const CALL: &str = "$BACKUP.CALL.";
/// The subject prefix of the update that finishes a restore. The stream's name follows. A stream accepts no
/// other update while it is being restored.
pub const FINISH: &str = "$BACKUP.FINISH.";
pub use super::restore::FINISH_KIND;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Request<'a> {
    /// Lists the next page of the streams of all accounts, starting after this account and stream name.
    List(&'a str, &'a str),
    /// Keeps the messages that mirrors and sources copy from now on, until the stream is exported.
    Retain {
        is_first: bool,
    },
    Export {
        is_first: bool,
    },
    Import(&'a Bytes),
    /// Fails if a volume is damaged or has failed, or else with `NO_LEADER` if the metadata is not current.
    Health,
    /// Asks the node that leads the stream for its [`Capacity`].
    Capacity,
    /// Asks the leader of the stream for its figures.
    Figures,
    /// Has the node that leads the stream measure its free disk space.
    MeasureDisk,
    /// Asks for the result, and is answered with `Busy` until there is one.
    FreeDisk,
    /// Asks for the keys of the file with this salt. The admin listener answers, because it has the settings.
    Keys([u8; 16]),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Answer<'a> {
    Done,
    /// The request was not carried out, and should be repeated shortly.
    Busy,
    Streams(Vec<Listed>),
    /// Exported records, and the number of messages that the stream has now.
    Records(#[serde(borrow)] &'a Bytes, u64),
    Capacity(Capacity),
    /// In JSON, so that later versions can add members.
    Figures(String),
    /// `None` if the file system does not say.
    FreeDisk(Option<u64>),
    Keys(#[serde(borrow)] &'a Bytes),
}

/// The storage of one node. The arrays have the bytes of memory streams and those of file streams.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Capacity {
    pub node: String,
    /// The nodes that can take replicas. A stream with as many replicas has one on this node.
    pub nodes: usize,
    pub is_clustered: bool,
    pub limits: [Option<u64>; 2],
    pub stored: [u64; 2],
    /// The part of `stored` that the limits do not count, because it is the overrun of accounts.
    pub overruns: [u64; 2],
    /// The sums of the `max_bytes` of all streams in the cluster.
    pub reserved: [u128; 2],
    pub payload_bytes_max: u64,
}

/// A stream of a running server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listed {
    pub account: String,
    pub name: String,
    /// The names of the streams that this stream mirrors or sources.
    pub origins: Vec<String>,
}

pub fn answer(to: Destination<'_>, result: Result<Answer<'_>>, turn: &mut Turn<'_>) {
    let message = Outgoing { whole: &frame::encode(&result), ..Outgoing::default() };
    turn.send(to, message, Content::Response(Response::default()));
}
