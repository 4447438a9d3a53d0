//! Gives each publish one outcome, in order: accepted, refused or uncertain.
//!
//! The server processes frames in order. A PONG therefore confirms all publishes before its PING, and a
//! refusal confirms those before the refused one.

use super::{Request, Session, Stage, Token};
use crate::error::{Error, Result};
use crate::event::Event;
use ringbolt_protocol::native::control::{Control, Ping, Refusal};

impl Session {
    /// Whether some publish has no outcome yet.
    pub fn has_unsettled(&self) -> bool {
        self.settled < self.outbox.next
    }

    /// Asks the server to confirm the publishes so far, and returns the number of the next.
    pub(crate) fn start_settling(&mut self) -> u64 {
        self.ping();
        self.outbox.next
    }

    /// Whether all publishes before `end` have an outcome.
    pub(crate) fn has_settled(&self, end: u64) -> bool {
        self.settled >= end
    }

    /// Returns the failure that no flush has reported yet.
    pub fn take_failure(&mut self) -> Result<()> {
        self.failure.take().map_or(Ok(()), |(error, _)| Err(error))
    }

    /// Takes back the failure of a flush whose caller has not seen it.
    pub(crate) fn restore_failure(&mut self, error: Error) {
        self.record_failure(error, self.settled);
    }

    /// Uncertainty outranks a refusal, which would tell the caller that sending again is safe.
    fn record_failure(&mut self, error: Error, end: u64) {
        self.failure = match self.failure.take() {
            Some((earlier @ Error::Uncertain(_), _)) => Some((earlier, end)),
            _ => Some((error, end)),
        };
    }

    pub(super) fn ping(&mut self) {
        if self.stage == Stage::Ready {
            let correlation_id = self.new_token();
            self.link.pings.push_back((correlation_id, self.outbox.next));
            self.link.pinged_bytes = self.link.unconfirmed_bytes;
            self.outbox.control_in_order(&Control::Ping(Ping { correlation_id }));
        }
    }

    pub(super) fn pong(&mut self, token: Token) {
        let Ok(index) = self.link.pings.binary_search_by_key(&token, |ping| ping.0) else { return };
        self.accept(self.link.pings[index].1);
        self.link.pings.drain(..=index);
        if self.link.pings.is_empty() {
            let later_bytes = self.link.unconfirmed_bytes - self.link.pinged_bytes;
            self.link.unconfirmed_bytes = if self.has_unsettled() { later_bytes } else { 0 };
        }
        self.finish_flushes(token, &Ok(()));
    }

    /// Completes the flushes up to a token. A failure is kept until no flush is left that could cover it.
    pub(super) fn finish_flushes(&mut self, last: Token, otherwise: &Result<()>) {
        while let Some(flush) = self.flushes.first_entry().filter(|flush| *flush.key() <= last) {
            let (token, covered) = flush.remove_entry();
            let failure = self.failure.as_ref().map(|(error, _)| Err(error.clone()));
            self.outcomes.push_back((token, failure.unwrap_or_else(|| otherwise.clone())));
            self.failure.take_if(|(_, end)| *end <= covered && self.flushes.is_empty());
        }
    }

    pub(super) fn publish_refused(&mut self, refusal: &Refusal<'_>, error: Error) {
        let request = self.requests.get(&refusal.correlation_id).map(|request| request.number);
        let Some(number) = self.publish_number(refusal.id).or(request) else {
            // A server without notices does not say which publish it refused.
            return self.doubt(self.outbox.next, error);
        };
        self.accept(number);
        if request != Some(number) {
            return self.refuse(self.outbox.frame_end(number), error);
        }
        self.requests.remove(&refusal.correlation_id);
        self.outcomes.push_back((refusal.correlation_id, Err(error)));
        self.statistics.refused += self.settle(number + 1);
    }

    /// Translates a refusal's position, which counts this connection's messages from 1 and wraps to 1.
    fn publish_number(&self, position: u32) -> Option<u64> {
        let period = u64::from(u32::MAX);
        let last = self.outbox.ties.count(self.first_publish..self.outbox.next).checked_sub(1)?;
        let age = last.checked_sub(position.checked_sub(1)?.into())? % period;
        Some(self.outbox.ties.count_back(self.outbox.next, age + 1))
    }

    /// Refuses the unsent requests that were tied to the connection that has ended.
    pub(super) fn refuse_tied(&mut self) {
        let unsent = self.requests.extract_if(.., |_, request| self.outbox.ties.is_tied(request.number));
        self.outcomes.extend(unsent.map(|(token, _)| (token, Err(Error::unsent()))));
        self.statistics.refused += self.outbox.withdraw_tied(self.first_publish);
        self.settle(self.settled);
    }

    fn accept(&mut self, end: u64) {
        self.statistics.accepted += self.settle(end);
    }

    pub(super) fn refuse(&mut self, end: u64, error: Error) {
        let event = Event::Refused { publishes: self.settled..end, error: error.clone() };
        self.statistics.refused += self.fail(end, event, error);
    }

    pub(super) fn doubt(&mut self, end: u64, error: Error) {
        self.statistics.uncertain += self.fail(end, Event::Uncertain { publishes: self.settled..end }, error);
    }

    fn fail(&mut self, end: u64, event: Event, error: Error) -> u64 {
        if end > self.settled {
            self.events.push(event);
            // Requests report their own failures.
            if self.outbox.plain_end > self.settled {
                self.record_failure(error, end);
            }
        }
        self.settle(end)
    }

    /// Returns how many publishes this settles. Withdrawn ones already have their outcome.
    fn settle(&mut self, end: u64) -> u64 {
        let count = self.outbox.ties.count(self.settled..end);
        self.settled = self.outbox.ties.skip_withdrawn(end.max(self.settled));
        self.outbox.forget_before(self.settled);
        count
    }

    pub(super) fn fail_requests(&mut self, select: impl Fn(&Request) -> bool, error: &Error) {
        let failed = self.requests.extract_if(.., |_, request| select(request));
        self.outcomes.extend(failed.map(|(token, _)| (token, Err(error.clone()))));
    }
}
