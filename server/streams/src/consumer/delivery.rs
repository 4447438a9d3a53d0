//! A consumer's turn: timeouts, deliveries, redeliveries and heartbeats.

use super::progress::{Death, Next, Pending, Standing};
use super::pull::{Pull, Supply};
use super::push::Window;
use super::state::Consumer;
use crate::base::headers::{put_headers, without_headers};
use crate::base::scheduler::earliest;
use crate::base::time::{MILLISECOND, SECOND};
use crate::config::consumer::{AckPolicy, PriorityPolicy, ReplayPolicy};
use crate::config::stream::StreamConfig;
use crate::context::content::{Content, DeliveryInfo, Status};
use crate::context::host::{Outgoing, Reach};
use crate::context::turn::Turn;
use crate::index::messages::{Messages, Stored, Unread};
use ringbolt_protocol::decimal;
use serde_json::json;
use std::task::{Poll, ready};

/// Whatever `max_ack_pending` says: one acknowledgement may settle all of them.
const PENDING_MAX: usize = 1 << 16;
/// Likewise, while streams hold all the memory they may.
const PENDING_TIGHT_MAX: usize = 16;
/// How often it looks whether those it delivers to are still there.
const LOOK_NANOS: u64 = SECOND;

/// A consumer's stream.
pub struct Origin<'a> {
    pub account: &'a str,
    pub name: &'a str,
    pub config: &'a StreamConfig,
    pub messages: &'a mut Messages,
    /// The sequence after the last.
    pub end: u64,
    /// A purge is under way. It wakes all consumers when it ends.
    pub is_clearing: bool,
    /// What the consumer is done with.
    pub settled: &'a mut Vec<u64>,
}

impl<'a> Origin<'a> {
    pub fn names(&self) -> (&'a str, &'a str) {
        (self.account, self.name)
    }
}

/// Why no more is delivered for now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Halt {
    /// There are no more messages for those who wait.
    Dry,
    /// It is up to a client.
    Blocked,
    Cold,
    Until(u64),
}

impl Consumer {
    pub fn serve(&mut self, origin: &mut Origin<'_>, turn: &mut Turn<'_>) -> Poll<Halt> {
        let now = turn.clock.now;
        self.times.active.get_or_insert(now);
        if origin.is_clearing && !self.backlog.is_counted() {
            return Poll::Ready(Halt::Blocked);
        }
        ready!(self.count(origin.messages, &mut turn.budget));
        if self.is_held || turn.common.is_leaving {
            return Poll::Ready(Halt::Blocked);
        }
        if self.config.is_push()
            || self.pulls.due.is_some_and(|due| due <= now)
            || now / LOOK_NANOS > self.times.looked / LOOK_NANOS
        {
            self.look(origin, turn);
            // However long that took, something is delivered.
            return turn.share(i64::MAX, |turn| self.deliver_all(origin, turn));
        }
        self.deliver_all(origin, turn)
    }

    fn deliver_all(&mut self, origin: &mut Origin<'_>, turn: &mut Turn<'_>) -> Poll<Halt> {
        if !self.removed.is_empty() {
            ready!(self.advise_removals(origin, turn));
        }
        if self.lanes.is_some() {
            ready!(self.tend_lanes(origin, turn));
        }
        ready!(self.end_waits(origin, turn));
        self.expire_pin(origin, turn);
        if self.config.pause_until.is_some()
            && let Some(due) = self.follow_pause(origin, turn)
        {
            return Poll::Ready(Halt::Until(due));
        }
        let mut reply = Vec::new();
        let halt = loop {
            if let Some(halt) = ready!(self.deliver_one(&mut reply, origin, turn)) {
                break halt;
            }
            ready!(turn.budget.take(2));
        };
        if halt == Halt::Dry && self.pulls.impatient > 0 {
            self.pulls.sweep(Supply::Dry, &self.heartbeat(), origin.account, turn);
        }
        Poll::Ready(halt)
    }

    /// Returns when to look again, while the consumer is paused.
    #[cold]
    fn follow_pause(&mut self, origin: &Origin<'_>, turn: &mut Turn<'_>) -> Option<u64> {
        let (now, left) = (turn.clock.now, self.config.pause_remaining(turn.clock.unix));
        if std::mem::replace(&mut self.is_paused, left > 0) && left == 0 {
            self.advise_pause(origin, turn);
        }
        if self.is_paused && self.pulls.impatient > 0 {
            self.pulls.sweep(Supply::Dry, &self.heartbeat(), origin.account, turn);
        }
        // The wall clock may be set meanwhile.
        self.is_paused.then_some(now + left.min(60 * SECOND))
    }

    /// When it has something to do though nothing happens.
    pub fn due(&self) -> Option<u64> {
        let beats = self.is_bound && self.config.idle_heartbeat > 0;
        let looks = self.config.is_push() || self.pulls.count() > 0;
        earliest([
            self.progress.timer().map(|(due, _)| due),
            self.pulls.due,
            self.pin_due().or_else(|| self.lanes.as_ref()?.due),
            beats.then(|| self.times.sent + self.config.idle_heartbeat as u64),
            // All at the same time, so that an idle shard wakes once.
            looks.then(|| (self.times.looked / LOOK_NANOS + 1) * LOOK_NANOS),
        ])
    }

    /// When it is deleted for not being used.
    pub fn expires(&self) -> Option<u64> {
        let is_idle = self.config.inactive_threshold > 0
            && !self.is_bound
            && self.pulls.count() == 0
            && self.progress.dead_letters == 0;
        Some(self.times.active.filter(|_| is_idle)? + self.config.inactive_threshold as u64)
    }

    /// The header lines of a heartbeat.
    fn heartbeat(&self) -> String {
        let (consumer, stream) = (self.progress.delivered.consumer_seq, self.backlog.next() - 1);
        let stalled =
            self.window.asked.as_ref().map(|(subject, _)| format!("Nats-Consumer-Stalled: {subject}\r\n"));
        let stalled = stalled.unwrap_or_default();
        format!("Nats-Last-Consumer: {consumer}\r\nNats-Last-Stream: {stream}\r\n{stalled}")
    }

    /// A subscriber of `>` only observes. It must not use up the messages of a client that is away.
    fn has_receiver(&self, account: &str, turn: &mut Turn<'_>) -> bool {
        match turn.reach(self.address(account)) {
            Reach::Nobody => false,
            // The creator's subscription may still be on its way from another node.
            Reach::Full if self.relay.is_some() => true,
            _ => {
                !self.config.deliver_group.is_empty()
                    || turn.host.has_named_receiver(account, &self.config.deliver_subject)
            }
        }
    }

    /// Finds out who still listens, and sends the heartbeats that are due.
    pub fn look(&mut self, origin: &Origin<'_>, turn: &mut Turn<'_>) {
        let (now, account) = (turn.clock.now, origin.account);
        self.times.looked = now;
        if self.is_bound || self.pulls.count() > 0 {
            self.times.active = Some(now);
        }
        if !self.config.is_push() {
            let supply = if self.is_saturated() { Supply::Blocked } else { Supply::Open };
            return self.pulls.sweep(supply, &self.heartbeat(), account, turn);
        }
        let was_bound = self.is_bound;
        self.is_bound = self.has_receiver(account, turn);
        // The client may return on another node.
        self.relay.take_if(|_| was_bound && !self.is_bound);
        if !(was_bound && self.is_bound) {
            (self.window, self.times.sent) = (Window::default(), now);
        } else if (1..=now - self.times.sent).contains(&(self.config.idle_heartbeat as u64)) {
            self.times.sent = now;
            turn.status_with(self.address(account), &Status::HEARTBEAT, format_args!("{}", self.heartbeat()));
            if self.config.ack_policy == AckPolicy::FlowControl && !self.progress.pending.is_empty() {
                self.control_flow(0, true, origin.names(), turn);
            }
        }
    }

    fn end_waits(&mut self, origin: &mut Origin<'_>, turn: &mut Turn<'_>) -> Poll<()> {
        let now = turn.clock.now;
        while let Some((_, sequence)) = self.progress.timer().filter(|&(due, _)| due <= now) {
            ready!(turn.budget.take(8));
            let pending = self.progress.pending[&sequence];
            let mut wait = self.config.wait(pending.deliveries);
            if let Some(death) = pending.death {
                wait = self.send_dead_letter(sequence, death, origin, turn);
            } else if pending.next != Next::Unknown {
                self.retry(sequence, origin, turn);
                continue;
            } else if pending.not_before > 0 {
                self.progress.delay(sequence, pending.not_before.saturating_sub(turn.clock.unix), turn.clock);
                continue;
            }
            self.progress.reschedule(sequence, Next::Timer(now + wait));
        }
        Poll::Ready(())
    }

    /// Has a pending message delivered again, if it may be.
    pub fn retry(&mut self, sequence: u64, origin: &Origin<'_>, turn: &mut Turn<'_>) {
        let deliveries = self.progress.pending[&sequence].deliveries;
        if deliveries < self.config.max_deliver as u64 {
            return self.progress.line_up(sequence);
        }
        if self.has_dead_letters() {
            self.mark_dead_letter(sequence, Death::Exhausted);
        } else {
            self.progress.set(sequence, Standing::Exhausted);
        }
        self.has_moved = true;
        self.advise(
            ("MAX_DELIVERIES", "max_deliver"),
            json!({ "stream_seq": sequence, "deliveries": deliveries }),
            origin.names(),
            turn,
        );
    }

    /// `None`: the next may follow.
    fn deliver_one(
        &mut self,
        reply: &mut Vec<u8>,
        origin: &mut Origin<'_>,
        turn: &mut Turn<'_>,
    ) -> Poll<Option<Halt>> {
        let sequence = match ready!(self.choose(origin, turn)) {
            Ok(sequence) => sequence,
            Err(halt) => return Poll::Ready(Some(halt)),
        };
        if sequence < self.backlog.next()
            && let Some(pending) = self.progress.pending.get(&sequence)
            && pending.deliveries >= self.config.max_deliver as u64
        {
            self.retry(sequence, origin, turn);
            return Poll::Ready(None);
        }
        let (now, is_new) = (turn.clock.now, sequence >= self.backlog.next());
        let reach = if self.config.is_push() {
            turn.reach(self.address(origin.account))
        } else if self.config.priority_policy.is_none() {
            self.pulls.find_taker(origin.account, turn)
        } else {
            self.find_preferred(is_new, origin.account, turn)
        };
        match reach {
            Reach::Nobody => return Poll::Ready(Some(Halt::Dry)),
            Reach::Full => return Poll::Ready(Some(Halt::Until(retry_time(self.times.sent, now)))),
            Reach::Ready => {}
        }
        match origin.messages.read(sequence, is_new && self.is_dense(origin.end)) {
            Ok(message) => {
                if self.config.rate_limit_bps > 0
                    && let Err(due) = self.pace(message, reply, origin.config, turn)
                {
                    return Poll::Ready(Some(Halt::Until(due)));
                }
                self.hand_out(message, reply, (origin.account, origin.name), origin.settled, turn);
            }
            Err(Unread::Cold | Unread::Failing) => return Poll::Ready(Some(Halt::Cold)),
            // It is reported, stays in the stream, and holds nobody up.
            Err(Unread::Lost) => {
                self.pass(sequence);
                self.progress.set(sequence, Standing::Exhausted);
            }
            // It was removed after the filter had changed.
            Err(Unread::Absent) => self.progress.set(sequence, Standing::Settled),
        }
        Poll::Ready(None)
    }

    /// Charges a delivery to the rate limit, or returns when it may be sent.
    #[cold]
    fn pace(
        &mut self,
        message: Stored<'_>,
        reply: &mut Vec<u8>,
        stream: &StreamConfig,
        turn: &Turn<'_>,
    ) -> Result<(), u64> {
        write_ack_subject(reply, self.delivery_info(&stream.name, message, 1));
        let body = if self.config.headers_only { message.header_bytes } else { message.whole.len() };
        let burst = stream.max_msg_size.try_into().unwrap_or_else(|_| turn.host.payload_bytes_max());
        let bytes = message.subject.len() + reply.len() + body;
        self.bucket.take(bytes, burst, self.config.rate_limit_bps, turn.clock.now)
    }

    fn pending_max(&self) -> usize {
        (self.config.max_ack_pending as usize).saturating_add(self.progress.dead_letters).min(PENDING_MAX)
    }

    /// Whether the next new message must wait for an acknowledgement.
    fn is_saturated(&self) -> bool {
        !self.progress.pending.is_empty() && self.progress.pending.len() >= self.pending_max()
    }

    /// Whether enough of the following messages are delivered for prefetching to pay.
    fn is_dense(&self, end: u64) -> bool {
        self.backlog.count() >= end.saturating_sub(self.backlog.next()) / 16
    }

    /// Which message is next.
    fn choose(&mut self, origin: &Origin<'_>, turn: &mut Turn<'_>) -> Poll<Result<u64, Halt>> {
        if self.window.is_shut() || !self.is_bound && self.pulls.count() == 0 {
            return Poll::Ready(Err(Halt::Blocked));
        }
        if let Some(again) = self.progress.line().next() {
            return Poll::Ready(Ok(again));
        }
        if self.is_saturated() {
            return Poll::Ready(Err(Halt::Blocked));
        }
        if turn.common.is_tight && self.progress.pending.len() >= PENDING_TIGHT_MAX {
            return Poll::Ready(Err(Halt::Until(turn.clock.now + SECOND)));
        }
        let first = self.backlog.first(&self.filter, origin.messages, origin.end, &mut turn.budget);
        if let Some(lanes) = &mut self.lanes {
            let unparked = ready!(first).map(|entry| entry.sequence);
            return lanes.choose(unparked, &self.progress, turn).map(|next| next.ok_or(Halt::Dry));
        }
        let Some(entry) = ready!(first) else { return Poll::Ready(Err(Halt::Dry)) };
        let is_paced =
            self.config.replay_policy == ReplayPolicy::Original && entry.sequence < self.definition.end;
        let due = self
            .times
            .replayed
            .filter(|_| is_paced)
            .map_or(0, |(sent, stamp)| sent + entry.time.saturating_sub(stamp));
        Poll::Ready(if due > turn.clock.now { Err(Halt::Until(due)) } else { Ok(entry.sequence) })
    }

    pub(super) fn pass(&mut self, sequence: u64) {
        if let Some(lanes) = &mut self.lanes {
            lanes.delivered(sequence);
        }
        if sequence >= self.backlog.next() {
            self.backlog.pop(sequence);
            self.progress.delivered.stream_seq = sequence;
        }
        self.has_moved = true;
    }

    pub(super) fn delivery_info<'a>(
        &'a self,
        stream: &'a str,
        message: Stored<'_>,
        deliveries: u64,
    ) -> DeliveryInfo<'a> {
        DeliveryInfo {
            stream,
            consumer: &self.config.name,
            deliveries,
            sequence: message.sequence,
            consumer_sequence: self.progress.delivered.consumer_seq + 1,
            unix_nanos: message.time,
            pending: self.backlog.count() - u64::from(message.sequence >= self.backlog.next()),
        }
    }

    fn hand_out(
        &mut self,
        message: Stored<'_>,
        reply: &mut Vec<u8>,
        (account, stream): (&str, &str),
        settled: &mut Vec<u64>,
        turn: &mut Turn<'_>,
    ) {
        let (sequence, now) = (message.sequence, turn.clock.now);
        let before =
            if sequence < self.backlog.next() { self.progress.pending.get(&sequence).copied() } else { None };
        let deliveries = before.map_or(1, |before| before.deliveries + 1);
        write_ack_subject(reply, self.delivery_info(stream, message, deliveries));
        let mut outgoing = Outgoing {
            shown: message.subject,
            reply,
            header_bytes: message.header_bytes,
            whole: message.whole,
        };
        let mut block = Vec::new();
        if self.config.headers_only {
            put_headers(
                &mut block,
                message.parts().0,
                format_args!("Nats-Msg-Size: {}", message.parts().1.len()),
            );
            (outgoing.header_bytes, outgoing.whole) = (block.len(), &block);
        }
        if !self.send(outgoing, (message, deliveries), (account, stream), turn) {
            return;
        }
        self.pass(sequence);
        self.progress.delivered.consumer_seq += 1;
        (self.times.delivered, self.times.active, self.times.sent) = (turn.clock.unix, Some(now), now);
        if before.is_none() {
            self.times.replayed = Some((now, message.time));
        }
        if self.config.ack_policy == AckPolicy::None {
            self.progress.floor = self.progress.delivered;
            return settled.push(sequence);
        }
        let consumer_seq = before.map_or(self.progress.delivered.consumer_seq, |before| before.consumer_seq);
        let next = Next::Timer(now + self.config.wait(deliveries).max(MILLISECOND));
        self.progress.set(
            sequence,
            Standing::Pending(Pending { consumer_seq, deliveries, death: None, not_before: 0, next }),
        );
    }

    /// To the first pull request, or to the deliver subject. Returns whether it was taken.
    fn send(
        &mut self,
        message: Outgoing<'_>,
        (stored, deliveries): (Stored<'_>, u64),
        (account, stream): (&str, &str),
        turn: &mut Turn<'_>,
    ) -> bool {
        let bytes = message.shown.len() + message.reply.len() + message.whole.len();
        let pull = self.pulls.pop();
        let content = Content::Delivery(self.delivery_info(stream, stored, deliveries));
        let Some(mut pull) = pull else {
            turn.send(self.address(account), message, content);
            if self.config.flow_control {
                let needs_acks = self.config.ack_policy == AckPolicy::FlowControl
                    && self.progress.pending.len() + 1 >= self.pending_max();
                self.control_flow(bytes, needs_acks, (account, stream), turn);
            }
            return true;
        };
        if pull.bytes_left.is_some_and(|left| left < bytes) {
            pull.end(&Status::new(409, "Message Size Exceeds MaxBytes"), account, turn);
            return false;
        }
        if self.config.priority_policy == PriorityPolicy::PinnedClient {
            self.send_pinned(&mut pull, message, (stored, deliveries), (account, stream), turn);
        } else {
            turn.send(pull.reply.within(account), message, content);
        }
        (pull.messages_left, pull.bytes_left) =
            (pull.messages_left - 1, pull.bytes_left.map(|left| left - bytes));
        (pull.heard, pull.has_got_some) = (turn.clock.now, true);
        match (pull.messages_left, pull.bytes_left) {
            (_, Some(0)) | (0, None) => {}
            (0, Some(_)) => pull.end(&Status::new(409, "Batch Completed"), account, turn),
            _ => self.pulls.push(pull),
        }
        true
    }

    #[inline(never)]
    fn send_pinned(
        &mut self,
        pull: &mut Pull,
        message: Outgoing<'_>,
        (stored, deliveries): (Stored<'_>, u64),
        (account, stream): (&str, &str),
        turn: &mut Turn<'_>,
    ) {
        let (id, mut whole) = (self.pin_to(pull, (account, stream), turn), Vec::new());
        let (block, payload) = message.whole.split_at(message.header_bytes);
        // A client that forwards a delivery to another stream also forwards its pin.
        put_headers(
            &mut whole,
            &without_headers(block, &["Nats-Pin-Id:"]),
            format_args!("Nats-Pin-Id: {id}"),
        );
        let header_bytes = whole.len();
        whole.extend_from_slice(payload);
        let content = Content::Delivery(self.delivery_info(stream, stored, deliveries));
        turn.send(pull.reply.within(account), Outgoing { header_bytes, whole: &whole, ..message }, content);
    }

    /// Counts sent bytes, and sends a flow control request if one is due.
    fn control_flow(
        &mut self,
        bytes: usize,
        is_urgent: bool,
        (account, stream): (&str, &str),
        turn: &mut Turn<'_>,
    ) {
        let subject = || format!("$JS.FC.{stream}.{}.{}", self.config.name, turn.random_name(4));
        if let Some(reply) = self.window.sent(bytes, is_urgent, subject).map(str::to_owned) {
            let whole = b"NATS/1.0 100 FlowControl Request\r\n\r\n";
            turn.send(
                self.address(account),
                Outgoing { shown: "", reply: reply.as_bytes(), header_bytes: whole.len(), whole },
                Content::status(100, "FlowControl Request"),
            );
        }
    }
}

pub(super) fn write_ack_subject(out: &mut Vec<u8>, info: DeliveryInfo<'_>) {
    out.clear();
    for part in ["$JS.ACK.", info.stream, ".", info.consumer] {
        out.extend_from_slice(part.as_bytes());
    }
    for number in [info.deliveries, info.sequence, info.consumer_sequence, info.unix_nanos, info.pending] {
        out.push(b'.');
        decimal::put(out, number);
    }
}

/// When to look again at a receiver that has had no room since then: the longer, the less often.
pub fn retry_time(since: u64, now: u64) -> u64 {
    now + ((now - since) / 4).clamp(MILLISECOND / 4, 100 * MILLISECOND)
}
