//! The events that one shard records while it handles a traced message, and the headers of tracing.

use crate::budget::steps::{INFO_STEPS, steps_of, steps_of_text};
use crate::event::follow_up::FollowUp;
use crate::event::turn::Turn;
use crate::message::{Payload, Publication, TRACE_DESTINATION, TRACE_DISABLED};
use crate::monitoring::traces::{Named, Ticket, TracePart, Unnamed};
use ringbolt_protocol::headers;
use serde_json::Value;
use std::cell::RefCell;

pub const HOP: &str = "Nats-Trace-Hop";
pub const ONLY: &str = "Nats-Trace-Only";
/// With this header, older versions of nats-server direct reports to another account.
pub const ORIGIN_ACCOUNT: &str = "Nats-Trace-Origin-Account";

/// The header that stops other servers from tracing a message.
pub const DISABLED: (&str, &[u8]) = (TRACE_DESTINATION, TRACE_DISABLED);

/// Limit on the events of one part.
pub const EVENTS_MAX: usize = 256;

#[derive(Debug)]
pub struct Recording {
    pub ticket: Ticket,
    /// The subject for reports. Only the first shard knows it.
    pub destination: String,
    /// The position of this server in the trace, such as `1.2`. Empty on the first server.
    pub hop: String,
    pub part: RefCell<TracePart<Unnamed>>,
}

impl Recording {
    pub fn new(ticket: Ticket, turn: &Turn<'_>) -> Recording {
        let part = TracePart {
            ticket,
            at: turn.now,
            events: Vec::new(),
            forwarded: 0,
            hops: 0,
            is_incomplete: false,
        };
        Recording { ticket, destination: String::new(), hop: String::new(), part: RefCell::new(part) }
    }

    /// Adds an event. Its members that are null or empty are omitted later.
    pub fn add(&self, named: Option<Named>, turn: &mut Turn<'_>, event: impl FnOnce() -> Value) {
        let mut part = self.part.borrow_mut();
        if part.events.len() == EVENTS_MAX {
            part.is_incomplete = true;
            return;
        }
        turn.charge(INFO_STEPS);
        part.events.push((event(), named));
    }

    /// Passes the events to the layer that knows the names of clients and streams.
    pub fn finish(self, turn: &mut Turn<'_>) {
        turn.follow_ups.push(FollowUp::Trace(Box::new(self.part.into_inner())));
    }
}

/// A copy of a message in which some headers are replaced. An empty value removes a header.
pub struct Rewritten {
    whole: Vec<u8>,
    header_bytes: u32,
}

impl Rewritten {
    pub fn new(publication: &Publication<'_>, lines: &[(&str, &[u8])], turn: &mut Turn<'_>) -> Rewritten {
        let ((block, body), mut whole) = (publication.parts(), Vec::new());
        turn.charge(steps_of_text(block.len()) + steps_of(body.len()));
        headers::with(block, lines, &mut whole);
        let header_bytes = whole.len() as u32;
        whole.extend_from_slice(body);
        Rewritten { whole, header_bytes }
    }

    pub fn of<'a>(&'a self, publication: &Publication<'a>) -> Publication<'a> {
        let (header_bytes, payload) = (self.header_bytes, Payload::Copied(&self.whole));
        Publication { header_bytes, payload, backing: None, ..*publication }
    }
}
