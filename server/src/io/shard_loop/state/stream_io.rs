//! Stream work in flight: disk operations and admin requests.

use crate::io::platform::Ring;
use ringbolt_ring::FileOutcome;
use ringbolt_streams::{Done, Operation};
use std::collections::BTreeMap;
use std::io;
use std::sync::mpsc::Sender;

/// Beyond this, the oldest request is dropped.
const REQUESTS_MAX: usize = 4096;

#[derive(Default)]
pub struct StreamIo {
    /// Disk operations that start after the sends of this turn.
    queued: Vec<Operation>,
    /// The number of disk operations in flight.
    disk: usize,
    /// Reply channels of admin requests, by ticket.
    requesters: BTreeMap<u64, Sender<Vec<u8>>>,
    tickets: u64,
}

impl StreamIo {
    /// Tickets follow the Unix time, because other nodes may still answer those of an earlier run.
    pub fn ticket(&mut self, requester: Sender<Vec<u8>>, unix_nanos: u64) -> u64 {
        if self.requesters.len() == REQUESTS_MAX {
            self.requesters.pop_first();
        }
        self.tickets = unix_nanos.max(self.tickets + 1);
        self.requesters.insert(self.tickets, requester);
        self.tickets
    }

    pub fn answer(&mut self, ticket: u64, answer: Vec<u8>) {
        let _may_have_gone = self.requesters.remove(&ticket).map(|requester| requester.send(answer));
    }

    #[inline]
    pub fn awaits_disk(&self) -> bool {
        self.disk > 0
    }

    pub fn queue(&mut self, operations: &mut Vec<Operation>) {
        self.queued.append(operations);
    }

    #[inline]
    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    pub fn begin_queued(&mut self, ring: &mut impl Ring) -> io::Result<()> {
        self.disk += self.queued.len();
        self.queued.drain(..).try_for_each(|operation| ring.begin_disk(operation))
    }

    pub fn advance_disk(
        &mut self,
        ring: &mut impl Ring,
        ticket: u32,
        outcome: FileOutcome,
    ) -> io::Result<Option<Done>> {
        Ok(ring.advance_disk(ticket, outcome)?.inspect(|_| self.disk -= 1))
    }
}
