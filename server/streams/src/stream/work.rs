//! A stream's turn: what is committed is applied, then calls, reads and consumers get a share each, and what
//! they and the time have changed is ordered.

use super::log::Waiter;
use super::reads::describe;
use super::state::Stream;
use crate::api::subjects::is_request;
use crate::config::stream::Retention;
use crate::consumer::delivery::Halt;
use crate::content::Content;
use crate::error::Error;
use crate::host::{Address, Incident, Reply};
use crate::index::messages::Stored;
use crate::machine::command::{self, Command, Message, Outcome};
use crate::machine::state::Marker;
use crate::scheduler::earliest;
use crate::time::{MILLISECOND, SECOND};
use crate::turn::{Turn, put};
use std::task::Poll;

/// Of each part of a turn.
const SHARE_STEPS: i64 = 4096;
/// Acknowledgements that wait for a full disk; further ones count, and are not confirmed.
const UNCONFIRMED_MAX: usize = 256;
/// Streams that a message may have been republished by: they may form a circle.
const REPUBLISHED_MAX: usize = 4;
/// Progress that nobody waits for is logged within this time.
const PROGRESS_NANOS: u64 = 50 * MILLISECOND;
/// Messages expire at most so often, many at once.
const EXPIRY_NANOS: u64 = 10 * MILLISECOND;

impl Stream {
    /// Returns when it has more to do that no message, note or disk brings.
    pub fn work(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        turn.share(SHARE_STEPS, |turn| self.apply(turn));
        turn.share(SHARE_STEPS, |turn| self.do_calls(turn));
        let followers = turn.share(SHARE_STEPS, |turn| self.copies.serve(&mut self.machine, turn));
        if self.machine.is_deleted {
            turn.share(SHARE_STEPS, |turn| self.dismantle(turn));
            return Some(0);
        }
        let reads = turn.share(SHARE_STEPS, |turn| self.reads.serve(&mut self.machine, turn));
        turn.share(SHARE_STEPS, |turn| self.serve_consumers(turn));
        let own = turn.share(SHARE_STEPS, |turn| self.order_own(turn));
        let is_behind =
            self.log.is_applying() || self.has_call_to_do() || !self.is_on_disk() && !self.log.is_empty();
        earliest([is_behind.then_some(0), followers, reads, own, self.machine.consumers.agenda.due()])
    }

    fn apply(&mut self, turn: &mut Turn<'_>) {
        if !self.is_on_disk() && self.log.offered().is_some() {
            self.log.hand_over();
            self.log.commit();
        }
        let Some(batch) = self.log.committed() else { return };
        let (commands, mut waiters, mut applied) =
            (std::mem::take(&mut batch.commands), std::mem::take(&mut batch.waiters), batch.applied);
        while applied < commands.len() && !turn.budget.is_spent() {
            let ((time, command), rest) = command::read(&commands[applied..]);
            if self.machine.has_stepped_back(time) {
                turn.host.report(
                    Incident::Clock,
                    format_args!("stream {:?}: the system clock moved backwards", self.machine.config.name),
                );
            }
            let outcome = self.machine.apply(time, &command, &mut turn.budget);
            for Marker { subject, headers, at, before } in &self.machine.markers {
                let message = Message { subject, headers: headers.as_bytes(), payload: b"" };
                self.publish_again(message, *at, *before, turn);
            }
            let Poll::Ready(outcome) = outcome else { break };
            turn.budget.charge(2);
            applied = commands.len() - rest.len();
            if let (
                Command::Publish(message) | Command::Copy { message, .. },
                &Outcome::Stored(_, Some(before)),
            ) = (&command, &outcome)
            {
                let counters = &self.machine.counters;
                self.publish_again(*message, (counters.last, counters.last_time), before, turn);
            }
            self.tell(waiters.pop_front().expect("each command has one").1, outcome, turn);
        }
        if applied == commands.len() {
            self.machine.counters.index += 1;
            self.log.finish();
        } else if let Some(batch) = self.log.committed() {
            (batch.commands, batch.waiters, batch.applied) = (commands, waiters, applied);
        }
    }

    fn tell(&mut self, waiter: Waiter, outcome: Outcome, turn: &mut Turn<'_>) {
        match (waiter, outcome) {
            (Waiter::Publisher(reply), Outcome::Stored(sequence, _)) => {
                self.confirm(&reply, sequence, &Ok(None), turn);
            }
            (Waiter::Publisher(reply), Outcome::Duplicate(first)) => {
                self.confirm(&reply, 0, &Ok(Some(first)), turn);
            }
            (Waiter::Publisher(reply), Outcome::Refused(error)) => self.confirm(&reply, 0, &Err(error), turn),
            (Waiter::Copier(ticket), Outcome::Refused(error)) => {
                self.copies.failed(ticket, error, turn.clock.now);
            }
            (Waiter::Acknowledger(reply), Outcome::Done) => {
                turn.confirm_ack(reply.within(self.account()));
            }
            (Waiter::Caller, outcome) => self.conclude(outcome, turn),
            _ => {}
        }
    }

    fn publish_again(
        &self,
        message: Message<'_>,
        (sequence, time): (u64, u64),
        before: u64,
        turn: &mut Turn<'_>,
    ) {
        let Some(subject) = self.republish.as_ref().and_then(|transform| transform.apply(message.subject))
        else {
            return;
        };
        let hops =
            message.headers.split(|&byte| byte == b'\n').filter(|line| line.starts_with(b"Nats-Stream:"));
        if hops.count() >= REPUBLISHED_MAX || is_request(subject.as_bytes()) {
            return;
        }
        let config = &self.machine.config;
        let raised = self.machine.with_longer_life(message.headers);
        let headers = raised.as_ref().map_or(message.headers, |(headers, _)| headers);
        let stored =
            Stored { sequence, time, subject: message.subject, header_bytes: headers.len(), whole: headers };
        turn.compose(
            Address::new(self.account(), &subject),
            b"",
            Content::stored(stored, &config.name),
            |out| {
                describe(out, stored, &config.name);
                put(out, format_args!("Nats-Last-Sequence: {before}\r\n"));
                let mut payload = message.payload;
                if config.republish.as_ref().is_some_and(|own| own.headers_only) {
                    put(out, format_args!("Nats-Msg-Size: {}\r\n", std::mem::take(&mut payload).len()));
                }
                out.extend_from_slice(b"\r\n");
                out.extend_from_slice(payload);
                out.len() - payload.len()
            },
        );
    }

    /// Refuses what has not reached the disk: messages, or everything. What may have reached it is not
    /// answered either way.
    pub fn refuse(&mut self, everything: bool, error: &Error, turn: &mut Turn<'_>) {
        let abandoned = if self.is_read_only { self.log.abandon() } else { None };
        if abandoned
            .is_some_and(|batch| batch.waiters.iter().any(|(_, waiter)| matches!(waiter, Waiter::Caller)))
        {
            self.calls[0].1.reply = Reply::default();
            self.answer(Err(error.clone()), turn);
        }
        for waiter in self.log.withdraw(|waiter| everything || waiter.adds_message()) {
            self.tell(waiter, Outcome::Refused(error.clone()), turn);
        }
    }

    fn serve_consumers(&mut self, turn: &mut Turn<'_>) {
        let now = turn.clock.now;
        while !turn.budget.is_spent()
            && let Some(key) = self.machine.consumers.agenda.next(now)
        {
            if !self.machine.consumers.all.contains(key) {
                continue;
            }
            let halt = self.with_consumer(key, |consumer, origin| consumer.serve(origin, turn));
            turn.budget.charge(4);
            let consumer = &self.machine.consumers.all[key];
            let due = match halt {
                Poll::Pending => Some(now),
                _ if consumer.is_held || turn.common.is_leaving => None,
                _ if consumer.expires().is_some_and(|due| due <= now) => {
                    self.expire(key);
                    None
                }
                Poll::Ready(Halt::Until(due)) => earliest([Some(due), consumer.due(), consumer.expires()]),
                Poll::Ready(_) => earliest([consumer.due(), consumer.expires()]),
            };
            self.cold.extend((halt == Poll::Ready(Halt::Cold)).then_some(key));
            self.machine.consumers.agenda.wake_at(key, due, now);
        }
    }

    /// Proposes what no client has asked for.
    fn order_own(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        if self.is_read_only || self.machine.counters.index == 0 {
            self.settled.clear();
            self.acknowledgers.clear();
            return None;
        }
        let (now, unix) = (turn.clock.now, turn.clock.unix);
        if self.is_full && self.spares_log(now) {
            return Some(now + SECOND / 2);
        }
        self.release(turn);
        self.log_progress(turn);
        if turn.common.is_leaving {
            return None;
        }
        let (last, at) = self.expiring;
        // The wall clock may be set meanwhile.
        let expiry = self.machine.expiry().filter(|_| self.log.has_applied(last));
        let mut expiry =
            expiry.map(|time| (now + time.saturating_sub(unix).min(60 * SECOND)).max(at + EXPIRY_NANOS));
        if expiry.take_if(|due| *due <= now).is_some() {
            self.expiring = (self.log.propose(unix, &Command::Expire, Waiter::Nobody), now);
        }
        let sweeps = self.sweep.filter(|_| self.log.bytes < self.log.entry_bytes_max).map(|_| now);
        earliest([
            expiry,
            self.progress_due,
            sweeps,
            self.copies.ask(self.id, &self.machine, &self.log, turn),
        ])
    }

    /// On a full disk the log does not grow: it is used once a second, and at last not at all.
    fn spares_log(&mut self, now: u64) -> bool {
        if !self.is_cramped && now >= self.spent_at + SECOND {
            self.spent_at = now;
            return false;
        }
        let machine = &mut self.machine;
        self.settled.retain(|&sequence| {
            machine.config.retention != Retention::Limits && machine.messages.get(sequence).is_some()
        });
        self.settled.drain(..).for_each(|sequence| machine.counters.releasing.insert(sequence));
        self.acknowledgers.truncate(UNCONFIRMED_MAX);
        self.has_put_off = true;
        true
    }

    /// Orders the removal of what consumers are done with. It is in the log before their progress, so that no
    /// crash leaves an acknowledged message behind.
    fn release(&mut self, turn: &mut Turn<'_>) {
        let (machine, budget) = (&mut self.machine, &mut turn.budget);
        if std::mem::take(&mut self.has_put_off) {
            self.settled.extend(std::mem::take(&mut machine.counters.releasing).iter());
        }
        let (messages, consumers) = (&machine.messages, &machine.consumers);
        match machine.config.retention {
            Retention::Limits => self.settled.clear(),
            Retention::WorkQueue => self.settled.retain(|&sequence| messages.get(sequence).is_some()),
            Retention::Interest => self.settled.retain(|&sequence| {
                if budget.is_spent() {
                    self.sweep = earliest([self.sweep, Some(sequence)]);
                }
                !budget.is_spent()
                    && messages.get(sequence).is_some_and(|entry| !consumers.need(entry, messages, budget))
            }),
        }
        while let Some(from) = self.sweep
            && self.log.bytes < self.log.entry_bytes_max
            && budget.take(2).is_ready()
        {
            let entry = messages.at_least(from);
            self.sweep = entry.map(|entry| entry.sequence + 1);
            self.settled.extend(
                entry.filter(|&entry| !consumers.need(entry, messages, budget)).map(|entry| entry.sequence),
            );
        }
        for sequences in std::mem::take(&mut self.settled).chunks(1024) {
            sequences.iter().for_each(|&sequence| machine.counters.releasing.insert(sequence));
            self.log.propose(turn.clock.unix, &Command::Release(sequences.to_vec()), Waiter::Nobody);
        }
    }

    fn log_progress(&mut self, turn: &mut Turn<'_>) {
        let (now, unix, is_on_disk, consumers) =
            (turn.clock.now, turn.clock.unix, self.is_on_disk(), &mut self.machine.consumers);
        // A log without room is left to what frees some.
        let may_wait = !is_on_disk || consumers.moved.is_empty() || self.is_full;
        self.progress_due = if may_wait { None } else { self.progress_due.or(Some(now + PROGRESS_NANOS)) };
        if is_on_disk && (!self.acknowledgers.is_empty() || turn.common.is_leaving)
            || self.progress_due.is_some_and(|due| due <= now)
        {
            let before = self.log.bytes;
            while let Some(key) = consumers.moved.pop_first() {
                let consumer = &mut *consumers.all[key];
                self.log.propose(
                    unix,
                    &Command::Progress(&consumer.config.name, consumer.progress.update()),
                    Waiter::Nobody,
                );
            }
            turn.budget.charge((self.log.bytes - before) / 8);
            self.progress_due = None;
        }
        for reply in std::mem::take(&mut self.acknowledgers) {
            self.log.propose(unix, &Command::Release(Vec::new()), Waiter::Acknowledger(reply));
        }
    }

    fn dismantle(&mut self, turn: &mut Turn<'_>) {
        self.refuse(true, &crate::error::NO_STREAM, turn);
        self.reads.give_up(&self.machine, turn);
        while turn.budget.take(1).is_ready() {
            let name = self.machine.consumers.names.keys().next().cloned();
            if let Some(mut consumer) = name.and_then(|name| self.machine.consumers.remove(&name)) {
                self.dismissed(&mut consumer, turn);
            } else if !self.machine.messages.dismantle(&mut turn.budget) {
                self.is_gone = self.calls.is_empty() && self.log.is_empty() && self.reads.bytes == 0;
                return;
            }
        }
    }
}
