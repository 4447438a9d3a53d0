//! The contents of a state file: a full checkpoint, followed by the changes of each later one.

use super::replica::Replica;
use crate::base::members::Replication;
use crate::consumer::progress::Saved;
use crate::consumer::state::Definition;
use crate::index::chunk::Summary;
use crate::index::occurrences::Occurrences;
use crate::index::tally::Tally;
use crate::machine::command::Birth;
use crate::machine::state::{Counters, Handover};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// One item of a state file. A frame holds several items, and an item replaces earlier ones with the same
/// key. The order of variants is part of the format.
#[derive(Debug, Serialize, Deserialize)]
pub enum Item<'a> {
    /// The following items belong to this stream.
    Stream(u64),
    Deleted,
    ClearSubjects,
    /// The name begins with `shared` bytes of the previous subject item's name.
    Subject {
        number: u32,
        shared: usize,
        suffix: &'a str,
        occurrences: Cow<'a, Occurrences>,
    },
    /// A chunk's key and summary. `None` removes the chunk.
    Chunk(u64, Option<Summary>),
    /// Records of message ids, newer than all earlier ones.
    Ids(&'a serde_bytes::Bytes),
    Consumer(&'a str, Definition, Saved),
    /// The last item of a stream in a checkpoint.
    Header(Box<Header>),
    /// Ends a checkpoint, with the number and length of each segment that it adds (of all segments, if it is
    /// a full one). The next checkpoint starts at the next block.
    End(Vec<(u64, u64)>),
    /// Precedes the header of a stream in a cluster.
    Replication(Cow<'a, Replication>),
    /// Precedes the header if chunks may still hold the bodies of these erased messages.
    Erasing(Cow<'a, BTreeSet<u64>>),
    /// Precedes the header if the stream's pages may hold subject names.
    NamedRows,
}

/// A stream's configuration and totals.
#[derive(Debug, Serialize, Deserialize)]
pub struct Header {
    pub birth: Birth,
    pub config: String,
    pub counters: Counters,
    pub handover: Handover,
    /// The size of all messages, as limits count it.
    pub bytes: u64,
    /// How many of the newest message ids are kept for duplicate detection.
    pub ids: usize,
    /// The consumers that exist. Their tallies save a scan at startup.
    pub consumers: Vec<(String, Tally)>,
    pub replica: Option<Replica>,
}
