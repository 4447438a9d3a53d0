//! Mirrors and sources. A stream requests a batch from its origin, logs it, and requests the next once it
//! is applied. An origin without new messages replies when it has some.
//! External origins and source consumers deliver through a [`Session`] instead.

use super::remote::{Session, Target};
use crate::base::budget::Budget;
use crate::base::codes;
use crate::base::error::{Error, Result};
use crate::base::filter::Filter;
use crate::base::headers::{put_headers, without_headers};
use crate::base::json::without_empty;
use crate::base::scheduler::earliest;
use crate::base::time::SECOND;
use crate::base::transform::Transform;
use crate::config::source::Source;
use crate::config::stream::{Retention, StreamConfig};
use crate::context::host::StreamId;
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::index::messages::Unread;
use crate::machine::command::{Command, Message, Position};
use crate::machine::state::Machine;
use crate::shard_message::{Copied, Fetch, Fetched, ShardMessage};
use crate::stream::interest_retention::Releases;
use crate::stream::log::{Log, Waiter};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::task::{Poll, ready};

const RETRY_NANOS: u64 = SECOND / 2;
/// In a cluster, a fetch or its answer can be lost.
const REPEAT_NANOS: u64 = 3 * SECOND;
const CAUGHT_UP_LAG: u64 = 10;
/// The largest message that can be published, with room for the headers that copying adds.
const MESSAGE_BYTES_MAX: usize = 33 << 20;
const FETCHED_BYTES_MAX: usize = 64 << 10;

#[derive(Debug)]
struct Copier {
    source: Source,
    key: String,
    transforms: Vec<Transform>,
    /// Of its last fetch, and what that was to follow.
    ticket: u64,
    position: Position,
    /// When it asks again, once that command is applied; `None`: it has asked.
    next: Option<(u64, u64)>,
    lag: u64,
    heard: Option<u64>,
    error: Option<Error>,
    has_caught_up: bool,
    session: Option<Box<Session>>,
}

impl Copier {
    fn propose(
        &mut self,
        at: Position,
        Message { subject, headers: block, payload }: Message<'_>,
        config: &StreamConfig,
        log: &mut Log,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        Error::new(codes::MESSAGE_TOO_LARGE, "message size exceeds maximum allowed")
            .when(block.len() + payload.len() > (config.max_msg_size as usize).min(MESSAGE_BYTES_MAX))?;
        turn.budget.charge(16 + self.transforms.len() + block.len() / 32);
        let mut headers = without_headers(block, &["Nats-Expected-", "Nats-Batch-"]);
        if config.mirror.is_none() {
            let (name, mappings) = self.key.split_once(' ').expect("a key begins with a name");
            let others = without_headers(&std::mem::take(&mut headers), &["Nats-Stream-Source:"]);
            put_headers(
                &mut headers,
                &others,
                format_args!("Nats-Stream-Source: {name} {} {mappings} {subject}", at.sequence),
            );
        }
        let mapped = self.transforms.iter().find_map(|transform| transform.apply(subject));
        let message = Message { subject: mapped.as_deref().unwrap_or(subject), headers: &headers, payload };
        let after = std::mem::replace(&mut self.position, at);
        let command = Command::Copy { origin: &self.key, after, at, message };
        log.propose(turn.clock.unix, &command, Waiter::Copier(self.ticket));
        Ok(())
    }

    fn fail(&mut self, error: Error, now: u64) {
        (self.error, self.next) =
            (Some(error), Some((now + RETRY_NANOS, self.next.map_or(0, |next| next.1))));
        self.session.iter_mut().for_each(|session| session.fail(now));
    }

    fn set_lag(&mut self, lag: u64, now: u64) {
        (self.lag, self.heard, self.error) = (lag, Some(now), None);
        self.has_caught_up |= lag < CAUGHT_UP_LAG;
    }

    /// Returns when there is more to do.
    fn tend_session(
        &mut self,
        (id, tickets): (StreamId, &mut u64),
        (machine, log): (&Machine, &Log),
        has_room: bool,
        turn: &mut Turn<'_>,
    ) -> Option<u64> {
        let (session, now) = (self.session.as_mut()?, turn.clock.now);
        let target = Target { id, source: &self.source, machine, position: self.position };
        if session.has_timed_out(now) {
            self.error = Some(target.error("the origin does not answer"));
            session.fail(now);
        }
        if session.is_ready(log, now) {
            *tickets += 1;
            let position = machine.counters.positions.get(&self.key).copied().unwrap_or_default();
            (self.ticket, self.position) = (*tickets, position);
            session.connect(Target { position, ..target }, turn);
        }
        session.acknowledge(&machine.birth.account, log, has_room, turn)
    }
}

/// A fetch of another stream, as far as it has come.
#[derive(Debug)]
struct Follower {
    fetch: Fetch,
    filter: Filter,
    fetched: Fetched,
    bytes: usize,
    until: u64,
    /// Its position was checked and its start was found.
    is_placed: bool,
}

#[derive(Debug, Default)]
pub struct Copies {
    copiers: Vec<Copier>,
    tickets: u64,
    pub has_sessions: bool,
    /// The notes that end the sessions of former copiers.
    closings: Vec<ShardMessage>,
    followers: VecDeque<Follower>,
    /// Followers that have not been looked at since the stream last changed, and its end then.
    unserved: usize,
    end: u64,
    followers_due: Option<u64>,
}

impl Copies {
    /// Forgets all fetches. Answers to those of another tenure match no ticket.
    pub fn restart(&mut self, tenure: u64) {
        let mut closings = std::mem::take(&mut self.closings);
        closings.extend(self.copiers.iter_mut().filter_map(|copier| copier.session.as_mut()?.close(false)));
        *self = Copies { tickets: tenure >> 33 << 32, closings, ..Copies::default() };
    }

    /// Drops all copiers for good, and deletes the consumers that origins keep for them.
    pub fn end(&mut self) {
        self.closings.extend(self.copiers.drain(..).filter_map(|copier| copier.session?.close(true)));
    }

    /// Whether a mirror is known to be far behind, and has not been current since it started.
    pub fn is_catching_up(&self) -> bool {
        self.copiers.iter().any(|copier| copier.heard.is_some() && !copier.has_caught_up)
    }

    /// Takes a message on the inbox of a session. `room`: what the limits say.
    pub fn on_message(
        &mut self,
        input: Input<'_>,
        room: Result<()>,
        (id, machine): (StreamId, &Machine),
        log: &mut Log,
        turn: &mut Turn<'_>,
    ) {
        let (Input { headers, payload, .. }, now) = (input, turn.clock.now);
        turn.budget.charge(self.copiers.len() / 4);
        for copier in &mut self.copiers {
            let Some(session) = copier.session.as_mut().filter(|own| own.listens(input.subject)) else {
                continue;
            };
            let target = Target { id, source: &copier.source, machine, position: copier.position };
            let (heard, lag, needs_sync) =
                (session.on_message(input, target, log, now), session.lag, session.needs_sync());
            let copied = heard.and_then(|delivery| {
                let Some((at, subject)) = delivery else { return Ok(()) };
                room?;
                copier.propose(at, Message { subject, headers, payload }, &machine.config, log, turn)?;
                needs_sync.then(|| log.require_sync());
                Ok(())
            });
            return match copied {
                Ok(()) => copier.set_lag(lag, now),
                Err(error) => copier.fail(error, now),
            };
        }
    }

    pub fn follow(&mut self, config: &StreamConfig) {
        let copier = |source: &Source| Copier {
            key: source.key(),
            transforms: source
                .mappings()
                .iter()
                .filter_map(|own| Transform::new(&own.src, &own.dest).ok())
                .collect(),
            source: source.clone(),
            ticket: 0,
            position: Position::default(),
            next: Some((0, 0)),
            lag: 0,
            heard: None,
            error: None,
            has_caught_up: false,
            session: source.uses_consumer().then(Box::default),
        };
        if !self.copiers.iter().map(|copier| &copier.source).eq(config.origins()) {
            let mut copiers: Vec<Copier> = config.origins().map(copier).collect();
            for new in &mut copiers {
                // The origin's durable consumer belongs to the key, and must outlive other changes.
                let Some(old) = self.copiers.iter_mut().find(|old| old.key == new.key) else { continue };
                self.closings.extend(old.session.take().and_then(|mut session| session.close(false)));
            }
            self.end();
            (self.copiers, self.has_sessions) = (copiers, config.origins().any(Source::uses_consumer));
        }
    }

    pub fn info(&self, is_mirror: bool, now: u64) -> Vec<Value> {
        let info = |Copier { source, lag, heard, error, position, .. }: &Copier| {
            let info = json!({
                "name": source.name, "lag": lag, "active": heard.map_or(-1, |heard| (now - heard) as i64),
                "error": error, "external": source.external, "filter_subject": source.filter_subject,
                "subject_transforms": source.subject_transforms,
                "seq": (!is_mirror).then_some(position.sequence),
            });
            without_empty(info, "lag active")
        };
        self.copiers.iter().map(info).collect()
    }

    /// Returns when there is more to do.
    pub fn ask(
        &mut self,
        [id, target]: [StreamId; 2],
        (machine, log): (&Machine, &Log),
        has_room: bool,
        turn: &mut Turn<'_>,
    ) -> Option<u64> {
        let mut due = None;
        for copier in &mut self.copiers {
            if copier.session.is_some() {
                let own = copier.tend_session((id, &mut self.tickets), (machine, log), has_room, turn);
                due = earliest([due, own]);
                continue;
            }
            let Some((at, _)) = copier.next.filter(|&(_, command)| log.has_applied(command)) else {
                continue;
            };
            if at > turn.clock.now {
                due = earliest([due, Some(at)]);
                continue;
            }
            self.tickets += 1;
            let repeat_at = turn.common.network.is_enabled.then_some(turn.clock.now + REPEAT_NANOS);
            (copier.ticket, copier.next, due) =
                (self.tickets, repeat_at.map(|at| (at, 0)), earliest([due, repeat_at]));
            copier.position = machine.counters.positions.get(&copier.key).copied().unwrap_or_default();
            let source = &copier.source;
            let fetch = Fetch {
                account: machine.birth.account.clone(),
                origin: source.name.clone(),
                target,
                source: copier.key.clone(),
                ticket: copier.ticket,
                is_mirror: machine.config.mirror.is_some(),
                position: copier.position,
                from: source.opt_start_seq,
                since: source.opt_start_time.map_or(0, |time| time.0),
                patterns: source.mappings().into_iter().map(|mapping| mapping.src).collect(),
            };
            ShardMessage::Fetch(fetch).send(turn.common.shard, turn);
        }
        due
    }

    pub fn failed(&mut self, ticket: u64, error: Error, now: u64) {
        if let Some(copier) = self.copiers.iter_mut().find(|copier| copier.ticket == ticket) {
            copier.fail(error, now);
        }
    }

    pub fn take(
        &mut self,
        ticket: u64,
        fetched: Fetched,
        config: &StreamConfig,
        log: &mut Log,
        turn: &mut Turn<'_>,
    ) {
        let Some(copier) = self.copiers.iter_mut().find(|copier| copier.ticket == ticket) else { return };
        let (mut lag, mut error) = (fetched.lag + fetched.messages.len() as u64, None);
        for Copied { at, subject, header_bytes, whole } in fetched.messages {
            let (headers, payload) = whole.split_at(header_bytes);
            error =
                copier.propose(at, Message { subject: &subject, headers, payload }, config, log, turn).err();
            if error.is_some() {
                break;
            }
            lag -= 1;
            if fetched.needs_sync {
                log.require_sync();
            }
        }
        let next = if error.is_some() { turn.clock.now + RETRY_NANOS } else { 0 };
        copier.set_lag(lag, turn.clock.now);
        (copier.error, copier.next) = (error, Some((next, log.proposed)));
    }

    /// Another stream asks this one.
    pub fn admit(&mut self, fetch: Fetch, turn: &Turn<'_>) {
        let filter = Filter::new(fetch.patterns.iter().map(String::as_str));
        // Both sides learn that the other is still there.
        let wait = if turn.common.network.is_enabled { REPEAT_NANOS / 3 } else { 10 * SECOND };
        let until = turn.clock.now + if fetch.ticket as u32 == 1 { 0 } else { wait };
        self.followers.push_front(Follower {
            fetch,
            filter,
            fetched: Fetched::default(),
            bytes: 0,
            until,
            is_placed: false,
        });
        self.unserved += 1;
    }

    /// A read from disk has completed.
    pub fn resume_after_read(&mut self) {
        self.unserved = self.followers.len();
    }

    /// Returns when there is more to do.
    pub fn serve(
        &mut self,
        machine: &mut Machine,
        releases: &mut Releases,
        turn: &mut Turn<'_>,
    ) -> Option<u64> {
        let now = turn.clock.now;
        if machine.is_deleted {
            self.end();
        }
        while let Some(note) = self.closings.pop() {
            note.send_to_all_shards(turn);
        }
        if std::mem::replace(&mut self.end, machine.end()) != self.end
            || self.followers_due.is_some_and(|due| due <= now)
            || machine.is_deleted
        {
            (self.unserved, self.followers_due) = (self.followers.len(), None);
        }
        while self.unserved > 0
            && let Some(mut follower) = self.followers.pop_front()
        {
            let gathered = if machine.is_deleted {
                Poll::Ready(Err(crate::base::error::NO_STREAM))
            } else {
                machine.messages.take_miss();
                follower.gather(machine, releases, &mut turn.budget)
            };
            self.unserved -= 1;
            let due = match gathered {
                Poll::Ready(Err(error)) => {
                    follower.fetch.answer(Err(error), turn);
                    continue;
                }
                _ if follower.bytes > 0 || gathered.is_ready() && follower.until <= now => {
                    follower.fetched.needs_sync = machine.config.retention != Retention::Limits;
                    follower.fetched.lag = machine.end().saturating_sub(follower.fetch.from);
                    follower.fetch.answer(Ok(follower.fetched), turn);
                    continue;
                }
                Poll::Ready(Ok(())) => follower.until,
                Poll::Pending if machine.messages.take_miss() => now + SECOND,
                Poll::Pending => now,
            };
            self.followers.push_back(follower);
            self.followers_due = earliest([self.followers_due, Some(due)]);
            if turn.budget.take(1).is_pending() {
                return Some(now);
            }
        }
        self.followers_due
    }
}

/// Whether the origin has lost a copied message and may have used its sequence again. That happens when it is
/// restored from a backup, or loses power while it syncs lazily.
fn has_diverged(Position { sequence, time, .. }: Position, machine: &Machine) -> Poll<bool> {
    let times_rise = machine.counters.stepped.0 == 0 && machine.config.mirror.is_none();
    Poll::Ready(match ready!(machine.messages.get(sequence)) {
        Some(entry) => entry.time != time,
        None if sequence >= machine.end() => true,
        None => times_rise && ready!(machine.messages.since(time)).is_some_and(|later| later < sequence),
    })
}

impl Follower {
    /// Checks the copier's position, finds where it continues, and reports what it no longer needs.
    fn place(&mut self, machine: &Machine, releases: &mut Releases) -> Poll<Result<()>> {
        let Position { created, sequence, time } = self.fetch.position;
        // A snapshot of nats-server has only the sequence.
        let is_restored = created == 0 && (1..machine.end()).contains(&sequence);
        let (is_same, id) =
            (is_restored || created == machine.birth.created, (self.fetch.target, self.fetch.source.clone()));
        let has_diverged = is_same && !is_restored && ready!(has_diverged(self.fetch.position, machine));
        if self.fetch.is_mirror && (sequence > 0 && !is_same || has_diverged || releases.is_detached(&id)) {
            releases.detach(&id);
            return Poll::Ready(Err(Error::new(
                codes::MIRROR_FAILED,
                "the origin stream no longer has the copied messages",
            )));
        }
        let starts = !is_same || has_diverged;
        self.fetch.from = if starts {
            let since = if has_diverged { time.saturating_add(1) } else { self.fetch.since };
            self.fetch.from.max(ready!(machine.messages.since(since)).unwrap_or(machine.end()))
        } else {
            sequence + 1
        };
        self.is_placed = true;
        releases.copied(&id, self.fetch.from, starts);
        Poll::Ready(Ok(()))
    }

    fn gather(
        &mut self,
        machine: &mut Machine,
        releases: &mut Releases,
        budget: &mut Budget,
    ) -> Poll<Result<()>> {
        if !self.is_placed {
            ready!(self.place(machine, releases))?;
        }
        while self.bytes < FETCHED_BYTES_MAX {
            let mut range = self.fetch.from..machine.end();
            let found = machine.messages.next(&self.filter, &mut range, budget);
            self.fetch.from = range.start;
            let Some(entry) = ready!(found) else { break };
            match machine.messages.read(entry.sequence, true) {
                Ok(message) => {
                    let at = Position {
                        created: machine.birth.created,
                        sequence: entry.sequence,
                        time: entry.time,
                    };
                    self.bytes += size_of::<Copied>() + message.subject.len() + entry.bytes;
                    budget.charge_bytes(entry.bytes);
                    self.fetched.messages.push(Copied {
                        at,
                        subject: message.subject.to_owned(),
                        header_bytes: message.header_bytes,
                        whole: message.whole.to_vec().into(),
                    });
                }
                Err(Unread::Cold | Unread::Failing) => {
                    self.fetch.from = entry.sequence;
                    return Poll::Pending;
                }
                Err(Unread::Lost | Unread::Absent) => {}
            }
        }
        Poll::Ready(Ok(()))
    }
}
