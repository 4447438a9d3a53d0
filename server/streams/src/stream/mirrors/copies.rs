//! Mirrors and sources. A stream requests a batch from its origin, logs it, and requests the next once it
//! is applied. An origin without new messages replies when it has some.
//! External origins, those in other clusters and source consumers deliver through a [`Session`] instead.

use super::remote::{Session, Target};
use crate::base::budget::Budget;
use crate::base::codes;
use crate::base::error::{Error, NO_STREAM, Result};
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
use crate::index::messages::ReadError;
use crate::machine::bookmarks::EXAMINED;
use crate::machine::command::{Command, Message, Position};
use crate::machine::state::Machine;
use crate::shard_message::{Copied, Fetch, Fetched, ShardMessage};
use crate::stream::interest_retention::Releases;
use crate::stream::log::Log;
use crate::stream::waiters::Waiter;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::task::{Poll, ready};

const RETRY_NANOS: u64 = SECOND / 2;
/// In a cluster, a fetch is repeated after this time, because the fetch or its reply can be lost.
const REPEAT_NANOS: u64 = 3 * SECOND;
/// A copier that is fewer messages behind counts as current.
const CAUGHT_UP_LAG: u64 = 10;
/// The largest message that can be published, with room for the headers that copying adds.
const MESSAGE_BYTES_MAX: usize = 33 << 20;
/// The reply to a fetch takes no more messages once it has this size.
const FETCHED_BYTES_MAX: usize = 64 << 10;

/// The conditions for a copier's next fetch.
#[derive(Clone, Copy, Debug, Default)]
struct NextFetch {
    /// The earliest time, in monotonic nanoseconds.
    at: u64,
    /// The number of the command that must be applied first.
    after_command: u64,
}

/// This stream's mirror, or one of its sources.
#[derive(Debug)]
struct Copier {
    source: Source,
    /// Identifies the source: the origin's name, a space and the subject mappings.
    key: String,
    transforms: Vec<Transform>,
    /// Identifies the last fetch or connection. Replies and refusals with another ticket are ignored.
    ticket: u64,
    /// The last message of the origin that was stored or proposed.
    position: Position,
    /// `None` while the copier waits for a reply that cannot be lost.
    next: Option<NextFetch>,
    /// How many messages the copier is behind its origin.
    lag: u64,
    /// When the origin last replied, in monotonic nanoseconds.
    active_at: Option<u64>,
    error: Option<Error>,
    has_caught_up: bool,
    /// Present if the copier receives its messages from a consumer.
    session: Option<Box<Session>>,
}

impl Copier {
    /// Proposes the copy of the origin's message at position `at`.
    fn propose(
        &mut self,
        at: Position,
        original: Message<'_>,
        config: &StreamConfig,
        log: &mut Log,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        let Message { subject, headers: block, payload } = original;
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
        self.error = Some(error);
        let after_command = self.next.map_or(0, |next| next.after_command);
        self.next = Some(NextFetch { at: now + RETRY_NANOS, after_command });
        if let Some(session) = &mut self.session {
            session.fail(now);
        }
    }

    fn set_lag(&mut self, lag: u64, now: u64) {
        self.lag = lag;
        self.active_at = Some(now);
        self.error = None;
        self.has_caught_up |= lag < CAUGHT_UP_LAG;
    }

    /// Handles the session's timeout, reconnection and flow control. Returns when to run again.
    fn serve_session(
        &mut self,
        id: StreamId,
        last_ticket: &mut u64,
        machine: &Machine,
        log: &Log,
        has_capacity: bool,
        turn: &mut Turn<'_>,
    ) -> Option<u64> {
        let session = self.session.as_mut()?;
        let now = turn.clock.now;
        let target = Target { id, source: &self.source, machine, position: self.position };
        if session.has_timed_out(now) {
            self.error = Some(target.error("the origin does not answer"));
            session.fail(now);
        }
        if session.is_ready(log, now) {
            *last_ticket += 1;
            let position = machine.counters.positions.get(&self.key).copied().unwrap_or_default();
            self.ticket = *last_ticket;
            self.position = position;
            session.connect(Target { position, ..target }, turn);
        }
        session.acknowledge(&machine.birth.account, log, has_capacity, turn)
    }
}

/// A fetch that another stream has sent to this one, and its progress.
#[derive(Debug)]
struct IncomingFetch {
    fetch: Fetch,
    filter: Filter,
    /// The reply that is being built.
    fetched: Fetched,
    /// The size of the messages in `fetched`.
    bytes: usize,
    /// When to reply even without messages, in monotonic nanoseconds.
    until: u64,
    /// The copier's position was checked, and the first sequence to send was found.
    has_start: bool,
}

/// Both sides of copying: this stream's mirror or sources, and the fetches of streams that copy this one.
#[derive(Debug, Default)]
pub struct Copies {
    copiers: Vec<Copier>,
    /// The last ticket issued. Its upper half comes from the tenure, and its lower half counts up.
    last_ticket: u64,
    /// At least one copier has a session.
    pub has_sessions: bool,
    /// The shard messages that close the sessions of former copiers, until they are sent.
    closings: Vec<ShardMessage>,
    incoming: VecDeque<IncomingFetch>,
    /// How many fetches at the front of `incoming` were not examined since the stream last changed.
    unserved: usize,
    /// The stream's end at that change.
    end: u64,
    /// When to examine all fetches again, in monotonic nanoseconds.
    incoming_due: Option<u64>,
}

impl Copies {
    /// Drops all copiers and fetches. Replies to the fetches of another tenure match no ticket.
    pub fn restart(&mut self, tenure: u64) {
        let mut closings = std::mem::take(&mut self.closings);
        closings.extend(self.copiers.iter_mut().filter_map(|copier| copier.session.as_mut()?.close(false)));
        *self = Copies { last_ticket: tenure >> 33 << 32, closings, ..Copies::default() };
    }

    /// Drops all copiers permanently, and deletes the consumers that origins keep for them.
    pub fn end(&mut self) {
        self.closings.extend(self.copiers.drain(..).filter_map(|copier| copier.session?.close(true)));
    }

    /// Whether a mirror is known to be far behind, and has not been current since it started.
    pub fn is_catching_up(&self) -> bool {
        self.copiers.iter().any(|copier| copier.active_at.is_some() && !copier.has_caught_up)
    }

    /// Handles a message on the inbox of a session. `room` is the result of checking the limits.
    pub fn on_message(
        &mut self,
        input: Input<'_>,
        room: Result<()>,
        id: StreamId,
        machine: &Machine,
        log: &mut Log,
        turn: &mut Turn<'_>,
    ) {
        let Input { headers, payload, .. } = input;
        let now = turn.clock.now;
        turn.budget.charge(self.copiers.len() / 4);
        for copier in &mut self.copiers {
            let Some(session) = copier.session.as_mut().filter(|session| session.listens(input.subject))
            else {
                continue;
            };
            let target = Target { id, source: &copier.source, machine, position: copier.position };
            let received = session.on_message(input, target, log, now);
            let lag = session.lag;
            let needs_sync = session.needs_sync();
            let result = received.and_then(|delivery| {
                let Some((at, subject)) = delivery else { return Ok(()) };
                room?;
                copier.propose(at, Message { subject, headers, payload }, &machine.config, log, turn)?;
                if needs_sync {
                    log.require_sync();
                }
                Ok(())
            });
            return match result {
                Ok(()) => copier.set_lag(lag, now),
                Err(error) => copier.fail(error, now),
            };
        }
    }

    /// Replaces the copiers if the configured mirror or sources have changed. A restore has none.
    pub fn configure(&mut self, config: &StreamConfig) {
        if config.is_restoring() {
            return self.closings.extend(self.copiers.drain(..).filter_map(|old| old.session?.close(false)));
        }
        let copier = |source: &Source| Copier {
            key: source.key(),
            transforms: source
                .mappings()
                .iter()
                .filter_map(|mapping| Transform::new(&mapping.src, &mapping.dest).ok())
                .collect(),
            source: source.clone(),
            ticket: 0,
            position: Position::default(),
            next: Some(NextFetch::default()),
            lag: 0,
            active_at: None,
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
            self.copiers = copiers;
            self.has_sessions = config.origins().any(Source::uses_consumer);
        }
    }

    /// The `mirror` or `sources` items of a stream info.
    pub fn info(&self, is_mirror: bool, now: u64) -> Vec<Value> {
        let info = |Copier { source, lag, active_at, error, position, .. }: &Copier| {
            let active = active_at.map_or(-1, |at| (now - at) as i64);
            let info = json!({
                "name": source.name, "lag": lag, "active": active,
                "error": error, "external": source.external, "filter_subject": source.filter_subject,
                "subject_transforms": source.subject_transforms,
                "seq": (!is_mirror).then_some(position.sequence),
            });
            without_empty(info, "lag active")
        };
        self.copiers.iter().map(info).collect()
    }

    /// Sends the fetches that are due, and serves the sessions. Returns when to run again. `id` and `target`
    /// are this stream's `id` and `key`. Without `has_capacity`, sessions send no flow control replies.
    pub fn request(
        &mut self,
        id: StreamId,
        target: StreamId,
        machine: &Machine,
        log: &Log,
        has_capacity: bool,
        turn: &mut Turn<'_>,
    ) -> Option<u64> {
        let mut due = None;
        for copier in &mut self.copiers {
            if copier.session.is_some() {
                let session_due =
                    copier.serve_session(id, &mut self.last_ticket, machine, log, has_capacity, turn);
                due = earliest([due, session_due]);
                continue;
            }
            let Some(NextFetch { at, .. }) = copier.next.filter(|next| log.has_applied(next.after_command))
            else {
                continue;
            };
            if at > turn.clock.now {
                due = earliest([due, Some(at)]);
                continue;
            }
            self.last_ticket += 1;
            let repeat_at = turn.common.network.is_enabled.then_some(turn.clock.now + REPEAT_NANOS);
            copier.ticket = self.last_ticket;
            copier.next = repeat_at.map(|at| NextFetch { at, after_command: 0 });
            due = earliest([due, repeat_at]);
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

    /// Records that a fetch or a copy was refused. The copier retries later.
    pub fn failed(&mut self, ticket: u64, error: Error, now: u64) {
        if let Some(copier) = self.copiers.iter_mut().find(|copier| copier.ticket == ticket) {
            copier.fail(error, now);
        }
    }

    /// Records that this cluster does not have a copier's origin. If another does, a session takes over.
    pub fn on_absent_origin(&mut self, ticket: u64, account: &str, turn: &mut Turn<'_>) {
        let Some(copier) = self.copiers.iter_mut().find(|copier| copier.ticket == ticket) else { return };
        if turn.host.has_remote_stream(account, &copier.source.name) {
            copier.session.get_or_insert_default();
            self.has_sessions = true;
        } else {
            copier.fail(NO_STREAM, turn.clock.now);
        }
    }

    /// Proposes the messages in the reply to a fetch.
    pub fn on_fetched(
        &mut self,
        ticket: u64,
        fetched: Fetched,
        config: &StreamConfig,
        log: &mut Log,
        turn: &mut Turn<'_>,
    ) {
        let Some(copier) = self.copiers.iter_mut().find(|copier| copier.ticket == ticket) else { return };
        let mut lag = fetched.lag + fetched.messages.len() as u64;
        let mut error = None;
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
        let at = if error.is_some() { turn.clock.now + RETRY_NANOS } else { 0 };
        copier.set_lag(lag, turn.clock.now);
        copier.error = error;
        copier.next = Some(NextFetch { at, after_command: log.proposed });
    }

    /// Queues a fetch from another stream.
    pub fn admit(&mut self, fetch: Fetch, turn: &Turn<'_>) {
        let filter = Filter::new(fetch.patterns.iter().map(String::as_str));
        // A fetch is answered after this wait even without messages, so that each side knows that the other
        // is alive. The first fetch of a tenure is answered at once.
        let wait = if turn.common.network.is_enabled { REPEAT_NANOS / 3 } else { 10 * SECOND };
        let until = turn.clock.now + if fetch.ticket as u32 == 1 { 0 } else { wait };
        self.incoming.push_front(IncomingFetch {
            fetch,
            filter,
            fetched: Fetched::default(),
            bytes: 0,
            until,
            has_start: false,
        });
        self.unserved += 1;
    }

    /// Drops the fetches that this one repeats. A staged restore may leave them unanswered for days.
    pub fn drop_repeated(&mut self, fetch: &Fetch) {
        self.incoming.retain(|old| (old.fetch.target, &old.fetch.source) != (fetch.target, &fetch.source));
        self.unserved = self.incoming.len();
    }

    /// A read from disk has completed.
    pub fn resume_after_read(&mut self) {
        self.unserved = self.incoming.len();
    }

    /// Replies to the incoming fetches that have messages or have timed out. Returns when to run again.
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
        while let Some(message) = self.closings.pop() {
            message.send_to_all_shards(turn);
        }
        let has_new_end = std::mem::replace(&mut self.end, machine.end()) != self.end;
        if has_new_end || self.incoming_due.is_some_and(|due| due <= now) || machine.is_deleted {
            self.unserved = self.incoming.len();
            self.incoming_due = None;
        }
        while self.unserved > 0
            && let Some(mut incoming) = self.incoming.pop_front()
        {
            let gathered = if machine.is_deleted {
                Poll::Ready(Err(NO_STREAM))
            } else {
                machine.messages.take_miss();
                incoming.gather(machine, releases, &mut turn.budget)
            };
            self.unserved -= 1;
            let due = match gathered {
                Poll::Ready(Err(error)) => {
                    incoming.fetch.answer(Err(error), turn);
                    continue;
                }
                _ if incoming.bytes > 0 || gathered.is_ready() && incoming.until <= now => {
                    incoming.fetched.needs_sync = machine.config.retention != Retention::Limits;
                    incoming.fetched.lag = machine.end().saturating_sub(incoming.fetch.from);
                    incoming.fetch.answer(Ok(incoming.fetched), turn);
                    continue;
                }
                Poll::Ready(Ok(())) => incoming.until,
                Poll::Pending if machine.messages.take_miss() => now + SECOND,
                Poll::Pending => now,
            };
            self.incoming.push_back(incoming);
            self.incoming_due = earliest([self.incoming_due, Some(due)]);
            if turn.budget.take(1).is_pending() {
                return Some(now);
            }
        }
        self.incoming_due
    }
}

/// Whether the origin has lost a copied message and may have used its sequence again. That happens when it is
/// restored from a backup, or loses power while it syncs lazily.
fn has_diverged(position: Position, machine: &Machine) -> Poll<bool> {
    let Position { sequence, time, .. } = position;
    let times_rise = machine.counters.stepped.0 == 0 && machine.config.mirror.is_none();
    Poll::Ready(match ready!(machine.messages.get(sequence)) {
        Some(entry) => entry.time != time,
        None if sequence >= machine.end() => true,
        None => times_rise && ready!(machine.messages.since(time)).is_some_and(|later| later < sequence),
    })
}

impl IncomingFetch {
    /// Checks the copier's position, finds the sequence at which it continues, and reports that to retention.
    fn find_start(&mut self, machine: &Machine, releases: &mut Releases) -> Poll<Result<()>> {
        let Position { created, sequence, time } = self.fetch.position;
        // A snapshot of nats-server has only the sequence.
        let is_restored = created == 0 && (1..machine.end()).contains(&sequence);
        let is_same = is_restored || created == machine.birth.created;
        let id = (self.fetch.target, self.fetch.source.clone());
        let has_diverged = is_same && !is_restored && ready!(has_diverged(self.fetch.position, machine));
        let was_recreated = sequence > 0 && !is_same;
        if self.fetch.is_mirror && (was_recreated || has_diverged || releases.is_detached(&id)) {
            releases.detach(&id);
            return Poll::Ready(Err(Error::new(
                codes::MIRROR_FAILED,
                "the origin stream no longer has the copied messages",
            )));
        }
        let is_start = !is_same || has_diverged;
        if let Some(examined) = EXAMINED.get(&machine.counters.positions).filter(|_| !is_start) {
            let since = ready!(machine.messages.since(self.fetch.since)).unwrap_or(machine.end());
            releases.resume_restored(&id, examined.max(self.fetch.from).max(since));
        }
        self.fetch.from = if is_start {
            let since = if has_diverged { time.saturating_add(1) } else { self.fetch.since };
            self.fetch.from.max(ready!(machine.messages.since(since)).unwrap_or(machine.end()))
        } else {
            sequence + 1
        };
        self.has_start = true;
        releases.on_copier_position(&id, self.fetch.from, is_start);
        Poll::Ready(Ok(()))
    }

    /// Adds matching messages to the reply.
    fn gather(
        &mut self,
        machine: &mut Machine,
        releases: &mut Releases,
        budget: &mut Budget,
    ) -> Poll<Result<()>> {
        if !self.has_start {
            ready!(self.find_start(machine, releases))?;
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
                Err(ReadError::Cold | ReadError::Failing) => {
                    self.fetch.from = entry.sequence;
                    return Poll::Pending;
                }
                Err(ReadError::Lost | ReadError::Absent) => {}
            }
        }
        Poll::Ready(Ok(()))
    }
}
