//! Backpressure: the entry points through which the host finds out which clients should pause.

use super::entry_points::Streams;
use crate::api::subjects::{self, RequestKind};
use crate::context::host::StreamId;

/// The queue in which a request may have to wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestQueue {
    /// The request waits in no queue.
    None,
    /// The stream's log, through which an ack is confirmed. See [`Streams::is_backlogged`].
    Log(StreamId),
    /// The stream's queue of reads. See [`Streams::has_request_backlog`].
    Reads(StreamId),
    /// The account's queue of API calls on shard 0, and then that of the stream, if the stream exists. See
    /// [`Streams::has_call_backlog`].
    Calls(Option<StreamId>),
}

impl Streams {
    /// The queue that a request to this subject would enter.
    pub fn queue_of(&self, account: &str, subject: &str) -> RequestQueue {
        let Some(target) = subjects::read(subject) else { return RequestQueue::None };
        match (target.kind, self.find(account, target.stream)) {
            (RequestKind::Call(..), id) => RequestQueue::Calls(id),
            (RequestKind::Acknowledge(_) | RequestKind::Task, Some(id)) => RequestQueue::Log(id),
            (RequestKind::Direct, Some(id)) => RequestQueue::Reads(id),
            (RequestKind::Next, Some(id)) if self.common.network.is_enabled => RequestQueue::Reads(id),
            _ => RequestQueue::None,
        }
    }

    /// Whether clients that send API calls or gets to a stream of this shard should pause.
    pub fn has_request_backlog(&self, id: StreamId) -> bool {
        self.engine.has_request_backlog(id, &self.common)
    }

    /// Whether the clients of an account that send API calls should pause. Call this on shard 0.
    pub fn has_call_backlog(&self, account: &str) -> bool {
        self.engine.catalogue.has_backlog(account, &self.common)
    }

    /// Sets the streams of this shard that republish to a backlogged stream, each with the highest hop count
    /// among those messages. These streams count as backlogged too.
    pub fn set_blocked(&mut self, streams: impl Iterator<Item = (StreamId, u8)>) {
        self.engine.blocked.clear();
        for (id, hops) in streams {
            let highest = self.engine.blocked.entry(id).or_default();
            *highest = hops.max(*highest);
        }
    }

    /// Like [`Streams::is_backlogged`], for messages that were republished `hops` times. They wait only for
    /// messages with more hops, so a cycle of streams cannot deadlock.
    pub fn is_backlogged_after(&self, id: StreamId, hops: u8) -> bool {
        self.engine.is_backlogged_after(id, hops, &self.common)
    }
}
