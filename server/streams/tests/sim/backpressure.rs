//! Pauses clients under the same conditions as the server's host, in `server/shard/src/streams/probes.rs`.

use ringbolt_streams::{RequestQueue, StreamId, Streams};
use std::collections::{BTreeMap, VecDeque};

/// The queue that a client's input joins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Window {
    Messages(StreamId),
    Acks(StreamId),
    Reads(StreamId),
    Calls(Option<StreamId>),
}

impl Window {
    /// `None` if the request is never paused.
    pub fn of_request(streams: &Streams, account: &str, subject: &str, reply: &str) -> Option<Window> {
        match streams.queue_of(account, subject) {
            RequestQueue::None => None,
            RequestQueue::Log(_) if reply.is_empty() => None,
            RequestQueue::Log(id) => Some(Window::Acks(id)),
            RequestQueue::Reads(id) => Some(Window::Reads(id)),
            RequestQueue::Calls(id) => Some(Window::Calls(id)),
        }
    }

    fn is_backlogged(self, shards: &[Streams], account: &str) -> bool {
        let home = |id: StreamId| &shards[usize::from(id.shard(shards.len() as u16))];
        match self {
            Window::Messages(id) => home(id).is_backlogged(id),
            Window::Acks(id) => home(id).is_backlogged_after(id, u8::MAX),
            Window::Reads(id) => home(id).has_request_backlog(id),
            Window::Calls(id) => {
                shards[0].has_call_backlog(account) || id.is_some_and(|id| home(id).has_request_backlog(id))
            }
        }
    }
}

/// The input of paused clients. Each window has one client, whose input keeps its order.
pub struct Paused<T> {
    /// No queue is empty.
    queues: BTreeMap<(&'static str, Window), VecDeque<T>>,
    /// How many inputs have had to wait.
    pub count: u64,
}

impl<T> Paused<T> {
    pub fn new() -> Paused<T> {
        Paused { queues: BTreeMap::new(), count: 0 }
    }

    pub fn must_wait(&self, account: &'static str, window: Window, shards: &[Streams]) -> bool {
        self.queues.contains_key(&(account, window)) || window.is_backlogged(shards, account)
    }

    pub fn push(&mut self, account: &'static str, window: Window, input: T) {
        self.queues.entry((account, window)).or_default().push_back(input);
        self.count += 1;
    }

    /// Returns the input of a client that may continue. Up to `burst` inputs are under way before the
    /// client can be paused again.
    pub fn resume(&mut self, shards: &[Streams], burst: usize) -> Option<Vec<T>> {
        let mut queues = self.queues.iter_mut();
        let (&key, queue) = queues.find(|((account, window), _)| !window.is_backlogged(shards, account))?;
        let inputs = queue.drain(..burst.min(queue.len())).collect();
        if queue.is_empty() {
            self.queues.remove(&key);
        }
        Some(inputs)
    }

    pub fn len(&self) -> usize {
        self.queues.values().map(VecDeque::len).sum()
    }

    pub fn clear(&mut self) {
        self.queues.clear();
    }
}
