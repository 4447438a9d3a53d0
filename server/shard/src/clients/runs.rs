//! What the runs of all dialects share: rate limits, and the search for mixed runs.

use super::rate_limit::{Allowance, Load};
use super::sender::{Sender, Stage};
use crate::auth::Protocol;
use crate::base::reserved;
use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::bus::runs::{MIXED_MESSAGES_MIN, Recipients, SINGLES_AFTER_MISS};
use crate::delivery::run::{Form, Run};
use crate::event::turn::Turn;
use crate::message::Publication;
use ringbolt_protocol::command::{Publish, SubjectRef};
use ringbolt_protocol::nats::Span;
use ringbolt_protocol::subject::Subject;

/// Keeps the cost of scanning messages in vain to a small part of that of publishing them.
const SINGLES_PER_WASTED_SCAN: usize = 8;

impl Sender {
    /// What rate limits admit in the next run or block.
    #[inline]
    pub fn allowance(&self, bus: &Bus, turn: &mut Turn<'_>) -> Allowance {
        match &self.principal.meter {
            _ if self.stage != Stage::Ready => Allowance::NOTHING,
            Some(meter) if !bus.ignores_backpressure => meter.allowance(bus.limits().rates.burst_nanos, turn),
            _ => Allowance::ANY,
        }
    }

    /// Counts messages that the allowance has admitted, and charges them to the rate limits.
    #[inline]
    pub fn count_run(&mut self, messages: u64, payload_bytes: usize, bus: &Bus, turn: &mut Turn<'_>) {
        self.count(messages, payload_bytes, turn);
        if let Some(meter) = self.principal.meter.as_mut().filter(|_| !bus.ignores_backpressure) {
            meter.pay(Load::of(messages as u32, payload_bytes), turn);
        }
    }

    /// Publishes the run that `scan` finds, as far as rate limits and the budget allow. Returns the bytes
    /// consumed.
    #[inline]
    pub(super) fn publish_run(
        &mut self,
        common: &Publication<'_>,
        (form, input): (Form<'_>, &[u8]),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
        scan: impl FnOnce(&mut Vec<Span>),
    ) -> usize {
        let allowance = self.allowance(bus, turn);
        if !allowance.admits(0, 0) {
            return 0;
        }
        let mut spans = std::mem::take(&mut bus.sinks.delivery.spans);
        scan(&mut spans);
        let mut run = Run::new(form, input, &spans);
        if !allowance.admits(run.messages(), run.payload_bytes) {
            run = run.at_most(admitted(allowance, &spans));
        }
        let consumed = self.submit(common, run, bus, turn);
        bus.sinks.delivery.spans = spans;
        consumed
    }

    fn submit(
        &mut self,
        common: &Publication<'_>,
        run: Run<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> usize {
        if run.messages() == 0 {
            return 0;
        }
        let routed = bus.publish_run(common, run, turn);
        self.count_run(routed.messages(), routed.payload_bytes, bus, turn);
        routed.end().map_or(0, |end| end + routed.form().end_bytes())
    }

    /// Whether to search for a mixed run at this message.
    #[inline]
    pub(super) fn may_mix(&mut self) -> bool {
        let is_due = self.singles_left == 0;
        self.singles_left = self.singles_left.saturating_sub(1);
        is_due
    }

    /// Publishes the leading messages that have the same recipients and need nothing but delivery. `parse`
    /// returns the next valid one and its length. Either all have literal subjects, or all have the interned
    /// subject of `common`. Returns the bytes consumed.
    #[inline]
    pub(super) fn publish_mixed<'i>(
        &mut self,
        mut common: Publication<'_>,
        (form, input): (Form<'_>, &'i [u8]),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
        mut parse: impl FnMut(&'i [u8]) -> Option<(Publish<'i>, usize)>,
    ) -> usize {
        let input = &input[..input.len().min(bus.run_bytes_max())];
        let allowance = self.allowance(bus, turn);
        let mut spans = std::mem::take(&mut bus.sinks.delivery.spans);
        let mut recipients = Recipients::new(&common);
        let (mut at, mut payload_bytes, mut is_missed) = (0, 0, false);
        spans.clear();
        while turn.has_budget()
            && allowance.admits(spans.len() as u64, payload_bytes)
            && let Some((publish, length)) = parse(&input[at..])
        {
            if !self.continues_run(&mut recipients, &publish, bus, turn) {
                is_missed = true;
                break;
            }
            let end = at + length - form.end_bytes();
            let payload = end - publish.payload.len();
            spans.push(Span { start: at as u32, payload: payload as u32, end: end as u32 });
            turn.charge(1 + steps_of_text(payload - at + publish.header_bytes as usize));
            at += length;
            payload_bytes += publish.payload.len();
        }
        let mut consumed = 0;
        if spans.len() >= MIXED_MESSAGES_MIN {
            common.subject = recipients.first_subject(bus);
            consumed = self.submit(&common, Run::new(form, input, &spans), bus, turn);
            is_missed = consumed == 0;
        }
        if consumed == 0 {
            let singles = if is_missed {
                SINGLES_AFTER_MISS + SINGLES_PER_WASTED_SCAN * spans.len()
            } else {
                spans.len()
            };
            self.singles_left = singles.try_into().unwrap_or(u16::MAX);
        }
        bus.sinks.delivery.spans = spans;
        consumed
    }

    #[inline(always)]
    fn continues_run<'i>(
        &mut self,
        recipients: &mut Recipients<'i>,
        publish: &Publish<'i>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        if !recipients.is_last(publish.subject) {
            let is_reserved =
                matches!(publish.subject, SubjectRef::Literal(text) if may_be_intercepted(text));
            let is_plain = !is_reserved
                && recipients
                    .follow(publish.subject, bus, turn)
                    .is_some_and(|subject| self.may_publish(subject, bus, turn));
            if !is_plain {
                return false;
            }
        }
        if let Some(reply) = publish.reply {
            if recipients.is_empty || reserved::refuses_reply(reply) {
                return false;
            }
            // Native clients can neither send nor receive a reply subject that is valid only in NATS.
            let is_strict = self.protocol == Protocol::Native || bus.sinks.delivery.receivers.has_natives();
            if is_strict
                && recipients.checked_reply.replace(reply) != Some(reply)
                && Subject::new(reply).is_err()
            {
                return false;
            }
        }
        bus.only_relays_headers(self.account, publish)
    }
}

/// Whether the server may refuse or handle a message because of its subject alone.
#[inline]
pub fn may_be_intercepted(subject: &[u8]) -> bool {
    subject.starts_with(b"$") || reserved::is_special(subject)
}

/// The number of leading messages within an allowance.
#[cold]
fn admitted(allowance: Allowance, spans: &[Span]) -> usize {
    let mut bytes = 0;
    for (messages, span) in spans.iter().enumerate() {
        if !allowance.admits(messages as u64, bytes) {
            return messages;
        }
        bytes += (span.end - span.payload) as usize;
    }
    spans.len()
}
