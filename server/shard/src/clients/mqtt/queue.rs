//! Delivers a persistent session's queued messages, in order and without a gap.
//!
//! The consumer numbers its deliveries. After any doubt the session rewinds it, and skips what it has seen.

use super::client::{MqttClient, Phase};
use super::state::{Queue, Session};
use super::stored::{INBOX_BYTES_MAX, PULL_RETRY_NANOS};
use crate::base::ids::Nanos;
use crate::bus::Bus;
use crate::bus::mqtt::store_requests::{Pull, PullEnd, PullEvent, Settlement, StoreRequest};
use crate::delivery::mqtt_output::Origin;
use crate::delivery::write_mqtt::Offered;
use crate::event::turn::Turn;

/// The messages above the floor that a session holds. It is a consumer's default `max_ack_pending`.
const WINDOW_MESSAGES: usize = 1000;
const PULL_MESSAGES_MAX: usize = 256;

impl Queue {
    /// Makes the next pull a rewind.
    pub(super) fn restart(&mut self) {
        (self.pull, self.delivery_number) = (None, None);
    }

    /// Whether all messages below a sequence have left the inbox.
    pub(super) fn has_sent_below(&self, sequence: u64) -> bool {
        match self.inbox.first() {
            Some((first, _)) => first.sequence >= sequence,
            None => self.is_caught_up || self.last_seen >= sequence,
        }
    }
}

impl Session {
    pub(super) fn on_pulled(&mut self, serial: u32, event: PullEvent, now: Nanos) {
        let queue = &mut self.queue;
        if queue.pull != Some(serial) {
            return;
        }
        match event {
            PullEvent::Rewound { delivery_number, sequence } => {
                (queue.delivery_number, queue.rewound_through) = (Some(delivery_number), sequence);
                queue.duplicates_through.get_or_insert(sequence);
            }
            PullEvent::Message { delivery, delivery_number, pending, .. }
                if queue.delivery_number == Some(delivery_number - 1) =>
            {
                let sequence = delivery.sequence;
                queue.delivery_number = Some(delivery_number);
                queue.is_caught_up =
                    pending == 0 && (queue.is_caught_up || sequence >= queue.rewound_through);
                if sequence <= self.record.floor {
                    queue.unsettled = queue.unsettled.max(Some(sequence));
                } else if sequence > queue.last_seen {
                    queue.last_seen = sequence;
                    queue.inbox.push(delivery, Some(sequence) <= queue.duplicates_through);
                }
            }
            PullEvent::Ended(end @ (PullEnd::Full | PullEnd::Drained)) if queue.delivery_number.is_some() => {
                queue.pull = None;
                queue.is_caught_up |= end == PullEnd::Drained;
            }
            // Only a rewind would show that the last deliveries were lost.
            PullEvent::Ended(PullEnd::Expired) => queue.restart(),
            PullEvent::Ended(PullEnd::Interrupted) => {
                queue.restart();
                queue.retry_at = Some(Nanos(now.0 + PULL_RETRY_NANOS));
            }
            // Another connection may have taken messages. A write shows which one has the session.
            PullEvent::Message { .. } | PullEvent::Ended(_) => {
                queue.restart();
                queue.retry_at = Some(Nanos(now.0 + PULL_RETRY_NANOS));
                self.is_dirty = true;
            }
        }
    }

    /// Notes that the client needs a message no more.
    pub(super) fn finish(&mut self, sequence: u64) {
        let open = &mut self.queue.open;
        if let Ok(index) = open.binary_search_by_key(&sequence, |&(own, _)| own) {
            open[index].1 = true;
        }
        while let Some(&(floor, true)) = open.front() {
            open.pop_front();
            (self.record.floor, self.queue.unsettled) = (floor, Some(floor));
        }
        if open.is_empty() {
            *open = Default::default();
        }
    }
}

impl MqttClient {
    /// Sends the queued messages that precede the next replay of retained ones. Returns whether the next one
    /// waits for the client.
    pub(super) fn send_queued(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let mut awaits_client = false;
        let until = self.replays.current().map_or(u64::MAX, |replay| replay.range.until);
        while turn.has_budget()
            && let Some(session) = &self.session
            && let Some(first) = session.queue.inbox.first().filter(|(first, _)| first.sequence < until)
        {
            let (sequence, all) = (first.0.sequence, &session.record.subscriptions);
            turn.charge(all.len() / 2);
            let applies = all.iter().filter(|own| {
                own.is_queued() && (own.from..own.until.unwrap_or(u64::MAX)).contains(&sequence)
            });
            let matching = applies.filter(|own| own.filter.matches(&first.0.subject));
            let origin = Origin::Queued(sequence);
            let offered = if self.was_released(origin) {
                Offered::Done
            } else {
                self.offer(first, origin, (matching.map(|own| &own.options), None), bus, turn)
            };
            if !self.is_taken(offered, turn) {
                awaits_client = true;
                break;
            }
            let session = self.session.as_mut().expect("it had a message");
            session.queue.inbox.pop();
            session.queue.open.push_back((sequence, false));
            match offered {
                Offered::InFlight => session.queue.sent_through = sequence,
                _ => session.finish(sequence),
            }
        }
        self.review_queue(turn);
        awaits_client
    }

    /// Ends the subscriptions whose last messages are finished.
    fn review_queue(&mut self, turn: &mut Turn<'_>) {
        let Some(session) = self.session.as_mut().filter(|_| self.pipeline.writing.is_none()) else { return };
        if session.record.subscriptions.iter().any(|own| own.until.is_some()) {
            let first_open = session.queue.open.front().map_or(u64::MAX, |&(first, _)| first);
            let ends = session.record.subscriptions.iter().filter_map(|own| own.until);
            let passed =
                ends.filter(|&until| until <= first_open && session.queue.has_sent_below(until)).max();
            session.drop_ended(|_, until| Some(until) <= passed, turn);
        }
    }

    /// Tells the consumer of the client's progress, and asks it for more.
    pub(super) fn pull_queued(&mut self, bus: &mut Bus, turn: &Turn<'_>) {
        let (is_stored, serial) = (self.is_stored(), self.next_serial());
        let Some(session) = self.session.as_mut().filter(|session| !session.wanted.is_empty()) else {
            return;
        };
        let (queue, key) = (&mut session.queue, session.key.clone());
        let settled = queue
            .unsettled
            .take()
            .map(|sequence| StoreRequest::Settle(key.clone(), sequence, Settlement::Done));
        queue.retry_at.take_if(|at| *at <= turn.now);
        let free = WINDOW_MESSAGES.saturating_sub(queue.open.len() + queue.inbox.sequences().len());
        let rewinds = queue.delivery_number.is_none();
        // A rewind ends the pulls of other connections, so it waits until this one has written the record.
        let may_pull = matches!(self.phase, Phase::Claiming | Phase::Online)
            && !session.is_lost
            && queue.pull.is_none()
            && queue.retry_at.is_none()
            && free > 0
            && queue.inbox.bytes <= INBOX_BYTES_MAX
            && (is_stored || !rewinds);
        let pull = may_pull.then(|| {
            queue.pull = Some(serial);
            // Many sessions may resume at once, so each starts small.
            let is_modest = self.phase == Phase::Claiming || bus.sinks.delivery.pressure.is_throttling();
            let messages = free.min(if is_modest { 8 } else { PULL_MESSAGES_MAX });
            StoreRequest::Pull(Pull { key, serial, messages, rewinds, waits: queue.is_caught_up })
        });
        settled.into_iter().chain(pull).for_each(|request| self.ask(request, bus));
    }
}
