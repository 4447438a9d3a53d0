//! The bounded queue of one subscriber.
//!
//! A full queue first holds up reading, which passes the pressure to the server. That also delays replies and
//! other subscriptions, so after `HOLD_TIME` the queue drops instead, until it is half empty.

use crate::error::{Error, Result};
use crate::message::{Message, MessageRef};
use std::collections::VecDeque;
use std::time::Duration;

pub const HOLD_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Queue {
    items: VecDeque<Result<Message>>,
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

    pub fn push(&mut self, message: &MessageRef<'_>) {
        if !self.is_dropping {
            self.bytes += message.footprint();
            return self.items.push_back(Ok(message.to_message()));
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
        let item = self.items.pop_front();
        if let Some(Ok(message)) = &item {
            self.bytes -= message.view().footprint();
            self.is_dropping &= self.bytes > self.bytes_max / 2;
        }
        item.or(self.is_ended.then_some(Err(Error::Closed)))
    }

    pub fn has_message(&self) -> bool {
        matches!(self.items.front(), Some(Ok(_)))
    }

    pub fn is_holding(&self) -> bool {
        self.bytes >= self.bytes_max && !self.is_dropping && !self.is_ended
    }
}
