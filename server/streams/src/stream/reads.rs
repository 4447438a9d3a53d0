//! Messages that are asked for without a consumer: one, a batch, or the last of many subjects.

use crate::api::requests::Get;
use crate::base::budget::Budget;
use crate::base::error::{Error, LOST, NO_MESSAGE, TOO_MANY};
use crate::base::filter::Filter;
use crate::base::headers::{put, put_headers};
use crate::base::json::without_empty;
use crate::base::node::NodeId;
use crate::base::scheduler::earliest;
use crate::base::time::Time;
use crate::consumer::delivery::{Halt, retry_time};
use crate::context::content::{Content, Status};
use crate::context::host::Reach;
use crate::context::reply::{Destination, Reply};
use crate::context::turn::Turn;
use crate::index::messages::{Messages, Stored, Unread};
use crate::index::search::SubjectCursor;
use crate::index::tally::Tally;
use crate::machine::state::Machine;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::task::{Poll, ready};

/// Reads that wait for the disk at once. More would evict each other's pages before using them.
const COLD_MAX: usize = 64;
const LASTS_MAX: usize = 1024;
const BATCH_BYTES: i64 = 64 << 20;
const END_OF_BATCH: Status = Status::new(204, "EOB");
const NOT_FOUND: Status = Status::new(404, "Message Not Found");

/// The node, shard and slot of a client's connection.
type ClientKey = (Option<NodeId>, u16, u32);

#[derive(Debug)]
enum Search {
    Last(Option<u64>),
    Next,
    /// A batch counts its messages before it begins.
    Counting(Tally),
    /// The subjects from that one on are yet to be looked at.
    Collecting(SubjectCursor, Vec<u64>),
    /// The highest first.
    Listed(Vec<u64>),
}

#[derive(Debug)]
pub struct Read {
    reply: Reply,
    /// It is answered with the message itself, not with JSON.
    is_direct: bool,
    no_headers: bool,
    filter: Filter,
    range: Range<u64>,
    /// Times that are yet to be turned into the start and the end of the range.
    times: [Option<Time>; 2],
    search: Search,
    /// The stream's end when a search for the latest messages began, and whether one was replaced since.
    searched_end: Option<u64>,
    is_stale: bool,
    /// It has waited for its receiver.
    has_rested: bool,
    /// Of a batch: messages and bytes that may still be sent.
    batch: Option<(i64, i64)>,
    /// What matches and was not sent, the last that was, and when.
    pending: u64,
    previous: u64,
    sent_at: u64,
}

#[derive(Debug, Default)]
pub struct Reads {
    ready: VecDeque<Read>,
    cold: Vec<Read>,
    /// Their receivers have no room.
    resting: Vec<Read>,
    rested: Option<u64>,
    /// The bytes of the reads that have waited for their receivers, by client and in total.
    by_client: BTreeMap<ClientKey, usize>,
    rested_bytes: usize,
    pub bytes: usize,
}

impl Reads {
    /// A client that does not read its answers may have as much waiting as it leaves to others.
    pub fn push(&mut self, read: Read, turn: &mut Turn<'_>) -> Result<(), Error> {
        let most = if turn.common.is_tight { 0 } else { turn.common.settings.backlog_bytes_max() / 2 };
        if let Some(&own) = self.by_client.get(&read.client()) {
            turn.slow_down(read.reply.client, read.bytes());
            TOO_MANY.when(own > most.saturating_sub(self.rested_bytes))?;
        }
        TOO_MANY.when(self.bytes > turn.requests_overflow_bytes())?;
        self.bytes += read.bytes();
        self.ready.push_back(read);
        Ok(())
    }

    /// The reads that wait for the server, and not for a client.
    pub fn active_bytes(&self) -> usize {
        self.bytes - self.rested_bytes
    }

    fn rest(&mut self, mut read: Read, due: u64) {
        if !std::mem::replace(&mut read.has_rested, true) {
            *self.by_client.entry(read.client()).or_default() += read.bytes();
            self.rested_bytes += read.bytes();
        }
        self.rested = earliest([self.rested, Some(due)]);
        self.resting.push(read);
    }

    fn forget(&mut self, read: &Read) {
        let bytes = read.bytes();
        self.bytes -= bytes;
        let Some(own) = self.by_client.get_mut(&read.client()).filter(|_| read.has_rested) else { return };
        (*own, self.rested_bytes) = (*own - bytes, self.rested_bytes - bytes);
        if *own == 0 {
            self.by_client.remove(&read.client());
        }
    }

    pub fn resume_after_read(&mut self) {
        self.cold.drain(..).rev().for_each(|read| self.ready.push_front(read));
    }

    /// Their stream was deleted.
    pub fn give_up(&mut self, machine: &Machine, turn: &mut Turn<'_>) {
        while !turn.budget.is_spent()
            && let Some(read) =
                self.ready.pop_front().or_else(|| self.cold.pop()).or_else(|| self.resting.pop())
        {
            self.forget(&read);
            read.end(&NOT_FOUND, machine, turn);
        }
    }

    /// Returns when there is more to do.
    pub fn serve(&mut self, machine: &mut Machine, turn: &mut Turn<'_>) -> Option<u64> {
        if self.rested.take_if(|due| *due <= turn.clock.now).is_some() {
            self.ready.extend(self.resting.drain(..));
        }
        while !turn.budget.is_spent()
            && self.cold.len() < COLD_MAX
            && let Some(mut read) = self.ready.pop_front()
        {
            machine.messages.take_miss();
            match read.serve(machine, turn) {
                Poll::Pending if machine.messages.take_miss() => self.cold.push(read),
                Poll::Pending => self.ready.push_back(read),
                Poll::Ready(Halt::Cold) => self.cold.push(read),
                Poll::Ready(Halt::Until(due)) => self.rest(read, due),
                Poll::Ready(Halt::Dry | Halt::Blocked) => self.forget(&read),
            }
        }
        if self.bytes == 0 && self.ready.capacity() > 1024 {
            *self = Reads::default();
        }
        if self.ready.is_empty() || self.cold.len() >= COLD_MAX { self.rested } else { Some(0) }
    }
}

impl Read {
    pub fn new(get: &Get, reply: Reply, is_direct: bool, machine: &Machine) -> Read {
        let (start, times) =
            (get.seq, [get.start_time, get.up_to_time.filter(|_| !get.multi_last.is_empty())]);
        // Unless publishing replaces messages, a read can keep to one moment between two atomic batches.
        let config = &machine.config;
        let is_pinned = config.allow_atomic && config.max_msgs_per_subject < 0 && !config.allow_rollup_hdrs;
        let (filter, end, search) = if !get.multi_last.is_empty() {
            let end = if get.up_to_seq > 0 { get.up_to_seq.saturating_add(1) } else { machine.visible_end() };
            (
                Filter::new(get.multi_last.iter().map(String::as_str)),
                end,
                Search::Collecting(SubjectCursor::default(), Vec::new()),
            )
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
        let or = |amount: i64, default: i64| if amount > 0 { amount } else { default };
        let batch = (get.batch > 0 || !get.multi_last.is_empty())
            .then(|| (or(get.batch, i64::MAX), or(get.max_bytes, BATCH_BYTES)));
        Read {
            reply,
            is_direct,
            no_headers: get.no_hdr,
            filter,
            range: start..end,
            times,
            searched_end: (get.multi_last.is_empty()
                || get.up_to_seq == 0 && times[1].is_none() && !is_pinned)
                .then(|| machine.end()),
            is_stale: false,
            has_rested: false,
            search,
            batch,
            pending: 0,
            previous: 0,
            sent_at: 0,
        }
    }

    fn client(&self) -> ClientKey {
        let client = self.reply.client;
        (client.ingress.map(|ingress| ingress.node), client.requester.shard, client.requester.slot)
    }

    fn bytes(&self) -> usize {
        let patterns =
            self.filter.literals.iter().chain(&self.filter.wildcards).map(|pattern| 48 + pattern.len());
        2 * size_of::<Read>()
            + self.reply.subject.len()
            + patterns.sum::<usize>()
            + self.batch.map_or(0, |_| 8 * LASTS_MAX)
    }

    fn serve(&mut self, machine: &mut Machine, turn: &mut Turn<'_>) -> Poll<Halt> {
        for (time, bound) in self.times.iter_mut().zip([&mut self.range.start, &mut self.range.end]) {
            if let Some(Time(nanos)) = *time {
                (*bound, *time) = (ready!(machine.messages.since(nanos)).unwrap_or(machine.end()), None);
            }
        }
        let status = loop {
            let sequence = match ready!(self.find(&machine.messages, machine.end(), &mut turn.budget)) {
                Ok(sequence) => sequence,
                Err(status) => break status,
            };
            let to = self.reply.within(&machine.birth.account);
            match turn.reach(to) {
                Reach::Nobody => return Poll::Ready(Halt::Blocked),
                Reach::Full => {
                    self.sent_at = if self.sent_at == 0 { turn.clock.now } else { self.sent_at };
                    return Poll::Ready(Halt::Until(retry_time(self.sent_at, turn.clock.now)));
                }
                Reach::Ready => {}
            }
            let message = match machine.messages.read(sequence, self.batch.is_some() && self.filter.is_all())
            {
                Ok(message) => message,
                Err(Unread::Cold) => return Poll::Ready(Halt::Cold),
                Err(Unread::Lost | Unread::Failing | Unread::Absent) => {
                    break Status::new(500, "Message Unreadable");
                }
            };
            self.pending = self.pending.saturating_sub(1);
            self.send(message, &machine.config.name, to, turn);
            (self.previous, self.range.start, self.sent_at) = (sequence, sequence + 1, turn.clock.now);
            let Some((messages, bytes)) = &mut self.batch else { return Poll::Ready(Halt::Dry) };
            (*messages, *bytes) =
                (*messages - 1, *bytes - (message.subject.len() + message.whole.len()) as i64);
            if *messages == 0 || *bytes <= 0 {
                break NOT_FOUND;
            }
        };
        self.end(&status, machine, turn);
        Poll::Ready(Halt::Dry)
    }

    /// The next to be sent, which is found again until it was.
    fn find(&mut self, messages: &Messages, end: u64, budget: &mut Budget) -> Poll<Result<u64, Status>> {
        let found = match &mut self.search {
            Search::Last(found) => {
                if let Some(sequence) = *found
                    && !ready!(messages.contains(sequence))
                {
                    (*found, self.range, self.searched_end) = (None, 0..u64::MAX, Some(end));
                }
                // A long search ends with the messages that were stored meanwhile.
                while let Some(searched_end) = self.searched_end {
                    *found = ready!(messages.next_back(&self.filter, &mut self.range, budget)).or(*found);
                    (self.range, self.searched_end) =
                        (searched_end..u64::MAX, (searched_end < end).then_some(end));
                }
                *found
            }
            Search::Next => {
                let found = ready!(messages.next(&self.filter, &mut self.range, budget));
                found.map(|entry| entry.sequence).inspect(|&sequence| self.range.start = sequence)
            }
            Search::Counting(tally) => {
                ready!(tally.move_to(self.range.start, &self.filter, messages, budget));
                (self.pending, self.search, self.range.end) = (tally.count, Search::Next, end);
                return self.find(messages, end, budget);
            }
            Search::Collecting(next, lasts) => {
                if self.searched_end.is_some() {
                    self.range.end = end;
                }
                ready!(collect(&self.filter, self.range.end, (next, lasts), messages, budget))?;
                lasts.retain(|&last| last >= self.range.start);
                lasts.sort_unstable_by(|one, other| other.cmp(one));
                (self.pending, self.search) = (lasts.len() as u64, Search::Listed(std::mem::take(lasts)));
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
                    (self.range, self.searched_end, self.is_stale) = (start..end, Some(end), false);
                    self.search = Search::Collecting(SubjectCursor::default(), Vec::new());
                    return self.find(messages, end, budget);
                }
                return Poll::Ready(lasts.last().copied().ok_or(NOT_FOUND));
            }
        };
        Poll::Ready(found.ok_or(NOT_FOUND))
    }

    fn send(&self, message: Stored<'_>, stream: &str, to: Destination<'_>, turn: &mut Turn<'_>) {
        let (block, payload) = message.parts();
        if !self.is_direct {
            let [headers, data] = [if self.no_headers { b"" } else { block }, payload]
                .map(|bytes| BASE64_STANDARD.encode(bytes));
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
                if self.batch.is_some() {
                    put(
                        out,
                        format_args!(
                            "Nats-Num-Pending: {}\r\nNats-Last-Sequence: {}\r\n",
                            self.pending, self.previous
                        ),
                    );
                }
                out.extend_from_slice(b"\r\n");
            }
            out.extend_from_slice(payload);
            out.len() - payload.len()
        });
    }

    fn end(&self, status: &Status, machine: &Machine, turn: &mut Turn<'_>) {
        let to = self.reply.within(&machine.birth.account);
        let end =
            format_args!("Nats-Num-Pending: {}\r\nNats-Last-Sequence: {}\r\n", self.pending, self.previous);
        match (&self.search, *status == NOT_FOUND) {
            (_, is_absent) if !self.is_direct => {
                turn.answer(to, "stream_msg_get", Err(if is_absent { NO_MESSAGE } else { LOST }));
            }
            (Search::Listed(_), true) => {
                turn.status_with(
                    to,
                    &END_OF_BATCH,
                    format_args!("{end}Nats-UpTo-Sequence: {}\r\n", self.range.end - 1),
                );
            }
            (_, true) if self.previous > 0 => turn.status_with(to, &END_OF_BATCH, end),
            _ => turn.status(to, status),
        }
    }
}

/// The last sequence below `end` of each subject that matches.
fn collect(
    filter: &Filter,
    end: u64,
    (next, lasts): (&mut SubjectCursor, &mut Vec<u64>),
    messages: &Messages,
    budget: &mut Budget,
) -> Poll<Result<(), Status>> {
    while let Some(last) = ready!(messages.next_last(filter, 0..end, next, budget)) {
        lasts.push(last);
        if lasts.len() > LASTS_MAX {
            return Poll::Ready(Err(Status::new(413, "Too Many Results")));
        }
    }
    Poll::Ready(if lasts.is_empty() { Err(Status::new(404, "No Results")) } else { Ok(()) })
}

/// Appends a message's headers and those that say which it is, without the line that ends them.
pub fn describe(out: &mut Vec<u8>, message: Stored<'_>, stream: &str) {
    let (Stored { subject, sequence, .. }, time) = (message, Time(message.time));
    let lines = format_args!(
        "Nats-Stream: {stream}\r\nNats-Subject: {subject}\r\nNats-Sequence: {sequence}\r\n\
         Nats-Time-Stamp: {time}"
    );
    put_headers(out, message.parts().0, lines);
    out.truncate(out.len() - 2);
}
