//! Both sides of a takeover. The new connection gets its CONNACK after the earlier one's will, so that a
//! device's "online" is not followed by its "offline".

use super::client::{MqttClient, Phase};
use crate::base::close_reason::CloseReason;
use crate::base::ids::{Nanos, PublisherId};
use crate::bus::Bus;
use crate::cluster::notes::{ClaimAnswer, MqttClaim};
use crate::event::turn::Turn;
use crate::metrics::Counter;
use ringbolt_protocol::mqtt::{Reason, Violation};

/// Claims that meet within this time are decided by their tokens. Otherwise the one that arrives later wins,
/// whatever the nodes' clocks say.
const RACE_NANOS: u64 = 1_000_000_000;
/// How long a login waits for a node that does not answer its claim.
const ANSWERS_NANOS: u64 = 1_000_000_000;

impl MqttClient {
    fn claim(&self, bus: &Bus) -> MqttClaim {
        MqttClaim {
            client_id: self.client_id.to_string(),
            token: self.claim_token,
            starts_clean: self.starts_clean,
            claimant: PublisherId { shard: bus.sinks.own, connection: self.sender.id },
            route: None,
        }
    }

    /// Call this before the connection owns its client id on its own shard.
    pub(super) fn claim_everywhere(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (account, claim) = (self.sender.account, self.claim(bus));
        let login = self.login.as_mut().expect("the CONNECT was read");
        login.awaited_shares = bus.announce_claim(account, claim.clone(), turn);
        bus.apply_claim(account, Box::new(claim), turn);
    }

    pub fn on_claim_answer(&mut self, answer: ClaimAnswer, bus: &mut Bus) {
        if let Some(login) = self.login.as_mut().filter(|_| answer.token == self.claim_token) {
            login.awaited_shares = login.awaited_shares.saturating_sub(answer.share.into());
            if login.awaited_shares == 0 {
                self.wake(bus);
            }
        }
    }

    /// When a login that lacks answers continues without them.
    pub(super) fn awaits_answers_until(&self) -> Option<Nanos> {
        let awaits = self.login.as_ref().is_some_and(|login| login.awaited_shares > 0);
        (awaits && self.phase != Phase::Closed).then_some(Nanos(self.claimed_at.0 + ANSWERS_NANOS))
    }

    pub(super) fn expire_claim(&mut self, now: Nanos) {
        if self.awaits_answers_until().is_some_and(|until| until <= now)
            && let Some(login) = &mut self.login
        {
            login.awaited_shares = 0;
        }
    }

    /// Yields to another connection with the same client id, unless that one is the earlier.
    pub fn on_claim(&mut self, claim: Box<MqttClaim>, bus: &mut Bus, turn: &mut Turn<'_>) {
        let is_open = bus.sinks.delivery.is_open(self.sender.id);
        // Two nodes may draw the same token, and both connections would yield.
        let route = claim.route.and_then(|route| bus.sinks.links.directory.get(&route));
        let wins_tie = route.is_some_and(|route| route.server_id < bus.identity.server_id);
        let is_later = claim.token < self.claim_token || claim.token == self.claim_token && wins_tie;
        if is_later && turn.now.since(self.claimed_at) < RACE_NANOS {
            // The other connection may have missed this one's claim.
            if is_open && !bus.draining {
                bus.announce_claim(self.sender.account, self.claim(bus), turn);
            }
            return bus.answer_claim(&claim, turn);
        }
        // A will with a delay is for a session that nobody resumes in time (3.1.3-9).
        let is_resumed = self.will_delay_seconds() > 0 && !claim.starts_clean;
        self.will.take_if(|_| is_resumed);
        if let Some(session) = &mut self.session {
            session.is_lost = true;
        }
        self.answer_successor(bus, turn);
        self.successor = Some(claim);
        self.hurry_will(bus);
        if is_open {
            turn.counters.add(Counter::MqttTakeovers, 1);
            self.end_as_taken_over("another connection has the same client id", bus, turn);
        }
    }

    pub(super) fn answer_successor(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if let Some(claim) = self.successor.take() {
            bus.answer_claim(&claim, turn);
        }
    }

    pub(super) fn end_as_taken_over(&mut self, why: &'static str, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.report(|| why.to_owned(), bus, turn);
        self.end(CloseReason::Kicked, Violation::new(Reason::TAKEN_OVER, why), bus, turn);
    }
}
