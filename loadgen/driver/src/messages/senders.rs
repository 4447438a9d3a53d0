//! The publishers, requesters or churners of one driver.

use super::scene::Scene;
use crate::client::Session;
use crate::dialect::raw::Hello;
use crate::dialect::{Dialect, Outgoing};
use crate::payload::{Random, Stamp};
use crate::production;
use crate::workload::Kind;
use ringbolt_protocol::command::{Flags, SubjectRef};
use ringbolt_protocol::native::batch::BatchWriter;
use std::sync::atomic::Ordering;

/// Subscription number of a requester's inbox, outside those of subjects.
pub const INBOX: u32 = 1 << 24;
/// Bytes gathered for a connection before a closed loop sends them off.
const GATHER_BYTES: usize = 128 << 10;
/// Barriers that share a window, so that a publisher need not stop for one.
const SINK_BARRIERS: u64 = 8;
/// Messages of an open loop before time is read again, and before the turn ends.
const MESSAGES_A_LOOK: u32 = 32;
const MESSAGES_A_TURN: u32 = 64 * MESSAGES_A_LOOK;

/// Decides which connection sends the next message, and writes that with its stamp.
///
/// A requester is a publisher of one subject that names an inbox. A churner connects when its message is due,
/// sends it to itself, and leaves.
pub struct Senders<'s> {
    scene: &'s Scene<'s>,
    all: Vec<Sender>,
    turn: usize,
    /// Messages that this driver may still send.
    pub budget: u64,
    /// The churners that have yet to connect and send.
    pub connecting: u64,
    /// The run's epoch in Unix nanoseconds.
    pub epoch_nanos: u64,
    random: Random,
}

#[derive(Default)]
struct Sender {
    connection: usize,
    number: u16,
    /// Each with its next sequence.
    subjects: Vec<(u32, u32)>,
    /// The subject of the next message, as an index into its own.
    turn: usize,
    /// Its single messages so far, wrapping.
    published: u32,
    /// Deliveries that its messages should cause, for the window of a closed loop.
    expected: u64,
    /// Its deliveries when a drill last looked.
    delivered_before: u64,
    /// Of a churner that is connecting: when its message was due.
    due: Option<u64>,
}

impl<'s> Senders<'s> {
    pub fn new(scene: &'s Scene<'s>) -> Senders<'s> {
        let random = Random::default();
        Senders { scene, all: Vec::new(), turn: 0, budget: 0, connecting: 0, epoch_nanos: 0, random }
    }

    /// Makes the selected connection a sender, and returns its place and its first subject.
    pub fn add(&mut self, number: u32, session: &mut Session) -> (usize, u32) {
        let (scene, workload, mut greeting) = (self.scene, self.scene.workload, Vec::new());
        let subjects = workload.subjects_of_sender(number);
        let (dialect, first) = (workload.dialect, subjects[0]);
        let (takes, subscription) = match workload.kind {
            Kind::Request => (INBOX + first + 1, Some((INBOX, &scene.inboxes[number as usize]))),
            Kind::Churn => (first + 1, Some((first + 1, &scene.subjects[first as usize]))),
            _ => (0, None),
        };
        if dialect == Dialect::Raw {
            Hello { takes, gives: first + 1 }.put(&mut greeting);
        }
        for (introduced, &subject) in (1..).zip(&subjects).filter(|_| workload.kind != Kind::Churn) {
            dialect.introduce(introduced, &scene.subjects[subject as usize], &mut greeting);
        }
        session.greet(&greeting);
        subscription.into_iter().for_each(|(number, subject)| session.subscribe(number, subject, None));
        let (connection, subjects) = (session.selected(), subjects.into_iter().map(|one| (one, 0)).collect());
        self.all.push(Sender { connection, number: number as u16, subjects, ..Sender::default() });
        (self.all.len() - 1, first)
    }

    /// Sends what the schedule has made due.
    #[inline]
    pub fn send_due(&mut self, session: &mut Session) {
        for sent in 1..=MESSAGES_A_TURN {
            let Some(due) = session.meter.peek_due(session.now) else { return };
            let Some(place) = self.next_free(session) else { return };
            session.meter.pass_due();
            self.start(place, due - session.meter.origin, session);
            if sent % MESSAGES_A_LOOK == 0 {
                session.read_clock();
            }
        }
    }

    /// Fills the window of each sender. What comes meanwhile opens it in the next turn.
    #[inline]
    pub fn fill_windows(&mut self, window: u64, session: &mut Session) {
        let (Scene { workload, receivers, delivered_of, .. }, now) = (self.scene, session.run_time());
        for _ in 0..self.all.len() {
            let Some(place) = self.next_free(session) else { return };
            if workload.kind == Kind::Churn {
                self.start(place, now, session);
                continue;
            }
            let sender = &self.all[place];
            let delivered = delivered_of[usize::from(sender.number)].load(Ordering::Relaxed);
            let each = u64::from(receivers[sender.subjects[sender.turn].0 as usize]);
            let room = window.saturating_sub(sender.expected.saturating_sub(delivered) / each.max(1));
            let (room, budget) = (room.min(self.budget), self.budget);
            if workload.kind == Kind::Sink && room < window.div_ceil(SINK_BARRIERS).min(budget) {
                continue;
            }
            while budget - self.budget < room && session.out().len() < GATHER_BYTES {
                match u64::from(workload.batch) {
                    1 => self.publish(place, now, session),
                    batch => self.publish_batch(place, batch.min(room - (budget - self.budget)), session),
                }
            }
            if workload.kind == Kind::Sink && self.budget < budget {
                session.barrier(budget - self.budget, now);
            }
        }
    }

    /// A churner that has connected sends its message, and one that has failed to is free again.
    pub fn end_connect(&mut self, place: usize, has_connected: bool, session: &mut Session) {
        let Some(due) = self.all[place].due.take() else { return };
        self.connecting -= 1;
        if has_connected {
            self.publish(place, due, session);
        }
    }

    /// A closed loop would wait for ever for messages that a lost node has taken with it.
    pub fn write_off_if_stuck(&mut self) {
        for sender in &mut self.all {
            let delivered = self.scene.delivered_of[usize::from(sender.number)].load(Ordering::Relaxed);
            let is_stuck = std::mem::replace(&mut sender.delivered_before, delivered) == delivered;
            // Messages that come although they were written off must not widen the window.
            if is_stuck || delivered > sender.expected {
                sender.expected = delivered;
            }
        }
    }

    /// Selects the next sender that is connected, or the next churner that is not.
    #[inline]
    fn next_free(&mut self, session: &mut Session) -> Option<usize> {
        for _ in 0..if self.budget > self.connecting { self.all.len() } else { 0 } {
            let (place, Sender { connection, due, .. }) = (self.turn, &self.all[self.turn]);
            self.turn = if place + 1 == self.all.len() { 0 } else { place + 1 };
            let is_free = match self.scene.workload.kind {
                Kind::Churn => due.is_none() && session.is_closed(*connection),
                _ => session.is_ready(*connection),
            };
            if is_free {
                session.select(*connection);
                return Some(place);
            }
        }
        None
    }

    #[inline]
    fn start(&mut self, place: usize, due: u64, session: &mut Session) {
        if self.scene.workload.kind != Kind::Churn {
            return self.publish(place, due, session);
        }
        (self.all[place].due, self.connecting) = (Some(due), self.connecting + 1);
        session.open();
    }

    #[inline(always)]
    fn publish(&mut self, place: usize, intended: u64, session: &mut Session) {
        let (Scene { workload, published, inboxes, pattern, .. }, sender) =
            (self.scene, &mut self.all[place]);
        let (now, asks) = (session.run_time(), workload.kind == Kind::Request);
        let (introduced, subject, sequence) = sender.advance(1);
        let payload_bytes = workload.payload.choose(self.random.next());
        let head = Outgoing {
            number: if workload.kind == Kind::Churn { 0 } else { introduced },
            subject: &published[subject as usize],
            reply: asks.then(|| inboxes[usize::from(sender.number)].as_str()),
            correlation_id: if asks { u64::from(sequence) + 1 } else { 0 },
            sequence: sender.published,
            timestamp_nanos: self.epoch_nanos + now,
            payload_bytes,
            priority: workload.lane(subject),
            key: workload.members.key_of(sequence),
        };
        sender.published = sender.published.wrapping_add(1);
        let out = session.out();
        if workload.transport.production {
            production::publish_head(head.subject, self.random.0, payload_bytes, out);
        } else {
            workload.dialect.publish_head(&head, out);
        }
        let stamp =
            Stamp { intended, lateness: now.saturating_sub(intended), sequence, publisher: sender.number };
        stamp.write(subject, payload_bytes, pattern, out);
        workload.dialect.finish(out);
        self.count_sent(place, subject, intended, 1, session);
    }

    fn publish_batch(&mut self, place: usize, count: u64, session: &mut Session) {
        let (sender, now, out) = (&mut self.all[place], session.run_time(), session.out());
        let (introduced, subject, first) = sender.advance(count as u32);
        let name = SubjectRef::Interned(introduced);
        let batch = BatchWriter::publish(out, Flags::default(), self.epoch_nanos + now, 0, name);
        for sequence in (0..count as u32).map(|offset| first.wrapping_add(offset)) {
            let payload_bytes = self.scene.workload.payload.choose(self.random.next());
            batch.message_head(payload_bytes, out);
            let stamp = Stamp { intended: now, lateness: 0, sequence, publisher: sender.number };
            stamp.write(subject, payload_bytes, &self.scene.pattern, out);
        }
        batch.finish(out);
        self.count_sent(place, subject, now, count, session);
    }

    #[inline(always)]
    fn count_sent(&mut self, place: usize, subject: u32, intended: u64, count: u64, session: &mut Session) {
        // A churner's subject may lie beyond those of the run.
        let deliveries = count * u64::from(self.scene.receivers.get(subject as usize).copied().unwrap_or(1));
        let (now, recorder) = (session.run_time(), &mut session.meter.recorder);
        self.all[place].expected += deliveries;
        self.budget -= count;
        recorder.sent(now, count, deliveries);
        recorder.timeline.count(intended, deliveries as i64);
        if !self.scene.workload.lanes.is_empty() {
            recorder.lanes[self.scene.workload.lane(subject) as usize].expected += deliveries;
        }
    }
}

impl Sender {
    /// Takes so many sequences of the subject whose turn it is. Returns the connection's number for that
    /// subject, the subject, and the first sequence.
    #[inline]
    fn advance(&mut self, count: u32) -> (u32, u32, u32) {
        let (turn, (subject, sequence)) = (self.turn, self.subjects[self.turn]);
        self.subjects[turn].1 = sequence.wrapping_add(count);
        self.turn = if turn + 1 == self.subjects.len() { 0 } else { turn + 1 };
        (turn as u32 + 1, subject, sequence)
    }
}
