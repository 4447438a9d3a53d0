//! What a client reports about itself: events, counters and the server's identity.

use crate::address::Transport;
use crate::error::Error;
use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;

const EVENTS_MAX: usize = 4096;

/// Publishes are identified by the numbers that the publishing methods return.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Event {
    /// The client has logged in, and all its subscriptions are active.
    Connected,
    /// Subscriptions miss what is published until the next `Connected`.
    Disconnected(Error),
    /// The server will shut down. The client moves to another one if it knows any.
    LameDuck,
    /// The server has paused or resumed reading from this client.
    Flow { paused: bool },
    /// These publishes reached no subscriber.
    Refused { publishes: Range<u64>, error: Error },
    /// These publishes may or may not have been delivered. The client does not repeat them.
    Uncertain { publishes: Range<u64> },
    /// A receive buffer overflowed.
    SlowConsumer { subscription: u32, dropped: u64 },
    /// The server ended a subscription, or refused to restore it.
    SubscriptionEnded { subscription: u32, error: Error },
    /// The last event.
    Closed(Error),
}

impl fmt::Display for Event {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |publishes: &Range<u64>| match publishes.end.saturating_sub(publishes.start) {
            0 | 1 => format!("publish {}", publishes.start),
            _ => format!("publishes {} to {}", publishes.start, publishes.end - 1),
        };
        match self {
            Event::Connected => out.write_str("connected"),
            Event::Disconnected(error) => error.fmt(out),
            Event::LameDuck => out.write_str("the server will shut down"),
            Event::Flow { paused: true } => out.write_str("the server paused this publisher"),
            Event::Flow { paused: false } => out.write_str("the server resumed this publisher"),
            Event::Refused { publishes, error } => write!(out, "{}: {error}", name(publishes)),
            Event::Uncertain { publishes } => write!(out, "{} may have been lost", name(publishes)),
            Event::SlowConsumer { subscription, dropped } => {
                write!(out, "subscription {subscription} dropped {dropped} messages")
            }
            Event::SubscriptionEnded { subscription, error } => {
                write!(out, "subscription {subscription} ended: {error}")
            }
            Event::Closed(Error::Closed) => out.write_str("closed"),
            Event::Closed(error) => write!(out, "closed: {error}"),
        }
    }
}

/// Counts since the client was created. Requests and acknowledgements count as publishes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Statistics {
    /// The sum of the next three, plus the publishes that are still in flight.
    pub published: u64,
    pub accepted: u64,
    pub refused: u64,
    pub uncertain: u64,
    pub received: u64,
    /// Received messages that did not fit a receive buffer.
    pub dropped: u64,
    pub connects: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ServerInfo {
    pub address: String,
    pub transport: Transport,
    pub server_id: String,
    pub server_name: String,
    pub version: String,
    /// The limit on payload and headers together.
    pub payload_bytes_max: usize,
    pub account: String,
    pub user: String,
    /// Whether this server has streams enabled.
    pub streams: bool,
    /// When the credentials expire, or 0.
    pub expires_unix_millis: u64,
    /// The cluster addresses that the server advertises.
    pub connect_urls: Vec<String>,
}

/// Unread events. On overflow the oldest go, and their publishes merge into one uncertain range.
#[derive(Default)]
pub(crate) struct Events {
    queue: VecDeque<Event>,
    evicted: Option<Range<u64>>,
}

impl Events {
    pub fn push(&mut self, event: Event) {
        match (self.queue.back_mut(), &event) {
            (Some(Event::Refused { publishes, error }), Event::Refused { publishes: next, error: same })
                if publishes.end == next.start && error == same =>
            {
                publishes.end = next.end;
            }
            (
                Some(Event::SlowConsumer { subscription, dropped }),
                Event::SlowConsumer { subscription: same, dropped: more },
            ) if subscription == same => *dropped += more,
            _ => self.queue.push_back(event),
        }
        if self.queue.len() > EVENTS_MAX
            && let Some(Event::Refused { publishes, .. } | Event::Uncertain { publishes }) =
                self.queue.pop_front()
        {
            self.evicted.get_or_insert(publishes.clone()).end = publishes.end;
        }
    }

    pub fn pop(&mut self) -> Option<Event> {
        self.evicted.take().map(|publishes| Event::Uncertain { publishes }).or_else(|| self.queue.pop_front())
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}
