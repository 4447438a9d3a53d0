//! The workload of messages on one driver: it checks and times every delivery.

mod drain;
mod scene;
mod senders;
mod work;

pub use scene::{Scene, durable_streams, is_durable, own_prefix};

use crate::client::{Change, Client, Load, NO_RESPONDERS, Session, Waiting};
use crate::dialect::raw::Hello;
use crate::dialect::{Dialect, Message, Outgoing};
use crate::meter::{ABORTED, Shared};
use crate::payload::Stamp;
use crate::sequence::{Spread, Stream};
use crate::transport::printable;
use crate::workload::{GROUP, Kind, Pacing};
use drain::Drain;
use senders::{INBOX, Senders};
use std::sync::atomic::Ordering;
use std::time::Duration;
use work::Work;

/// What a run fails with if an open loop has to hold back more than so many bytes.
pub const TOO_SLOW: &str = "the server reads too slowly";
const BACKLOG_BYTES_MAX: usize = 512 << 20;
/// A permission that is missing this early is missing from the start, and the rest of the run is pointless.
const EARLY_NANOS: u64 = 1_000_000_000;
/// In a drill, a closed loop gives up its outstanding messages when none has arrived for so long.
const STUCK_NANOS: u64 = 100_000_000;
const SLEEP_NANOS_MAX: u64 = 1_000_000;

/// A message may come to another driver than the one that has sent it. So each carries its own times and
/// sequence, and only the sums of all drivers tell what is missing.
pub struct Messages<'s> {
    scene: &'s Scene<'s>,
    shared: &'s Shared,
    /// By connection.
    roles: Vec<Role>,
    pub senders: Senders<'s>,
    work: Work<'s>,
    /// Of queue groups: by subject, then rank.
    pub spreads: Vec<Spread>,
    /// Publishers of a subject at most, and how far apart the subjects of a subscriber lie.
    ranks: usize,
    stride: usize,
    /// Deliveries of one sender that it has not been told yet.
    untold: (u16, u64),
    written_off_at: u64,
    /// From the end of its load.
    drain: Option<Drain>,
    is_over: bool,
}

enum Role {
    /// A requester gets its replies, and a churner its own message.
    Sender {
        place: usize,
        number: u16,
        subject: u32,
        replies: Stream,
    },
    /// By subject, then by rank of the publisher.
    Subscriber(Vec<Stream>),
    /// It subscribes, and never reads what it gets.
    Stalled,
    /// Of the queue group. It sees a part of each subject.
    Member,
    Responder,
}

impl<'s> Messages<'s> {
    pub fn new(scene: &'s Scene<'s>, shared: &'s Shared, connections: usize) -> Messages<'s> {
        let (workload, ranks) = (scene.workload, scene.workload.ranks() as usize);
        let spreads = if workload.kind == Kind::Queue { workload.subjects as usize * ranks } else { 0 };
        Messages {
            scene,
            shared,
            roles: Vec::new(),
            senders: Senders::new(scene),
            work: Work::new(&workload.members, connections),
            spreads: vec![Spread::default(); spreads],
            ranks,
            stride: workload.subscribers.min(workload.subjects) as usize,
            untold: (0, 0),
            written_off_at: 0,
            drain: None,
            is_over: false,
        }
    }

    /// The next connection is the sender of this number.
    pub fn add_sender(&mut self, number: u32, session: &mut Session) {
        let (place, subject) = self.senders.add(number, session.select(self.roles.len()));
        self.roles.push(Role::Sender { place, number: number as u16, subject, replies: Stream::default() });
    }

    /// The next connection is the receiver of this number.
    pub fn add_receiver(&mut self, number: u32, session: &mut Session) {
        let (scene, workload, session) = (self.scene, self.scene.workload, session.select(self.roles.len()));
        let subjects = workload.subjects_of_receiver(number);
        let role = match workload.kind {
            Kind::Request => Role::Responder,
            Kind::Queue => Role::Member,
            _ if workload.is_stalled(number) => Role::Stalled,
            _ => Role::Subscriber(vec![Stream::default(); subjects.len() * self.ranks]),
        };
        if workload.dialect == Dialect::Raw {
            let (takes, mut hello) = (subjects[0] + 1, Vec::new());
            Hello { takes, gives: if workload.kind == Kind::Request { INBOX + takes } else { 0 } }
                .put(&mut hello);
            session.greet(&hello);
        }
        let has_wildcard =
            f64::from(number) < (workload.wildcard_share * f64::from(workload.subscribers)).round();
        let patterns = if has_wildcard { &scene.wildcards } else { &scene.subjects };
        for subject in subjects.into_iter().map(|subject| subject as usize) {
            let (pattern, group) = match role {
                Role::Responder => (&scene.subjects[subject], Some(GROUP)),
                Role::Member => (&patterns[subject], Some(scene.groups[subject].as_str())),
                _ => (&patterns[subject], None),
            };
            session.subscribe(subject as u32 + 1, pattern, group);
        }
        self.roles.push(role);
    }

    /// Sends for so long.
    pub fn press(&mut self, client: &mut Client, time: Duration) -> Result<(), String> {
        client.press_as(self, time)
    }

    /// Waits for what all drivers have sent.
    pub fn drain(&mut self, client: &mut Client) -> Result<(), String> {
        self.drain = Some(Drain::default());
        client.settle(self)
    }

    /// Counts a message. Returns `None` if it is not as it was sent, or not for this connection.
    #[inline]
    fn take(&mut self, message: &Message<'_>, session: &mut Session) -> Option<()> {
        let (workload, connection, now) = (self.scene.workload, session.selected(), session.run_time());
        let role = &mut self.roles[connection];
        let subject = match role {
            // What came before it stopped reading is not awaited either.
            Role::Stalled => return Some(()),
            Role::Responder => return respond(message, self.senders.epoch_nanos + now, session),
            Role::Sender { subject, .. } => *subject,
            Role::Subscriber(_) | Role::Member => message.subscription.wrapping_sub(1),
        };
        let stamp = Stamp::read(message.payload, subject, &self.scene.pattern)?;
        let (rank, faults) = (workload.rank(stamp.publisher) as usize, &mut session.meter.recorder.counts);
        let is_fresh = match (role, workload.kind) {
            (Role::Subscriber(streams), _) => {
                let own = if streams.len() == self.ranks { 0 } else { subject as usize / self.stride };
                streams.get_mut(own * self.ranks + rank)?.take(stamp.sequence, faults)
            }
            (Role::Member, _) => {
                let is_fresh =
                    self.spreads.get_mut(subject as usize * self.ranks + rank)?.enter(stamp.sequence);
                faults.duplicated += u64::from(!is_fresh);
                if let Some(key) = workload.members.key_of(stamp.sequence) {
                    session.meter.recorder.members.hold(key, connection as u32);
                }
                if let Some(reply) = message.reply.filter(|_| workload.members.group.contains(';')) {
                    self.work.begin(reply, workload.lane(subject), stamp.intended, session);
                }
                is_fresh
            }
            (Role::Sender { replies, .. }, Kind::Request) => replies.take(stamp.sequence, faults),
            (_, Kind::Churn) => {
                session.close();
                true
            }
            _ => return None,
        };
        if is_fresh {
            if !workload.lanes.is_empty() {
                session.meter.recorder.lane(workload.lane(subject), stamp.intended, now);
            }
            self.count(stamp, 1, message.payload.len(), session);
        }
        Some(())
    }

    #[inline]
    fn count(&mut self, stamp: Stamp, messages: u64, bytes_each: usize, session: &mut Session) {
        let (now, recorder) = (session.run_time(), &mut session.meter.recorder);
        recorder.timeline.count(stamp.intended, -(messages as i64));
        recorder.latency(stamp.intended, stamp.lateness, now);
        recorder.received(now, messages, messages * bytes_each as u64);
        if self.untold.0 != stamp.publisher {
            self.tell();
            self.untold.0 = stamp.publisher;
        }
        self.untold.1 += messages;
    }

    #[inline]
    fn tell(&mut self) {
        if let (count @ 1.., Some(delivered)) =
            (std::mem::take(&mut self.untold.1), self.scene.delivered_of.get(usize::from(self.untold.0)))
        {
            delivered.fetch_add(count, Ordering::Relaxed);
        }
    }
}

/// A responder returns the payload as it came.
#[inline]
fn respond(message: &Message<'_>, timestamp_nanos: u64, session: &mut Session) -> Option<()> {
    let head = Outgoing::to(str::from_utf8(message.reply?).ok()?);
    session
        .put(Outgoing { correlation_id: message.correlation_id, timestamp_nanos, ..head }, message.payload);
    Some(())
}

impl Load for Messages<'_> {
    #[inline]
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        match self.scene.workload.pacing {
            Pacing::Closed { window } => self.senders.fill_windows(window.into(), session),
            Pacing::Open { .. } if session.backlog_bytes > BACKLOG_BYTES_MAX => {
                return Err(format!("{TOO_SLOW}: {} MiB are queued", BACKLOG_BYTES_MAX >> 20));
            }
            Pacing::Open { .. } => self.senders.send_due(session),
        }
        Ok(())
    }

    #[inline]
    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        match self.take(message, session) {
            Some(()) => {}
            None if message.headers.starts_with(NO_RESPONDERS.as_bytes()) => {
                self.refused("503 no responders", session)?;
            }
            None => session.meter.recorder.counts.corrupted += 1,
        }
        Ok(())
    }

    #[cold]
    fn refused(&mut self, words: &str, session: &mut Session) -> Result<(), String> {
        let (words, has_begun) = (printable(words), self.senders.epoch_nanos > 0);
        let is_forbidden = words.contains("Permissions Violation") || words.starts_with("this user may");
        if is_forbidden && (!has_begun || session.run_time() < EARLY_NANOS) {
            return Err(format!(
                "the server refused the run: {words}. Its subjects are below '{}.>': allow them, or choose \
                 others with --prefix",
                self.scene.prefix
            ));
        }
        if !has_begun {
            return Err(format!("the server refused the run: {words}"));
        }
        session.meter.recorder.counts.refused += 1;
        session.meter.recorder.refusal.get_or_insert(words);
        Ok(())
    }

    fn notice(&mut self, change: Change<'_>, session: &mut Session) {
        let Role::Sender { place, number, .. } = self.roles[session.selected()] else { return };
        match change {
            Change::Connected => self.senders.end_connect(place, true, session),
            Change::Lost { .. } => self.senders.end_connect(place, false, session),
            Change::Confirmed { messages, due } => {
                let stamp = Stamp { intended: due, lateness: 0, sequence: 0, publisher: number };
                self.count(stamp, messages, self.scene.workload.payload.largest(), session);
            }
            Change::Admitted { .. } | Change::WrongAnswer => {}
        }
    }

    fn settled(&self) -> bool {
        self.is_over
    }

    fn is_exhausted(&self) -> bool {
        self.senders.budget == 0
    }

    #[inline]
    fn tend(&mut self, session: &mut Session) -> Result<Option<u64>, String> {
        let (shared, now) = (self.shared, session.now);
        if shared.stop.load(Ordering::Relaxed) {
            return Err(ABORTED.to_owned());
        }
        let ends_at = shared.ends_at.load(Ordering::Relaxed);
        if ends_at < session.meter.recorder.window.stop {
            session.meter.recorder.end_at(ends_at);
            self.senders.budget = self.senders.connecting;
        }
        self.tell();
        self.work.finish(self.senders.epoch_nanos, session);
        if now >= self.written_off_at + STUCK_NANOS && !self.scene.workload.other_nodes.is_empty() {
            self.written_off_at = now;
            if shared.sum(|driver| &driver.disconnects) > 0 {
                self.senders.write_off_if_stuck();
            }
        }
        if let Some(drain) = self.drain.as_mut().filter(|_| shared.loading.load(Ordering::Relaxed) == 0) {
            // A churner that is still connecting has yet to send its message.
            let expected = shared.sum(|driver| &driver.expected) + self.senders.connecting;
            let waiting = drain.look(shared.sum(|driver| &driver.delivered), expected, now);
            (session.waiting, self.is_over) = (waiting.unwrap_or(Waiting::Sleeping), waiting.is_none());
        }
        Ok(Some(now + SLEEP_NANOS_MAX))
    }
}
