//! Delivers messages to pull requests and push subscribers, and sends heartbeats and flow control requests.
//!
//! [`Consumer::serve`] runs one turn of a consumer. Ack timeouts and redeliveries are in
//! [`super::redelivery`].

use super::flow_control::Window;
use super::progress::{Next, Pending, Standing};
use super::pull::{Pull, Supply};
use super::state::{Consumer, Replayed};
use crate::base::codes::texts;
use crate::base::headers::{put_headers, without_headers};
use crate::base::jumps::Jumps;
use crate::base::mqtt_protocol::JUMPED;
use crate::base::scheduler::earliest;
use crate::base::time::{MILLISECOND, SECOND};
use crate::config::consumer::{AckPolicy, PriorityPolicy, ReplayPolicy};
use crate::config::stream::StreamConfig;
use crate::config::traits::Traits;
use crate::context::content::{Content, DeliveryInfo, Status};
use crate::context::host::{Outgoing, Reach};
use crate::context::turn::Turn;
use crate::index::messages::{Messages, ReadError, Stored};
use ringbolt_protocol::decimal;
use std::task::{Poll, ready};

/// Caps `max_ack_pending`, because one acknowledgement may settle all pending messages in one turn.
const PENDING_MAX: usize = 1 << 16;
/// The cap on pending messages while the account's streams are at their memory limit.
const PENDING_LOW_MEMORY_MAX: usize = 16;
/// The interval at which a consumer checks whether its receivers are still subscribed.
const RECEIVER_CHECK_NANOS: u64 = SECOND;

/// The parts of a stream that its consumers use.
pub struct StreamView<'a> {
    pub account: &'a str,
    pub name: &'a str,
    pub config: &'a StreamConfig,
    pub traits: &'a Traits,
    pub jumps: Option<&'a Jumps>,
    pub messages: &'a mut Messages,
    /// The stream's next sequence.
    pub end: u64,
    /// A purge is in progress. The purge wakes all consumers when it ends.
    pub is_clearing: bool,
    /// Collects the sequences that the consumer has settled, so that the stream can release them.
    pub settled: &'a mut Vec<u64>,
}

/// A stream's account and name. Unlike [`StreamView`], this can be passed along with a borrowed message.
#[derive(Clone, Copy)]
pub(super) struct StreamName<'a> {
    pub account: &'a str,
    pub name: &'a str,
    /// The jumps of the clock, if deliveries name them in the header [`JUMPED`].
    shown_jumps: Option<&'a Jumps>,
}

impl<'a> StreamView<'a> {
    pub(super) fn stream_name(&self) -> StreamName<'a> {
        let shown_jumps = self.jumps.filter(|_| self.traits.has_sessions);
        StreamName { account: self.account, name: self.name, shown_jumps }
    }
}

/// Why delivery has stopped for now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopReason {
    /// There are no more messages for the waiting receivers.
    NoMessages,
    /// Delivery waits for an event, such as an acknowledgement or a pull request.
    Blocked,
    /// The next message must be read from disk first.
    AwaitingDisk,
    /// Delivery may continue at this monotonic time.
    Until(u64),
}

impl Consumer {
    /// Runs the consumer's timers and delivers messages, until it must stop or the budget is spent.
    pub fn serve(&mut self, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) -> Poll<StopReason> {
        let now = turn.clock.now;
        self.times.active.get_or_insert(now);
        if origin.is_clearing && !self.backlog.is_counted() {
            return Poll::Ready(StopReason::Blocked);
        }
        ready!(self.count(origin.messages, &mut turn.budget));
        if self.is_held || turn.common.is_shutting_down {
            return Poll::Ready(StopReason::Blocked);
        }
        let needs_check = self.config.is_push()
            || self.pulls.due.is_some_and(|due| due <= now)
            || now / RECEIVER_CHECK_NANOS > self.times.looked / RECEIVER_CHECK_NANOS;
        if needs_check {
            self.look(origin, turn);
            // Deliver at least one message, even if the check has spent the budget.
            return turn.share(i64::MAX, |turn| self.deliver_all(origin, turn));
        }
        self.deliver_all(origin, turn)
    }

    fn deliver_all(&mut self, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) -> Poll<StopReason> {
        if !self.removed.is_empty() {
            ready!(self.advise_removals(origin, turn));
        }
        if self.lanes.is_some()
            && let Some(halt) = ready!(self.serve_lanes(origin, turn))
        {
            return Poll::Ready(halt);
        }
        ready!(self.handle_ack_timeouts(origin, turn));
        self.expire_pin(origin, turn);
        if self.config.pause_until.is_some()
            && let Some(due) = self.update_pause(origin, turn)
        {
            return Poll::Ready(StopReason::Until(due));
        }
        let mut reply = Vec::new();
        let halt = loop {
            if let Some(halt) = ready!(self.deliver_one(&mut reply, origin, turn)) {
                break halt;
            }
            ready!(turn.budget.take(2));
        };
        if halt == StopReason::NoMessages && self.pulls.no_wait_count > 0 {
            self.pulls.sweep(Supply::Empty, &self.heartbeat_headers(), origin.account, turn);
        }
        Poll::Ready(halt)
    }

    /// Ends a pause that has run out. While the consumer is paused, returns when to check again.
    #[cold]
    pub(super) fn update_pause(&mut self, origin: &StreamView<'_>, turn: &mut Turn<'_>) -> Option<u64> {
        let now = turn.clock.now;
        let remaining = self.pause_remaining(turn.clock.unix);
        let was_paused = self.is_paused;
        self.is_paused = remaining > 0;
        if was_paused && !self.is_paused {
            self.advise_pause(origin, turn);
        }
        if self.is_paused && self.pulls.no_wait_count > 0 {
            self.pulls.sweep(Supply::Empty, &self.heartbeat_headers(), origin.account, turn);
        }
        // Check at least once a minute, because the wall clock may be changed.
        self.is_paused.then_some(now + remaining.min(60 * SECOND))
    }

    /// The monotonic time of the consumer's next timer.
    pub fn due(&self) -> Option<u64> {
        let sends_heartbeats = self.is_bound && self.config.idle_heartbeat > 0;
        let checks_receivers = self.config.is_push() || self.pulls.count() > 0;
        earliest([
            self.progress.timer().map(|(due, _)| due),
            self.pulls.due,
            self.pin_due().or_else(|| self.lanes.as_ref()?.due),
            sends_heartbeats.then(|| self.times.sent + self.config.idle_heartbeat as u64),
            // All consumers check at the same time, so that an idle shard wakes only once.
            checks_receivers.then(|| (self.times.looked / RECEIVER_CHECK_NANOS + 1) * RECEIVER_CHECK_NANOS),
        ])
    }

    /// The monotonic time at which the consumer is deleted for inactivity. `None` while it is in use, or if
    /// it has no `inactive_threshold`.
    pub fn expires(&self) -> Option<u64> {
        let is_idle = self.config.inactive_threshold > 0
            && !self.is_bound
            && self.pulls.count() == 0
            && self.progress.dead_letters == 0;
        Some(self.times.active.filter(|_| is_idle)? + self.config.inactive_threshold as u64)
    }

    /// The header lines of a heartbeat.
    pub(super) fn heartbeat_headers(&self) -> String {
        let consumer = self.progress.delivered.consumer_seq;
        let stream = self.backlog.next() - 1;
        let stalled = match &self.window.request {
            Some(request) => format!("Nats-Consumer-Stalled: {}\r\n", request.reply_subject),
            None => String::new(),
        };
        format!("Nats-Last-Consumer: {consumer}\r\nNats-Last-Stream: {stream}\r\n{stalled}")
    }

    /// Whether the deliver subject has a subscriber. A subscriber of `>` does not count: it only observes,
    /// and must not use up the messages of a disconnected client.
    fn has_receiver(&self, account: &str, turn: &mut Turn<'_>) -> bool {
        match turn.reach(self.address(account)) {
            Reach::Nobody => false,
            // The creator's subscription may not have arrived from another node yet.
            Reach::Full if self.relay.is_some() => true,
            _ => {
                !self.config.deliver_group.is_empty()
                    || turn.host.has_named_receiver(account, &self.config.deliver_subject)
            }
        }
    }

    /// Checks which receivers are still subscribed, ends expired pull requests and sends the heartbeats that
    /// are due.
    pub fn look(&mut self, origin: &StreamView<'_>, turn: &mut Turn<'_>) {
        let now = turn.clock.now;
        let account = origin.account;
        self.times.looked = now;
        if self.is_bound || self.pulls.count() > 0 {
            self.times.active = Some(now);
        }
        if !self.config.is_push() {
            let supply = if self.is_saturated() { Supply::Blocked } else { Supply::Available };
            self.pulls.sweep(supply, &self.heartbeat_headers(), account, turn);
            return;
        }
        self.relay.take_if(|relay| relay.has_ended(account, turn));
        let was_bound = self.is_bound;
        self.is_bound = self.has_receiver(account, turn);
        if !(was_bound && self.is_bound) {
            self.window = Window::default();
            self.times.sent = now;
        } else if (1..=now - self.times.sent).contains(&(self.config.idle_heartbeat as u64)) {
            self.times.sent = now;
            turn.status_with(
                self.address(account),
                &Status::HEARTBEAT,
                format_args!("{}", self.heartbeat_headers()),
            );
            if self.config.ack_policy == AckPolicy::FlowControl && !self.progress.pending.is_empty() {
                self.update_flow_control(0, true, origin.stream_name(), turn);
            }
        }
    }

    /// Delivers or skips one message. Returns `None` if delivery can continue. `reply` is a reused buffer for
    /// the ack subject.
    fn deliver_one(
        &mut self,
        reply: &mut Vec<u8>,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> Poll<Option<StopReason>> {
        let sequence = match ready!(self.choose(origin, turn)) {
            Ok(sequence) => sequence,
            Err(halt) => return Poll::Ready(Some(halt)),
        };
        if sequence < self.backlog.next() && self.has_reached_max_deliver(sequence) {
            self.redeliver_or_give_up(sequence, origin, turn);
            return Poll::Ready(None);
        }
        let now = turn.clock.now;
        let is_new = sequence >= self.backlog.next();
        match self.find_receiver(is_new, origin.account, turn) {
            Reach::Nobody => return Poll::Ready(Some(StopReason::NoMessages)),
            Reach::Full => return Poll::Ready(Some(StopReason::Until(retry_time(self.times.sent, now)))),
            Reach::Ready => {}
        }
        let stream = origin.stream_name();
        match origin.messages.read(sequence, is_new && self.is_dense(origin.end)) {
            Ok(message) => {
                if self.config.rate_limit_bps > 0
                    && let Err(due) = self.charge_rate_limit(message, reply, origin.config, turn)
                {
                    return Poll::Ready(Some(StopReason::Until(due)));
                }
                self.deliver(message, reply, stream, origin.settled, turn);
                if is_new && self.backlog.count() > 0 && self.may_deliver_run(sequence, origin.end, turn) {
                    self.deliver_run(sequence, reply, origin, turn);
                }
            }
            Err(ReadError::Cold | ReadError::Failing) => return Poll::Ready(Some(StopReason::AwaitingDisk)),
            // A lost message is reported as lost and stays in the stream, but does not block the consumer.
            Err(ReadError::Lost) => {
                self.advance_past(sequence);
                self.progress.set(sequence, Standing::Exhausted);
            }
            // The message was removed after the consumer's filter had changed.
            Err(ReadError::Absent) => self.progress.set(sequence, Standing::Settled),
        }
        Poll::Ready(None)
    }

    /// Whether a receiver can take the next message. A pull request that can is moved to the front.
    #[inline]
    fn find_receiver(&mut self, is_new: bool, account: &str, turn: &mut Turn<'_>) -> Reach {
        if self.config.is_push() {
            turn.reach(self.address(account))
        } else if self.config.priority_policy.is_none() {
            self.pulls.find_ready(account, turn)
        } else {
            self.find_preferred(is_new, account, turn)
        }
    }

    /// Whether [`Consumer::choose`] would return the matching messages after `delivered` in order and without
    /// a delay, and most messages match.
    fn may_deliver_run(&self, delivered: u64, end: u64, turn: &Turn<'_>) -> bool {
        let Consumer { config, backlog, .. } = self;
        backlog.next() == delivered + 1
            && backlog.all_from() == backlog.next()
            && (self.filter.is_all() || backlog.count() >= (end - delivered) / 4)
            && self.lanes.is_none()
            && self.progress.redeliveries().len() == 0
            && config.rate_limit_bps == 0
            && config.replay_policy != ReplayPolicy::Original
            && !turn.common.is_out_of_memory
    }

    /// Delivers the messages that follow `delivered` in its block, without searching the index for each.
    #[inline(never)]
    fn deliver_run(
        &mut self,
        delivered: u64,
        reply: &mut Vec<u8>,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        let stream = origin.stream_name();
        let Some(following) = origin.messages.cached_after(delivered) else { return };
        for message in following {
            if turn.budget.take(self.filter.steps(message.subject)).is_pending() {
                return;
            }
            if !self.filter.matches(message.subject) {
                continue;
            }
            let is_blocked = self.window.is_closed() || self.is_saturated();
            if is_blocked || self.find_receiver(true, stream.account, turn) != Reach::Ready {
                return;
            }
            self.deliver(message, reply, stream, origin.settled, turn);
            // The message has exceeded a request's `max_bytes`.
            if self.backlog.next() <= message.sequence {
                return;
            }
        }
    }

    /// Charges a delivery to the rate limit, or returns the monotonic time at which it may be sent.
    #[cold]
    pub(super) fn charge_rate_limit(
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

    /// The limit on pending messages. Dead letters do not count against `max_ack_pending`.
    fn pending_max(&self) -> usize {
        (self.config.max_ack_pending as usize).saturating_add(self.progress.dead_letters).min(PENDING_MAX)
    }

    /// Whether the next new message must wait for an acknowledgement.
    fn is_saturated(&self) -> bool {
        !self.progress.pending.is_empty() && self.progress.pending.len() >= self.pending_max()
    }

    /// How many more messages may become pending. `exempt` pending messages do not count.
    pub(super) fn room(&self, exempt: usize) -> usize {
        (self.pending_max() + exempt).min(PENDING_MAX).saturating_sub(self.progress.pending.len())
    }

    /// Why no further message may become pending now. `exempt` pending messages do not count.
    pub(super) fn check_room(&self, exempt: usize, turn: &Turn<'_>) -> Option<StopReason> {
        let pending = self.progress.pending.len();
        if pending > 0 && self.room(exempt) == 0 {
            return Some(StopReason::Blocked);
        }
        let lacks_memory = turn.common.is_out_of_memory && pending >= PENDING_LOW_MEMORY_MAX;
        lacks_memory.then_some(StopReason::Until(turn.clock.now + SECOND))
    }

    /// Whether the consumer delivers enough of the following messages for prefetching to be worthwhile.
    fn is_dense(&self, end: u64) -> bool {
        self.backlog.count() >= end.saturating_sub(self.backlog.next()) / 16
    }

    /// Returns the sequence to deliver next. Redeliveries come before new messages.
    fn choose(&mut self, origin: &StreamView<'_>, turn: &mut Turn<'_>) -> Poll<Result<u64, StopReason>> {
        if self.window.is_closed() || (!self.is_bound && self.pulls.count() == 0) {
            return Poll::Ready(Err(StopReason::Blocked));
        }
        if let Some(sequence) = self.progress.redeliveries().next() {
            return Poll::Ready(Ok(sequence));
        }
        if self.is_saturated() {
            return Poll::Ready(Err(StopReason::Blocked));
        }
        if turn.common.is_out_of_memory && self.progress.pending.len() >= PENDING_LOW_MEMORY_MAX {
            return Poll::Ready(Err(StopReason::Until(turn.clock.now + SECOND)));
        }
        let first = self.backlog.first(&self.filter, origin.messages, origin.end, &mut turn.budget);
        if let Some(lanes) = &mut self.lanes {
            let unparked = ready!(first).map(|entry| entry.sequence);
            return lanes
                .choose(unparked, &self.progress, turn)
                .map(|next| next.ok_or(StopReason::NoMessages));
        }
        let Some(entry) = ready!(first) else { return Poll::Ready(Err(StopReason::NoMessages)) };
        let keeps_original_timing =
            self.config.replay_policy == ReplayPolicy::Original && entry.sequence < self.definition.end;
        let due = match self.times.replayed {
            Some(last) if keeps_original_timing => {
                last.delivered_at + entry.time.saturating_sub(last.timestamp)
            }
            _ => 0,
        };
        Poll::Ready(if due > turn.clock.now { Err(StopReason::Until(due)) } else { Ok(entry.sequence) })
    }

    /// Takes a message out of the lanes and the backlog.
    pub(super) fn advance_past(&mut self, sequence: u64) {
        if let Some(lanes) = &mut self.lanes {
            lanes.delivered(sequence);
        }
        if sequence >= self.backlog.next() {
            self.backlog.pop(sequence);
            self.progress.delivered.stream_seq = sequence;
        }
        self.has_progress_changed = true;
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

    /// Sends a message and records the delivery.
    fn deliver(
        &mut self,
        message: Stored<'_>,
        reply: &mut Vec<u8>,
        stream: StreamName<'_>,
        settled: &mut Vec<u64>,
        turn: &mut Turn<'_>,
    ) {
        let sequence = message.sequence;
        let now = turn.clock.now;
        let before =
            if sequence < self.backlog.next() { self.progress.pending.get(&sequence).copied() } else { None };
        let deliveries = before.map_or(1, |before| before.deliveries + 1);
        write_ack_subject(reply, self.delivery_info(stream.name, message, deliveries));
        let mut outgoing = Outgoing {
            shown: message.subject,
            reply,
            header_bytes: message.header_bytes,
            whole: message.whole,
        };
        let mut block = Vec::new();
        if self.config.headers_only {
            let (headers, payload) = message.parts();
            put_headers(&mut block, headers, format_args!("Nats-Msg-Size: {}", payload.len()));
            outgoing.header_bytes = block.len();
            outgoing.whole = &block;
        } else if let Some(jumped @ 1..) = stream.shown_jumps.map(|jumps| jumps.since(sequence)) {
            let (headers, payload) = message.parts();
            put_headers(&mut block, headers, format_args!("{JUMPED}: {jumped}"));
            outgoing.header_bytes = block.len();
            block.extend_from_slice(payload);
            outgoing.whole = &block;
        }
        if !self.send(outgoing, message, (deliveries, 0), stream, turn) {
            return;
        }
        self.advance_past(sequence);
        self.progress.delivered.consumer_seq += 1;
        self.times.delivered = turn.clock.unix;
        self.times.active = Some(now);
        self.times.sent = now;
        if before.is_none() {
            self.times.replayed = Some(Replayed { delivered_at: now, timestamp: message.time });
        } else {
            self.redeliveries += 1;
        }
        if self.config.ack_policy == AckPolicy::None {
            self.progress.floor = self.progress.delivered;
            settled.push(sequence);
            return;
        }
        let consumer_seq = before.map_or(self.progress.delivered.consumer_seq, |before| before.consumer_seq);
        let next = Next::Timer(now + self.config.wait(deliveries).max(MILLISECOND));
        self.progress.set(
            sequence,
            Standing::Pending(Pending { consumer_seq, deliveries, death: None, not_before: 0, next }),
        );
    }

    /// Sends a message to the first pull request, or to the deliver subject. Returns false if the message
    /// exceeds the request's `max_bytes`, which ends that request. `parked` messages also wait.
    #[inline(always)]
    pub(super) fn send(
        &mut self,
        message: Outgoing<'_>,
        stored: Stored<'_>,
        (deliveries, parked): (u64, u64),
        stream: StreamName<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let account = stream.account;
        let bytes = message.shown.len() + message.reply.len() + message.whole.len();
        let pull = self.pulls.pop();
        let info = self.delivery_info(stream.name, stored, deliveries);
        let content = Content::Delivery(DeliveryInfo { pending: info.pending + parked, ..info });
        let Some(mut pull) = pull else {
            turn.send(self.address(account), message, content);
            if self.config.flow_control {
                let needs_acks = self.config.ack_policy == AckPolicy::FlowControl
                    && self.progress.pending.len() + 1 >= self.pending_max();
                self.update_flow_control(bytes, needs_acks, stream, turn);
            }
            return true;
        };
        if pull.bytes_left.is_some_and(|left| left < bytes) {
            pull.end(&Status::new(409, texts::PULL_TOO_SMALL), account, turn);
            return false;
        }
        if self.config.priority_policy == PriorityPolicy::PinnedClient {
            self.send_pinned(&mut pull, message, stored, deliveries, stream, turn);
        } else {
            turn.send(pull.reply.within(account), message, content);
        }
        pull.messages_left -= 1;
        pull.bytes_left = pull.bytes_left.map(|left| left - bytes);
        pull.last_sent = turn.clock.now;
        pull.has_received = true;
        match (pull.messages_left, pull.bytes_left) {
            (_, Some(0)) | (0, None) => {}
            (0, Some(_)) => pull.end(&Status::new(409, "Batch Completed"), account, turn),
            _ => self.pulls.push(pull),
        }
        true
    }

    /// Pins the pull request if no client is pinned, and sends the message with a `Nats-Pin-Id` header.
    #[inline(never)]
    fn send_pinned(
        &mut self,
        pull: &mut Pull,
        message: Outgoing<'_>,
        stored: Stored<'_>,
        deliveries: u64,
        stream: StreamName<'_>,
        turn: &mut Turn<'_>,
    ) {
        let id = self.pin_to(pull, stream, turn);
        let mut whole = Vec::new();
        let (block, payload) = message.whole.split_at(message.header_bytes);
        // A client that forwards a delivery to another stream also forwards its pin id. Replace that id.
        put_headers(
            &mut whole,
            &without_headers(block, &["Nats-Pin-Id:"]),
            format_args!("Nats-Pin-Id: {id}"),
        );
        let header_bytes = whole.len();
        whole.extend_from_slice(payload);
        let content = Content::Delivery(self.delivery_info(stream.name, stored, deliveries));
        turn.send(
            pull.reply.within(stream.account),
            Outgoing { header_bytes, whole: &whole, ..message },
            content,
        );
    }

    /// Counts sent bytes, and sends a flow control request if one is due.
    fn update_flow_control(
        &mut self,
        bytes: usize,
        is_urgent: bool,
        stream: StreamName<'_>,
        turn: &mut Turn<'_>,
    ) {
        let subject = || format!("$JS.FC.{}.{}.{}", stream.name, self.config.name, turn.random_name(4));
        if let Some(reply) = self.window.on_sent(bytes, is_urgent, subject).map(str::to_owned) {
            let whole = b"NATS/1.0 100 FlowControl Request\r\n\r\n";
            turn.send(
                self.address(stream.account),
                Outgoing { shown: "", reply: reply.as_bytes(), header_bytes: whole.len(), whole },
                Content::status(100, "FlowControl Request"),
            );
        }
    }
}

/// Replaces the contents of `out` with the reply subject on which a delivery is acknowledged.
pub(super) fn write_ack_subject(out: &mut Vec<u8>, info: DeliveryInfo<'_>) {
    out.clear();
    out.extend_from_slice(b"$JS.ACK.");
    out.extend_from_slice(info.stream.as_bytes());
    out.push(b'.');
    out.extend_from_slice(info.consumer.as_bytes());
    for number in [info.deliveries, info.sequence, info.consumer_sequence, info.unix_nanos, info.pending] {
        out.push(b'.');
        decimal::put(out, number);
    }
}

/// When to retry a receiver whose buffer has been full since `since`. The delay grows with the time waited.
pub fn retry_time(since: u64, now: u64) -> u64 {
    now + ((now - since) / 4).clamp(MILLISECOND / 4, 100 * MILLISECOND)
}
