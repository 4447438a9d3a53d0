//! A consumer's turn: timeouts, deliveries, redeliveries and heartbeats.

use super::dead_letters::{self, GROUPS};
use super::progress::{Death, Next, Pending, Standing};
use super::push::Window;
use super::state::Consumer;
use crate::config::consumer::{AckPolicy, ReplayPolicy};
use crate::content::{Content, DeliveryInfo, Status};
use crate::host::{Address, Outgoing, Reach};
use crate::index::messages::{Messages, Stored, Unread};
use crate::json::without_empty;
use crate::scheduler::earliest;
use crate::time::{MILLISECOND, SECOND};
use crate::turn::{Turn, put_headers};
use ringbolt_protocol::decimal;
use serde_json::{Value, json};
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
    pub messages: &'a mut Messages,
    /// The sequence after the last.
    pub end: u64,
    /// A purge is under way. It wakes all consumers when it ends.
    pub is_clearing: bool,
    /// What the consumer is done with.
    pub settled: &'a mut Vec<u64>,
}

/// Why no more is delivered for now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Halt {
    /// There are no more messages.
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
            self.look(origin.account, turn);
            // However long that took, something is delivered.
            return turn.share(i64::MAX, |turn| self.deliver_all(origin, turn));
        }
        self.deliver_all(origin, turn)
    }

    fn deliver_all(&mut self, origin: &mut Origin<'_>, turn: &mut Turn<'_>) -> Poll<Halt> {
        ready!(self.end_waits(origin, turn));
        let mut reply = Vec::new();
        let halt = loop {
            if let Some(halt) = ready!(self.deliver_one(&mut reply, origin, turn)) {
                break halt;
            }
            ready!(turn.budget.take(2));
        };
        if halt == Halt::Dry && self.pulls.impatient > 0 {
            self.pulls.sweep(true, &self.heartbeat(), origin.account, turn);
        }
        Poll::Ready(halt)
    }

    /// When it has something to do though nothing happens.
    pub fn due(&self) -> Option<u64> {
        let beats = self.is_bound && self.config.idle_heartbeat > 0;
        let looks = self.config.is_push() || self.pulls.count() > 0;
        earliest([
            self.progress.timer().map(|(due, _)| due),
            self.pulls.due,
            beats.then(|| self.times.sent + self.config.idle_heartbeat as u64),
            // All at the same time, so that an idle shard wakes once.
            looks.then(|| (self.times.looked / LOOK_NANOS + 1) * LOOK_NANOS),
        ])
    }

    /// When it is deleted for not being used.
    pub fn expires(&self) -> Option<u64> {
        let is_idle = self.config.inactive_threshold > 0 && !self.is_bound && self.pulls.count() == 0;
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

    /// Finds out who still listens, and sends the heartbeats that are due.
    pub fn look(&mut self, account: &str, turn: &mut Turn<'_>) {
        let now = turn.clock.now;
        self.times.looked = now;
        if self.is_bound || self.pulls.count() > 0 {
            self.times.active = Some(now);
        }
        if !self.config.is_push() {
            return self.pulls.sweep(false, &self.heartbeat(), account, turn);
        }
        let was_bound = self.is_bound;
        self.is_bound = turn.reach(self.address(account)) != Reach::Nobody;
        // The client may return on another node.
        self.relay.take_if(|_| was_bound && !self.is_bound);
        if !(was_bound && self.is_bound) {
            (self.window, self.times.sent) = (Window::default(), now);
        } else if (1..=now - self.times.sent).contains(&(self.config.idle_heartbeat as u64)) {
            self.times.sent = now;
            turn.status_with(self.address(account), &Status::HEARTBEAT, format_args!("{}", self.heartbeat()));
        }
    }

    fn end_waits(&mut self, origin: &mut Origin<'_>, turn: &mut Turn<'_>) -> Poll<()> {
        let now = turn.clock.now;
        while let Some((_, sequence)) = self.progress.timer().filter(|&(due, _)| due <= now) {
            ready!(turn.budget.take(8));
            let pending = self.progress.pending[&sequence];
            let mut wait = self.config.wait(pending.deliveries);
            if let Some(death) = pending.death {
                let mut reply = Vec::new();
                wait = match origin.messages.read(sequence, false) {
                    Ok(message) => {
                        write_ack_subject(
                            &mut reply,
                            self.delivery_info(origin.name, message, pending.deliveries),
                        );
                        let subject = format!("$DLQ.{}.{}", death.name(), message.subject);
                        let write = |out: &mut Vec<u8>| {
                            dead_letters::write(message, origin.name, (pending, death), out)
                        };
                        turn.compose(
                            Address::new(origin.account, &subject),
                            &reply,
                            Content::DeadLetter,
                            write,
                        );
                        // The more are stuck, the less often each is tried.
                        5 * SECOND + self.progress.condemned as u64 * 10 * MILLISECOND
                    }
                    Err(unread) => {
                        if unread == Unread::Cold {
                            MILLISECOND
                        } else {
                            60 * SECOND
                        }
                    }
                };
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
        if !self.condemn(sequence, Death::Exhausted) {
            self.progress.set(sequence, Standing::Exhausted);
        }
        self.has_moved = true;
        self.advise(
            ("MAX_DELIVERIES", "max_deliver"),
            json!({ "stream_seq": sequence, "deliveries": deliveries }),
            origin,
            turn,
        );
    }

    pub fn is_of_group(&self) -> bool {
        self.config.deliver_subject.starts_with(GROUPS)
    }

    /// Returns whether the message becomes a dead letter.
    pub fn condemn(&mut self, sequence: u64, death: Death) -> bool {
        let Some(&pending) = self.progress.pending.get(&sequence).filter(|_| self.is_of_group()) else {
            return false;
        };
        self.progress
            .set(sequence, Standing::Pending(Pending { death: Some(death), next: Next::Unknown, ..pending }));
        self.has_moved = true;
        true
    }

    pub fn advise(
        &self,
        (event, kind): (&str, &str),
        mut fields: Value,
        origin: &Origin<'_>,
        turn: &mut Turn<'_>,
    ) {
        let (stream, name) = (origin.name, &self.config.name);
        turn.budget.charge(16);
        turn.advise(origin.account, format_args!("CONSUMER.{event}.{stream}.{name}"), kind, || {
            (fields["stream"], fields["consumer"]) = (json!(stream), json!(name));
            without_empty(fields, "")
        });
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
            && self.progress.pending[&sequence].deliveries >= self.config.max_deliver as u64
        {
            self.retry(sequence, origin, turn);
            return Poll::Ready(None);
        }
        let reach = if self.config.is_push() {
            turn.reach(self.address(origin.account))
        } else {
            self.pulls.find_taker(origin.account, turn)
        };
        let (now, is_new) = (turn.clock.now, sequence >= self.backlog.next());
        match reach {
            Reach::Nobody => return Poll::Ready(Some(Halt::Blocked)),
            Reach::Full => return Poll::Ready(Some(Halt::Until(retry_time(self.times.sent, now)))),
            Reach::Ready => {}
        }
        match origin.messages.read(sequence, is_new && self.is_dense(origin.end)) {
            Ok(message) => self.hand_out(message, reply, (origin.account, origin.name), origin.settled, turn),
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
        let pending = self.progress.pending.len();
        if pending > 0
            && pending
                >= (self.config.max_ack_pending as usize)
                    .saturating_add(self.progress.condemned)
                    .min(PENDING_MAX)
        {
            return Poll::Ready(Err(Halt::Blocked));
        }
        if turn.common.is_tight && pending >= PENDING_TIGHT_MAX {
            return Poll::Ready(Err(Halt::Until(turn.clock.now + SECOND)));
        }
        let first = self.backlog.first(&self.filter, origin.messages, origin.end, &mut turn.budget);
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

    fn pass(&mut self, sequence: u64) {
        if sequence >= self.backlog.next() {
            self.backlog.pop(sequence);
            self.progress.delivered.stream_seq = sequence;
        }
        self.has_moved = true;
    }

    fn delivery_info<'a>(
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
            let subject = || format!("$JS.FC.{stream}.{}.{}", self.config.name, turn.random_name(4));
            if self.config.flow_control
                && let Some(reply) = self.window.sent(bytes, subject).map(str::to_owned)
            {
                let whole = b"NATS/1.0 100 FlowControl Request\r\n\r\n";
                turn.send(
                    self.address(account),
                    Outgoing { shown: "", reply: reply.as_bytes(), header_bytes: whole.len(), whole },
                    Content::status(100, "FlowControl Request"),
                );
            }
            return true;
        };
        if pull.bytes_left.is_some_and(|left| left < bytes) {
            pull.end(&Status::new(409, "Message Size Exceeds MaxBytes"), account, turn);
            return false;
        }
        turn.send(pull.reply.within(account), message, content);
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
}

fn write_ack_subject(out: &mut Vec<u8>, info: DeliveryInfo<'_>) {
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
