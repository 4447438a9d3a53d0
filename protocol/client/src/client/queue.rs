//! The bounded queue of one subscriber.
//!
//! A full queue first holds up reading, which passes the pressure to the server. That also delays replies and
//! other subscriptions, so after `HOLD_TIME` the queue drops instead, until it is half empty.
//!
//! The calls of an agent wait here while it is busy, so its queue keeps their priorities and deadlines.

use crate::error::{Error, Result};
use crate::message::{Message, MessageRef};
use ringbolt_protocol::command::Priority;
use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

pub const HOLD_TIME: Duration = Duration::from_secs(1);
const URGENCY: [Priority; 5] =
    [Priority::Critical, Priority::High, Priority::Normal, Priority::Low, Priority::Background];

#[derive(Default)]
pub struct Queue {
    items: VecDeque<Result<Message>>,
    /// An agent's calls, by priority with the most urgent first. Empty for other subscribers.
    lanes: Vec<VecDeque<Message>>,
    bytes: usize,
    bytes_max: usize,
    pub is_dropping: bool,
    /// Drops that the session has yet to count.
    pub dropped: u64,
    pub is_active: bool,
    pub is_ended: bool,
}

impl Queue {
    pub fn new(bytes_max: usize) -> Queue {
        Queue { bytes_max, ..Queue::default() }
    }

    pub fn rank_calls(&mut self) {
        self.lanes.resize_with(URGENCY.len(), VecDeque::new);
    }

    pub fn push(&mut self, message: &MessageRef<'_>) {
        if !self.is_dropping {
            self.bytes += message.footprint();
            return match self.lanes.iter_mut().zip(URGENCY).find(|(_, own)| *own == message.priority) {
                Some((lane, _)) => lane.push_back(message.to_message()),
                None => self.items.push_back(Ok(message.to_message())),
            };
        }
        self.dropped += 1;
        match self.items.back_mut() {
            Some(Err(Error::SlowConsumer { dropped })) => *dropped += 1,
            _ => self.items.push_back(Err(Error::SlowConsumer { dropped: 1 })),
        }
    }

    pub fn end(&mut self, error: Error) {
        self.is_ended = true;
        self.items.extend((error != Error::Closed).then_some(Err(error)));
    }

    /// `None` if the caller must wait, and `Error::Closed` after the last item.
    pub fn pop(&mut self) -> Option<Result<Message>> {
        while let Some(call) = self.lanes.iter_mut().find_map(VecDeque::pop_front) {
            self.release(&call);
            if call.deadline().is_none_or(|deadline| deadline > SystemTime::now()) {
                return Some(Ok(call));
            }
        }
        let item = self.items.pop_front();
        if let Some(Ok(message)) = &item {
            self.release(message);
        }
        item.or(self.is_ended.then_some(Err(Error::Closed)))
    }

    /// Whether the next item is a message with a reply subject.
    pub fn has_request(&self) -> bool {
        matches!(self.items.front(), Some(Ok(Message { reply: Some(_), .. })))
    }

    fn release(&mut self, message: &Message) {
        self.bytes -= message.view().footprint();
        self.is_dropping &= self.bytes > self.bytes_max / 2;
    }

    /// If this is true, `pop` takes no error out of the queue.
    pub fn has_message(&self) -> bool {
        self.items.front().map_or_else(|| self.lanes.iter().any(|lane| !lane.is_empty()), Result::is_ok)
    }

    pub fn is_holding(&self) -> bool {
        self.bytes >= self.bytes_max && !self.is_dropping && !self.is_ended
    }
}
