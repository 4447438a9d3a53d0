//! Reads the stored output of a task. Each request names a cursor, so repeating it loses or doubles nothing.

use super::names;
use super::request::pause_after;
use super::status::{State, malformed, state_of};
use super::task::Task;
use crate::client::lock;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::options::after;
use bytes::Bytes;
use ringbolt_protocol::tasks::Verb;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

const PARTIAL_MARK: char = '~';

type Answer = Pin<Box<dyn Future<Output = Result<Message>> + Send>>;

#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum OutputEvent {
    /// The following chunks belong to this attempt. If the step is that of the previous start, the handler
    /// has begun it again, from its last checkpoint, and [`Output::kept`] says which chunks remain valid.
    Start {
        generation: u64,
        step: u64,
        attempt: u64,
    },
    Chunk(Chunk),
    /// Output is missing here.
    Cut(Cut),
}

#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Chunk {
    pub data: Bytes,
    /// With this, [`Task::output`] continues after the chunk.
    pub cursor: String,
    /// The data, with a character that is split between chunks moved into the later one.
    characters: Bytes,
}

/// Why output is missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Cut {
    /// The handler has written more than the server keeps.
    Limit,
    /// The storage was full.
    Full,
    /// The output was stored, and has been removed since.
    Expired,
}

/// The output of one task, for one reader at a time.
pub struct Output {
    task: Task,
    reader: Mutex<Reader>,
}

#[derive(Default)]
struct Reader {
    events: VecDeque<OutputEvent>,
    /// The positions before and after `events`.
    returned: String,
    received: String,
    /// The start of the latest chunk's run.
    run: Option<OutputEvent>,
    /// Output has expired since that chunk, perhaps with the start of another run.
    follows_gap: bool,
    /// The start of a character at the end of the latest chunk.
    partial: Bytes,
    kept: u64,
    state: Option<State>,
    /// The request in flight, which outlasts the calls of `next`, and how long the server may keep it.
    pending: Option<(Duration, Answer)>,
}

impl Chunk {
    /// The data as text, with U+FFFD for invalid UTF-8. A split character comes with its last byte.
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.characters)
    }

    /// The bytes that [`text`](Self::text) decodes.
    #[doc(hidden)]
    pub fn characters(&self) -> &[u8] {
        &self.characters
    }
}

impl Cut {
    pub(super) fn of(answer: &Message) -> Option<Cut> {
        answer.headers.get(names::CUT).map(|reason| match reason {
            "expired" => Cut::Expired,
            "full" => Cut::Full,
            _ => Cut::Limit,
        })
    }
}

impl fmt::Display for Cut {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Cut::Limit => "limit",
            Cut::Full => "full",
            Cut::Expired => "expired",
        })
    }
}

impl Task {
    /// Reads what the task's handlers [write](super::Job::write), from the start or after a cursor. Each
    /// chunk comes once and in order, across reconnects and elections.
    pub fn output(&self, cursor: Option<&str>) -> Result<Output> {
        let cursor = cursor.unwrap_or_default().to_owned();
        let (position, partial) = split_partial(&cursor)?;
        split_cursor(position)?;
        let reader = Reader { received: position.to_owned(), partial, returned: cursor, ..Reader::default() };
        Ok(Output { task: self.clone(), reader: Mutex::new(reader) })
    }

    async fn ask_for_output(self, cursor: String, wait: Duration) -> Result<Message> {
        let cursor = Some(cursor).filter(|cursor| !cursor.is_empty());
        let request = self.read(Verb::Output)?.with_optional(names::CURSOR, cursor)?.waiting(wait)?;
        self.tasks.ask(&request).await
    }
}

impl Output {
    /// The next event, or `None` at the end of a task that has ended. Cancelling this future loses nothing.
    pub async fn next(&self) -> Result<Option<OutputEvent>> {
        self.next_within(names::CENTURY).await
    }

    /// Like `next`, but fails with [`Error::TimedOut`] if the server has had nothing more for this long. With
    /// zero, it reads only what is stored already.
    pub async fn next_within(&self, time: Duration) -> Result<Option<OutputEvent>> {
        let deadline = after(Instant::now(), time);
        let mut is_at_end = false;
        loop {
            let event = self.try_next();
            if event.is_some() || self.state().is_some() {
                return Ok(event);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if is_at_end && left.is_zero() {
                return Err(Error::TimedOut);
            }
            let wait = left.clamp(Duration::from_millis(1), self.task.tasks.longest_wait());
            let cursor = self.cursor();
            let answered = poll_fn(|context| self.poll_answer(context, wait)).await;
            // An empty answer may only have passed a gap.
            is_at_end = answered.is_ok() && self.cursor() == cursor;
            match answered {
                Ok(()) => {}
                Err(error) if !left.is_zero() => pause_after(&self.task.tasks.client, error).await?,
                Err(Error::TimedOut) => return Err(Error::Uncertain("the server has not answered".into())),
                Err(error) => return Err(error),
            }
        }
    }

    /// The next event, if it has been received already.
    pub fn try_next(&self) -> Option<OutputEvent> {
        let mut reader = lock(&self.reader);
        let event = reader.events.pop_front();
        if let Some(OutputEvent::Chunk(chunk)) = &event {
            reader.returned.clone_from(&chunk.cursor);
        }
        event
    }

    /// The position after the chunks that have been returned. Within a UTF-8 character, a cursor ends with
    /// `~` and up to three bytes in hexadecimal, which the client removes before it asks the server.
    pub fn cursor(&self) -> String {
        let reader = lock(&self.reader);
        if reader.events.is_empty() {
            with_partial(&reader.received, &reader.partial)
        } else {
            reader.returned.clone()
        }
    }

    /// Splits a cursor into one that carries no start of a character, and the bytes of that start.
    #[doc(hidden)]
    pub fn split_character(cursor: &str) -> Result<(&str, Bytes)> {
        split_partial(cursor)
    }

    /// After an [`OutputEvent::Start`], how many of that step's chunks remain valid, from its first on. The
    /// viewer should discard the others, which the attempt writes again. Earlier steps always remain.
    pub fn kept(&self) -> u64 {
        lock(&self.reader).kept
    }

    /// The final state of the task, once the last event has been returned.
    pub fn state(&self) -> Option<State> {
        let reader = lock(&self.reader);
        reader.state.filter(|_| reader.events.is_empty())
    }

    fn poll_answer(&self, context: &mut Context<'_>, wait: Duration) -> Poll<Result<()>> {
        let reader = &mut *lock(&self.reader);
        reader.pending.take_if(|(earlier_wait, _)| *earlier_wait > wait);
        let (_, answer) = reader.pending.get_or_insert_with(|| {
            (wait, Box::pin(self.task.clone().ask_for_output(reader.received.clone(), wait)))
        });
        let answer = ready!(answer.as_mut().poll(context));
        reader.pending = None;
        Poll::Ready(reader.accept(&answer?))
    }
}

/// Puts `partial` before the data, and leaves an incomplete last character there.
fn whole_characters(partial: &mut Bytes, data: &Bytes) -> Bytes {
    let mut joined = if partial.is_empty() { data.clone() } else { [&partial[..], data].concat().into() };
    let end = joined.utf8_chunks().last().map_or(&[][..], |last| last.invalid());
    let is_incomplete = std::str::from_utf8(end).is_err_and(|error| error.error_len().is_none());
    *partial = joined.split_off(joined.len() - if is_incomplete { end.len() } else { 0 });
    joined
}

impl Reader {
    fn accept(&mut self, answer: &Message) -> Result<()> {
        let end = answer.headers.get(names::CURSOR).unwrap_or(&self.received).to_owned();
        let chunks = split_payload(answer)?;
        let (base, skipped) = split_cursor(&self.received)?;
        self.state = answer.headers.get(names::STATE).map(|_| state_of(answer)).transpose()?;
        let cut = Cut::of(answer);
        self.returned = with_partial(&self.received, &self.partial);
        if let Some(first) = answer.headers.get(names::CHUNK) {
            let start = OutputEvent::Start {
                generation: names::ordinal(answer, names::GENERATION),
                step: names::ordinal(answer, names::STEP),
                attempt: names::ordinal(answer, names::ATTEMPT),
            };
            if first == "0" || (self.follows_gap && self.run.as_ref() != Some(&start)) {
                self.events.push_back(start.clone());
                self.kept = answer.headers.get(names::KEPT).and_then(|text| text.parse().ok()).unwrap_or(0);
                self.partial.clear();
            }
            self.run = Some(start);
            self.follows_gap = false;
        }
        let count = chunks.len() as u64;
        for (number, data) in (1..).zip(chunks) {
            // The answer's own cursor lies beyond its cut.
            let is_last = number == count && cut.is_none();
            let cursor =
                if is_last { end.clone() } else { format!("{base}+{}", u64::from(skipped) + number) };
            let characters = whole_characters(&mut self.partial, &data);
            let cursor = with_partial(&cursor, &self.partial);
            self.events.push_back(OutputEvent::Chunk(Chunk { data, cursor, characters }));
        }
        if let Some(cut) = cut {
            self.events.push_back(OutputEvent::Cut(cut));
            self.partial.clear();
        }
        self.follows_gap |= cut == Some(Cut::Expired);
        self.received = end;
        Ok(())
    }
}

/// A cursor within a character carries the start of it, so that a viewer who resumes there gets all of it.
fn with_partial(position: &str, partial: &[u8]) -> String {
    let digits = String::from_iter(partial.iter().map(|byte| format!("{byte:02x}")));
    if digits.is_empty() { position.to_owned() } else { format!("{position}{PARTIAL_MARK}{digits}") }
}

/// The reverse of `with_partial`.
fn split_partial(cursor: &str) -> Result<(&str, Bytes)> {
    let (position, digits) = cursor.split_once(PARTIAL_MARK).unwrap_or((cursor, ""));
    let byte = |start| u8::from_str_radix(digits.get(start..start + 2)?, 16).ok();
    let partial: Option<Bytes> = (0..digits.len()).step_by(2).map(byte).collect();
    Ok((position, partial.filter(|bytes| bytes.len() < 4).ok_or_else(|| invalid_cursor(cursor))?))
}

fn invalid_cursor(cursor: &str) -> Error {
    Error::Invalid(format!("{cursor:?} is not a cursor of a task's output"))
}

/// A cursor of the server, and the number of chunks to skip after it.
fn split_cursor(cursor: &str) -> Result<(&str, u32)> {
    let (base, skipped) = cursor.split_once('+').unwrap_or((cursor, "0"));
    Ok((base, skipped.parse().map_err(|_| invalid_cursor(cursor))?))
}

fn split_payload(answer: &Message) -> Result<Vec<Bytes>> {
    let mut rest = answer.payload.clone();
    let mut chunks = Vec::new();
    for length in answer.headers.get(names::LENGTHS).unwrap_or_default().split_terminator(',') {
        let length = length.parse().ok().filter(|length| *length <= rest.len());
        chunks.push(rest.split_to(length.ok_or_else(|| malformed("the chunks do not fit the payload"))?));
    }
    if !rest.is_empty() {
        chunks.push(rest);
    }
    Ok(chunks)
}
