//! Sends the retained messages of new subscriptions, a page at a time. Live messages wait meanwhile, so that
//! no old value follows a new one.

use super::client::MqttClient;
use super::record::{OWN_SEQUENCE, ReplayRange};
use super::state::{Inbox, Replay, Replays};
use crate::bus::Bus;
use crate::bus::mqtt::store_requests::{Page, StoreRequest};
use crate::delivery::mqtt_output::Origin;
use crate::delivery::write_mqtt::Offered;
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::Qos;
use ringbolt_protocol::mqtt::topic::hides;

/// A read from this sequence finds only where the store ends.
const BEYOND_ALL: u64 = 1 << 60;

impl Replay {
    fn pattern(&self) -> &str {
        let pattern = &self.range.pattern;
        pattern.strip_suffix(".>").filter(|_| self.range.is_parent).unwrap_or(pattern)
    }
}

impl Replays {
    pub(super) fn add(&mut self, range: ReplayRange, is_resumed: bool) {
        self.next_number = self.next_number.max(range.number + 1);
        self.all.push_back(Replay {
            range,
            is_read: false,
            is_sent: false,
            has_sent: false,
            is_resumed,
            open: Default::default(),
        });
    }

    /// The first replay that has more to send.
    pub(super) fn current(&self) -> Option<&Replay> {
        self.all.iter().find(|replay| !replay.is_sent)
    }

    fn current_mut(&mut self) -> Option<&mut Replay> {
        self.all.iter_mut().find(|replay| !replay.is_sent)
    }

    pub(super) fn needs_end(&self) -> bool {
        self.all.back().is_some_and(|last| last.range.until == OWN_SEQUENCE)
    }

    /// Ends the new replays at a sequence. Later messages reach the client as any others do.
    pub(super) fn resolve(&mut self, sequence: u64) {
        let new = self.all.iter_mut().rev().take_while(|replay| replay.range.until == OWN_SEQUENCE);
        new.for_each(|replay| replay.range.until = sequence);
    }

    /// Sends no more for a subscription that has ended.
    pub(super) fn cancel(&mut self, pattern: &str) {
        if self.current().is_some_and(|replay| replay.range.pattern == pattern) {
            self.page = Inbox::default();
        }
        for replay in self.all.iter_mut().filter(|replay| replay.range.pattern == pattern && !replay.is_sent)
        {
            replay.is_sent = true;
            replay.range.until = replay.open.last().map_or(0, |last| last + 1);
        }
        self.all.retain(|replay| !replay.is_sent || !replay.open.is_empty());
    }

    /// What a later connection must send again.
    pub(super) fn unfinished(&self) -> Vec<ReplayRange> {
        let current = self.current().map(|replay| replay.range.number);
        let range_of = |replay: &Replay| {
            let unsent = self.page.sequences().next().filter(|_| current == Some(replay.range.number));
            ReplayRange {
                from: replay.open.first().copied().or(unsent).unwrap_or(replay.range.from),
                ..replay.range.clone()
            }
        };
        self.all.iter().filter(|replay| replay.range.options.qos > Qos::AtMostOnce).map(range_of).collect()
    }

    pub(super) fn on_page(&mut self, Page { messages, has_more, end }: Page) {
        let Some(number) = self.reading.take() else { return };
        if number == u32::MAX {
            return self.resolve(end);
        }
        let Some(replay) = self.current_mut().filter(|replay| replay.range.number == number) else { return };
        let until = replay.range.until;
        replay.range.from = messages.back().map_or(replay.range.from, |last| last.sequence + 1);
        replay.is_read = !has_more || replay.range.from >= until;
        let is_resumed = replay.is_resumed;
        for delivery in messages.into_iter().filter(|delivery| delivery.sequence < until) {
            self.page.push(delivery, is_resumed);
        }
    }
}

impl MqttClient {
    /// Asks where the new replays of a client without a record end.
    pub(super) fn read_store_end(&mut self, bus: &mut Bus) {
        if self.replays.needs_end() && self.replays.reading.is_none() {
            self.replays.reading = Some(u32::MAX);
            self.ask(StoreRequest::ReadRetained { pattern: "end".to_owned(), from: BEYOND_ALL }, bus);
        }
    }

    /// Whether a replay is under way. One waits until the session's older messages are sent.
    pub(super) fn is_replaying(&self) -> bool {
        let queue =
            self.session.as_ref().filter(|session| !session.wanted.is_empty()).map(|session| &session.queue);
        self.replays
            .current()
            .is_some_and(|replay| queue.is_none_or(|queue| queue.has_sent_below(replay.range.until)))
    }

    /// Continues the current replay. Returns whether it has ended.
    pub(super) fn send_retained(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        if !self.is_replaying() {
            return false;
        }
        turn.charge(self.replays.all.len() / 8);
        let index =
            self.replays.all.iter().position(|replay| !replay.is_sent).expect("a replay is under way");
        while let Some(first) = self.replays.page.first() {
            if !turn.has_budget() {
                return false;
            }
            let (replay, sequence) = (&self.replays.all[index], first.0.sequence);
            let origin = Origin::Retained(replay.range.number, sequence);
            let is_skipped = hides(replay.pattern(), &first.0.subject) || self.was_released(origin);
            let offered = if is_skipped {
                Offered::Done
            } else {
                self.offer(first, origin, (std::iter::once(&replay.range.options), None), bus, turn)
            };
            if !self.is_taken(offered, turn) {
                return false;
            }
            self.replays.page.pop();
            let replay = &mut self.replays.all[index];
            replay.has_sent = true;
            replay.open.extend((offered == Offered::InFlight).then_some(sequence));
        }
        let replay = &mut self.replays.all[index];
        if replay.is_read {
            replay.is_sent = true;
            self.retire_replay(index);
            return true;
        }
        if self.replays.reading.is_none() {
            self.replays.reading = Some(replay.range.number);
            let request =
                StoreRequest::ReadRetained { pattern: replay.pattern().to_owned(), from: replay.range.from };
            self.ask(request, bus);
        }
        false
    }

    pub(super) fn finish_retained(&mut self, number: u32, sequence: u64) {
        if let Some(index) = self.replays.all.iter().position(|replay| replay.range.number == number) {
            self.replays.all[index].open.remove(&sequence);
            self.retire_replay(index);
        }
    }

    fn retire_replay(&mut self, index: usize) {
        let Replay { is_sent: true, has_sent, ref open, ref range, .. } = self.replays.all[index] else {
            return;
        };
        if open.is_empty() {
            if let Some(session) = &mut self.session {
                session.is_dirty |= has_sent && range.options.qos > Qos::AtMostOnce;
            }
            self.replays.all.remove(index);
            if self.replays.all.is_empty() {
                self.replays.all = Default::default();
            }
        }
    }
}
