//! Message gets and direct gets, which need no consumer: one message, a batch, or the last message of each of
//! many subjects.

use crate::api::requests::Get;
use crate::base::budget::Budget;
use crate::base::error::{Error, LOST, NO_MESSAGE, TOO_MANY_REQUESTS};
use crate::base::filter::{Filter, is_literal};
use crate::base::headers::{open_headers, put};
use crate::base::json::without_empty;
use crate::base::jumps::Jumps;
use crate::base::mqtt_protocol::JUMPED;
use crate::base::node::NodeId;
use crate::base::scheduler::earliest;
use crate::base::time::Time;
use crate::consumer::delivery::{StopReason, retry_time};
use crate::context::content::{Content, Status};
use crate::context::host::Reach;
use crate::context::reply::{Destination, Reply};
use crate::context::turn::Turn;
use crate::index::messages::{Messages, ReadError, Stored};
use crate::index::occurrences::Hint;
use crate::index::search::SubjectCursor;
use crate::index::tally::Tally;
use crate::machine::state::Machine;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ringbolt_protocol::decimal;
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::task::{Poll, ready};

/// Reads that wait for the disk at once. More would evict each other's pages before using them.
const COLD_MAX: usize = 64;
/// The subjects that one `multi_last` request may match.
const LASTS_MAX: usize = 1024;
/// The default `max_bytes` of a batch.
const BATCH_BYTES: i64 = 64 << 20;
const END_OF_BATCH: Status = Status::new(204, "EOB");
const NOT_FOUND: Status = Status::new(404, "Message Not Found");

/// The node, shard and slot of a client's connection.
type ClientKey = (Option<NodeId>, u16, u32);

#[derive(Debug)]
enum Search {
    /// Searches backwards for the last match. Holds the best sequence found so far.
    Last(Option<u64>),
    /// Searches forwards for the next match.
    Next,
    /// A batch counts its messages before it begins.
    Counting(Tally),
    /// Collects the last sequence of each matching subject. The cursor is at the next subject.
    Collecting(SubjectCursor, Vec<u64>),
    /// The collected sequences that remain to be sent, in descending order.
    Listed(Vec<u64>),
}

/// How much more a batch may send.
#[derive(Clone, Copy, Debug)]
struct BatchAllowance {
    messages: i64,
    bytes: i64,
}

/// One get request in progress.
#[derive(Debug)]
pub struct Read {
    reply: Reply,
    /// The reply is the message itself, not JSON.
    is_direct: bool,
    no_headers: bool,
    /// A batch of retained MQTT messages. It is not counted first, and its end names the end of the stream.
    is_page: bool,
    filter: Filter,
    /// The sequences that remain to be searched.
    range: Range<u64>,
    /// A time that is yet to be resolved to the start of `range`.
    start_time: Option<Time>,
    /// A time that is yet to be resolved to the end of `range`.
    end_time: Option<Time>,
    search: Search,
    /// The stream's end when a search for the latest messages began.
    searched_end: Option<u64>,
    /// A collected message was removed before it was sent, so a newer one may have replaced it.
    is_stale: bool,
    /// The read has had to wait for its client, and counts in `Reads::by_client`.
    was_blocked: bool,
    /// `None` for a single message.
    batch: Option<BatchAllowance>,
    /// The number of matching messages that are not yet sent.
    pending: u64,
    /// The sequence of the last message sent, or 0.
    last_sent: u64,
    /// When the last message was sent, or else when the read first blocked, in monotonic nanoseconds.
    sent_at: u64,
}

/// The gets in progress on one stream.
#[derive(Debug, Default)]
pub struct Reads {
    ready: VecDeque<Read>,
    /// Reads that wait for the disk.
    cold: Vec<Read>,
    /// Reads whose clients cannot take more output.
    blocked: Vec<Read>,
    /// When to retry the blocked reads, in monotonic nanoseconds.
    retry_at: Option<u64>,
    /// The bytes of the reads that have had to wait for their clients, by client.
    by_client: BTreeMap<ClientKey, usize>,
    /// The sum of `by_client`.
    blocked_bytes: usize,
    /// The estimated memory of all reads.
    pub bytes: usize,
}

impl Reads {
    /// Queues a read. A client that does not read its replies may hold at most as many bytes as it leaves
    /// free for other clients.
    pub fn push(&mut self, read: Read, turn: &mut Turn<'_>) -> Result<(), Error> {
        let limit =
            if turn.common.is_out_of_memory { 0 } else { turn.common.settings.backlog_bytes_max() / 2 };
        if let Some(&client_bytes) = self.by_client.get(&read.client()) {
            turn.slow_down(read.reply.client, read.bytes());
            TOO_MANY_REQUESTS.when(client_bytes > limit.saturating_sub(self.blocked_bytes))?;
        }
        TOO_MANY_REQUESTS.when(self.bytes > turn.requests_overflow_bytes())?;
        self.bytes += read.bytes();
        self.ready.push_back(read);
        Ok(())
    }

    /// The bytes of the reads that wait for the server, and not for a client.
    pub fn active_bytes(&self) -> usize {
        self.bytes - self.blocked_bytes
    }

    fn block(&mut self, mut read: Read, due: u64) {
        if !std::mem::replace(&mut read.was_blocked, true) {
            *self.by_client.entry(read.client()).or_default() += read.bytes();
            self.blocked_bytes += read.bytes();
        }
        self.retry_at = earliest([self.retry_at, Some(due)]);
        self.blocked.push(read);
    }

    fn remove_bytes(&mut self, read: &Read) {
        let bytes = read.bytes();
        self.bytes -= bytes;
        let Some(client_bytes) = self.by_client.get_mut(&read.client()).filter(|_| read.was_blocked) else {
            return;
        };
        *client_bytes -= bytes;
        self.blocked_bytes -= bytes;
        if *client_bytes == 0 {
            self.by_client.remove(&read.client());
        }
    }

    pub fn resume_after_read(&mut self) {
        for read in self.cold.drain(..).rev() {
            self.ready.push_front(read);
        }
    }

    /// Ends the reads of a deleted stream, as far as the budget allows.
    pub fn cancel_all(&mut self, machine: &Machine, turn: &mut Turn<'_>) {
        while !turn.budget.is_spent()
            && let Some(read) =
                self.ready.pop_front().or_else(|| self.cold.pop()).or_else(|| self.blocked.pop())
        {
            self.remove_bytes(&read);
            read.end(&NOT_FOUND, machine, turn);
        }
    }

    /// Serves the reads that are ready. Returns when to run again.
    pub fn serve(&mut self, machine: &mut Machine, turn: &mut Turn<'_>) -> Option<u64> {
        if self.retry_at.take_if(|due| *due <= turn.clock.now).is_some() {
            self.ready.extend(self.blocked.drain(..));
        }
        while !turn.budget.is_spent()
            && self.cold.len() < COLD_MAX
            && let Some(mut read) = self.ready.pop_front()
        {
            machine.messages.take_miss();
            match read.serve(machine, turn) {
                Poll::Pending if machine.messages.take_miss() => self.cold.push(read),
                Poll::Pending => self.ready.push_back(read),
                Poll::Ready(StopReason::AwaitingDisk) => self.cold.push(read),
                Poll::Ready(StopReason::Until(due)) => self.block(read, due),
                Poll::Ready(StopReason::NoMessages | StopReason::Blocked) => self.remove_bytes(&read),
            }
        }
        if self.bytes == 0 && self.ready.capacity() > 1024 {
            *self = Reads::default();
        }
        if self.ready.is_empty() || self.cold.len() >= COLD_MAX { self.retry_at } else { Some(0) }
    }
}

/// The value of the header [`JUMPED`] for a message, or 0 if it gets none.
fn jumped_for_sessions(has_sessions: bool, jumps: Option<&Jumps>, sequence: u64) -> u64 {
    jumps.filter(|_| has_sessions).map_or(0, |jumps| jumps.since(sequence))
}

impl Read {
    pub fn new(get: &Get, reply: Reply, is_direct: bool, machine: &Machine) -> Read {
        let start = get.seq;
        let end_time = get.up_to_time.filter(|_| !get.multi_last.is_empty());
        // Unless publishing replaces messages, a read can see the stream as it was at one moment between two
        // atomic batches.
        let config = &machine.config;
        let is_pinned = config.allow_atomic && config.max_msgs_per_subject < 0 && !config.allow_rollup_hdrs;
        let is_page = get.batch > 0 && get.multi_last.is_empty() && machine.traits.has_paged_reads;
        let (filter, end, search) = if !get.multi_last.is_empty() {
            let end = if get.up_to_seq > 0 { get.up_to_seq.saturating_add(1) } else { machine.visible_end() };
            (
                Filter::new(get.multi_last.iter().map(String::as_str)),
                end,
                Search::Collecting(SubjectCursor::default(), Vec::new()),
            )
        } else if is_page {
            (Filter::new([get.next_by_subj.as_str()]), machine.visible_end(), Search::Next)
        } else if !get.last_by_subj.is_empty() {
            (Filter::new([get.last_by_subj.as_str()]), u64::MAX, Search::Last(None))
        } else {
            let is_exact = get.seq > 0 && get.next_by_subj.is_empty() && get.batch <= 0;
            let search = if get.batch > 0 { Search::Counting(Tally::EMPTY) } else { Search::Next };
            (
                Filter::new([get.next_by_subj.as_str()]),
                if is_exact { start.saturating_add(1) } else { u64::MAX },
                search,
            )
        };
        let positive_or = |amount: i64, default: i64| if amount > 0 { amount } else { default };
        let batch = (get.batch > 0 || !get.multi_last.is_empty()).then(|| BatchAllowance {
            messages: positive_or(get.batch, i64::MAX),
            bytes: positive_or(get.max_bytes, BATCH_BYTES),
        });
        let wants_latest =
            get.multi_last.is_empty() || get.up_to_seq == 0 && end_time.is_none() && !is_pinned;
        Read {
            reply,
            is_direct,
            no_headers: get.no_hdr,
            is_page,
            filter,
            range: start..end,
            start_time: get.start_time,
            end_time,
            searched_end: wants_latest.then(|| machine.end()),
            is_stale: false,
            was_blocked: false,
            search,
            batch,
            pending: 0,
            last_sent: 0,
            sent_at: 0,
        }
    }

    fn client(&self) -> ClientKey {
        let client = self.reply.client;
        (client.ingress.map(|ingress| ingress.node), client.requester.shard, client.requester.slot)
    }

    fn bytes(&self) -> usize {
        2 * size_of::<Read>()
            + self.reply.subject.len()
            + self.filter.bytes()
            + self.batch.map_or(0, |_| 8 * LASTS_MAX)
    }

    fn serve(&mut self, machine: &mut Machine, turn: &mut Turn<'_>) -> Poll<StopReason> {
        if let Some(Time(nanos)) = self.start_time {
            self.range.start = ready!(machine.messages.since(nanos)).unwrap_or(machine.end());
            self.start_time = None;
        }
        if let Some(Time(nanos)) = self.end_time {
            self.range.end = ready!(machine.messages.since(nanos)).unwrap_or(machine.end());
            self.end_time = None;
        }
        let status = loop {
            let sequence = match ready!(self.find(&machine.messages, machine.end(), &mut turn.budget)) {
                Ok(sequence) => sequence,
                Err(status) => break status,
            };
            let to = self.reply.within(&machine.birth.account);
            match turn.reach(to) {
                Reach::Nobody => return Poll::Ready(StopReason::Blocked),
                Reach::Full => {
                    if self.sent_at == 0 {
                        self.sent_at = turn.clock.now;
                    }
                    return Poll::Ready(StopReason::Until(retry_time(self.sent_at, turn.clock.now)));
                }
                Reach::Ready => {}
            }
            let message = match machine.messages.read(sequence, self.batch.is_some() && self.filter.is_all())
            {
                Ok(message) => message,
                Err(ReadError::Cold) => return Poll::Ready(StopReason::AwaitingDisk),
                Err(ReadError::Lost | ReadError::Failing | ReadError::Absent) => {
                    break Status::new(500, "Message Unreadable");
                }
            };
            self.pending = self.pending.saturating_sub(1);
            let jumped =
                jumped_for_sessions(machine.traits.has_sessions, machine.jumps.as_deref(), message.sequence);
            self.send(message, (&machine.config.name, jumped), to, turn);
            self.last_sent = sequence;
            self.range.start = sequence + 1;
            self.sent_at = turn.clock.now;
            let Some(batch) = &mut self.batch else { return Poll::Ready(StopReason::NoMessages) };
            batch.messages -= 1;
            batch.bytes -= (message.subject.len() + message.whole.len()) as i64;
            if batch.messages == 0 || batch.bytes <= 0 {
                self.pending += u64::from(self.is_page);
                break NOT_FOUND;
            }
        };
        self.end(&status, machine, turn);
        Poll::Ready(StopReason::NoMessages)
    }

    /// Returns the next sequence to send. It returns the same one until that message is sent.
    fn find(&mut self, messages: &Messages, end: u64, budget: &mut Budget) -> Poll<Result<u64, Status>> {
        let found = match &mut self.search {
            Search::Last(found) => {
                if let Some(sequence) = *found
                    && !ready!(messages.contains(sequence))
                {
                    *found = None;
                    self.range = 0..u64::MAX;
                    self.searched_end = Some(end);
                }
                // A search over several turns also covers the messages that were stored in the meantime.
                while let Some(searched_end) = self.searched_end {
                    *found = ready!(messages.next_back(&self.filter, &mut self.range, budget)).or(*found);
                    self.range = searched_end..u64::MAX;
                    self.searched_end = (searched_end < end).then_some(end);
                }
                *found
            }
            Search::Next => {
                let found = ready!(messages.next(&self.filter, &mut self.range, budget));
                if let Some(entry) = &found {
                    self.range.start = entry.sequence;
                }
                found.map(|entry| entry.sequence)
            }
            Search::Counting(tally) => {
                ready!(tally.move_to(self.range.start, &self.filter, messages, budget));
                self.pending = tally.count;
                self.search = Search::Next;
                self.range.end = end;
                return self.find(messages, end, budget);
            }
            Search::Collecting(next, lasts) => {
                if self.searched_end.is_some() {
                    self.range.end = end;
                }
                ready!(collect(&self.filter, self.range.end, next, lasts, messages, budget))?;
                lasts.retain(|&last| last >= self.range.start);
                lasts.sort_unstable_by(|one, other| other.cmp(one));
                // A collection starts again when the stream begins to use named rows.
                lasts.dedup();
                self.pending = lasts.len() as u64;
                self.search = Search::Listed(std::mem::take(lasts));
                return self.find(messages, end, budget);
            }
            Search::Listed(lasts) => {
                ready!(budget.take(1));
                while let Some(&last) = lasts.last()
                    && (last < self.range.start || !ready!(messages.contains(last)))
                {
                    self.is_stale |= last >= self.range.start;
                    lasts.pop();
                }
                if let Some(start) =
                    self.searched_end.filter(|&start| start < end && self.is_stale && lasts.is_empty())
                {
                    self.range = start..end;
                    self.searched_end = Some(end);
                    self.is_stale = false;
                    self.search = Search::Collecting(SubjectCursor::default(), Vec::new());
                    return self.find(messages, end, budget);
                }
                return Poll::Ready(lasts.last().copied().ok_or(NOT_FOUND));
            }
        };
        Poll::Ready(found.ok_or(NOT_FOUND))
    }

    fn send(
        &self,
        message: Stored<'_>,
        (stream, jumped): (&str, u64),
        to: Destination<'_>,
        turn: &mut Turn<'_>,
    ) {
        let (block, payload) = message.parts();
        if !self.is_direct {
            let headers = BASE64_STANDARD.encode(if self.no_headers { b"" } else { block });
            let data = BASE64_STANDARD.encode(payload);
            let shown = json!({
                "subject": message.subject, "seq": message.sequence, "time": Time(message.time),
                "hdrs": headers, "data": data,
            });
            return turn.answer(to, "stream_msg_get", Ok(json!({ "message": without_empty(shown, "") })));
        }
        turn.budget.charge(4);
        let sent =
            if self.no_headers { Stored { header_bytes: 0, whole: payload, ..message } } else { message };
        turn.compose(to, b"", Content::stored(sent, stream), |out| {
            if !self.no_headers {
                describe(out, message, stream);
                if jumped > 0 {
                    put(out, format_args!("{JUMPED}: {jumped}\r\n"));
                }
                if self.batch.is_some() {
                    put(
                        out,
                        format_args!(
                            "Nats-Num-Pending: {}\r\nNats-Last-Sequence: {}\r\n",
                            self.pending, self.last_sent
                        ),
                    );
                }
                out.extend_from_slice(b"\r\n");
            }
            out.extend_from_slice(payload);
            out.len() - payload.len()
        });
    }

    /// Sends the last reply: an error, or the end-of-batch status.
    fn end(&self, status: &Status, machine: &Machine, turn: &mut Turn<'_>) {
        let to = self.reply.within(&machine.birth.account);
        let end =
            format_args!("Nats-Num-Pending: {}\r\nNats-Last-Sequence: {}\r\n", self.pending, self.last_sent);
        match (&self.search, *status == NOT_FOUND) {
            (_, is_absent) if !self.is_direct => {
                turn.answer(to, "stream_msg_get", Err(if is_absent { NO_MESSAGE } else { LOST }));
            }
            (search, true) if self.is_page || matches!(search, Search::Listed(_)) => {
                turn.status_with(
                    to,
                    &END_OF_BATCH,
                    format_args!("{end}Nats-UpTo-Sequence: {}\r\n", self.range.end - 1),
                );
            }
            (_, true) if self.last_sent > 0 => turn.status_with(to, &END_OF_BATCH, end),
            _ => turn.status(to, status),
        }
    }
}

/// Adds the last sequence below `end` of each matching subject to `lasts`.
fn collect(
    filter: &Filter,
    end: u64,
    next: &mut SubjectCursor,
    lasts: &mut Vec<u64>,
    messages: &Messages,
    budget: &mut Budget,
) -> Poll<Result<(), Status>> {
    let overflow = ready!(messages.visit_lasts(filter, 0..end, next, budget, |last| {
        lasts.push(last);
        (lasts.len() > LASTS_MAX).then_some(())
    }));
    if overflow.is_some() {
        return Poll::Ready(Err(Status::new(413, "Too Many Results")));
    }
    Poll::Ready(if lasts.is_empty() { Err(Status::new(404, "No Results")) } else { Ok(()) })
}

/// Answers a direct get for the last message of a literal subject. Returns `None`, and sends nothing, if the
/// get has to wait or ends in a status.
pub fn send_cached_last(
    subject: &str,
    to: Destination<'_>,
    machine: &mut Machine,
    turn: &mut Turn<'_>,
) -> Option<()> {
    if turn.budget.is_spent()
        || machine.replication.is_partial()
        || subject.is_empty()
        || !is_literal(subject)
    {
        return None;
    }
    let messages = &mut machine.messages;
    let Hint::At(sequence) = messages.occurrences(messages.subjects.number(subject)?).before(u64::MAX)?
    else {
        return None;
    };
    let message = messages.read(sequence, false).ok()?;
    if turn.reach(to) != Reach::Ready
        || jumped_for_sessions(machine.traits.has_sessions, machine.jumps.as_deref(), sequence) > 0
    {
        return None;
    }
    let stream = &machine.config.name;
    turn.budget.charge(4);
    turn.compose(to, b"", Content::stored(message, stream), |out| {
        let (_, payload) = message.parts();
        describe(out, message, stream);
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(payload);
        out.len() - payload.len()
    });
    Some(())
}

/// Appends a message's headers and the headers that identify it, without the closing empty line.
pub fn describe(out: &mut Vec<u8>, message: Stored<'_>, stream: &str) {
    open_headers(out, message.parts().0);
    out.extend_from_slice(b"Nats-Stream: ");
    out.extend_from_slice(stream.as_bytes());
    out.extend_from_slice(b"\r\nNats-Subject: ");
    out.extend_from_slice(message.subject.as_bytes());
    out.extend_from_slice(b"\r\nNats-Sequence: ");
    decimal::put(out, message.sequence);
    out.extend_from_slice(b"\r\nNats-Time-Stamp: ");
    Time(message.time).put(out);
    out.extend_from_slice(b"\r\n");
}
