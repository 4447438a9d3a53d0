//! Records a shard's events and output, and passes them to a sink in blocks.

use super::answers::{Answers, put};
use super::batch;
use super::filter::Filter;
use super::format::{self, BlockKind, End, Entry, Header, Piece};
use super::payloads::Payloads;
use super::secrets::Secrets;
use super::span::Span;
use ringbolt_shard::MeshBatch;
use ringbolt_shard::Segment;
use ringbolt_shard::auth::Access;
use ringbolt_shard::control::ControlCommand;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::{ConnectionId, Effects, Event, Nanos, Shard, ShardId};
use serde_bytes::Bytes;

/// A block is written when it reaches this size, or on the next tick. A reader can locate damage only to
/// within a block.
const BLOCK_BYTES: usize = 64 << 10;

/// The destination of a capture. Neither method blocks.
pub trait Sink {
    /// Accepts the next bytes of the file.
    fn put(&mut self, bytes: Vec<u8>) -> Result<(), Refused>;
    /// Accepts the last bytes of the file, even if `put` has refused earlier ones.
    fn finish(&mut self, bytes: Vec<u8>);
}

/// Why a sink accepts no more data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refused {
    Overrun,
    Failed,
}

/// Records one shard. Once the capture has ended, it never restarts and only forwards events.
pub struct Recorder {
    shard: ShardId,
    sink: Box<dyn Sink>,
    payloads: Payloads,
    secrets: Secrets,
    answers: Answers,
    /// The filter for each connection's input, by slot.
    filters: Vec<Option<Filter>>,
    block: Vec<u8>,
    records: u32,
    recorded_at: Nanos,
    bytes: u64,
    bytes_max: u64,
    ended: Option<End>,
    spans: Vec<Span>,
    written: Vec<u8>,
}

impl Recorder {
    /// `header` describes the shard before its first event. This function hides the secrets in it.
    pub fn new(header: Header, bytes_max: u64, sink: Box<dyn Sink>) -> Recorder {
        let secrets = Secrets::default();
        let access = hidden(&header.access, &secrets);
        let header = Header { access, ..header };
        let mut recorder = Recorder {
            shard: header.shard,
            sink,
            payloads: header.payloads,
            secrets,
            answers: Answers::new(header.payloads),
            filters: Vec::new(),
            block: Vec::new(),
            records: 0,
            recorded_at: Nanos(0),
            bytes: 0,
            bytes_max,
            ended: None,
            spans: Vec::new(),
            written: Vec::new(),
        };
        let header = serde_json::to_vec(&header).expect("plain data");
        let start = [format::start(), format::block(BlockKind::Header, 0, &header)].concat();
        recorder.put(start);
        recorder
    }

    /// Calls [`Shard::handle`] and records the call. The event is recorded first, so an event that makes the
    /// shard panic is the last one in the file.
    #[inline(never)]
    pub fn handle(&mut self, shard: &mut Shard, now: Nanos, event: Event<'_>, effects: &mut Effects) {
        if self.ended.is_none() {
            self.event(now, &event);
        }
        shard.handle(now, event, effects);
        if self.ended.is_none()
            && let Some(digest) = Answers::effects(effects)
        {
            self.record(now, &Entry::Effects(digest));
        }
    }

    /// Records the result of [`Shard::take_segments`].
    pub fn taken(&mut self, now: Nanos, id: ConnectionId, segments: &[Segment]) {
        if self.ended.is_none() {
            let bytes = segments.iter().map(|segment| segment.bytes().len() as u64).sum();
            let digest = self.answers.taken(id, segments);
            self.record(now, &Entry::Taken(id, bytes, digest));
        }
    }

    /// Records the result of [`Shard::take_batch`].
    pub fn batch(&mut self, now: Nanos, to: ShardId, batch: Option<&MeshBatch>) {
        if self.ended.is_none() {
            let digest = batch.map(|batch| self.answers.batch(batch));
            self.record(now, &Entry::Batch(to, digest));
        }
    }

    /// Records the result of [`Shard::take_control`].
    pub fn posted(&mut self, now: Nanos, to: ShardId, batch: &MeshBatch) {
        if self.ended.is_none() {
            let digest = self.answers.batch(batch);
            self.record(now, &Entry::Posted(to, digest));
        }
    }

    /// Whether the capture is still recording.
    pub fn is_running(&self) -> bool {
        self.ended.is_none()
    }

    /// The length of the file.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn event(&mut self, now: Nanos, event: &Event<'_>) {
        match *event {
            Event::Bytes(id, bytes) => self.received(now, id, bytes),
            Event::Mesh(from, batch) => {
                let mut written = std::mem::take(&mut self.written);
                batch::write(batch, self.payloads, &mut written);
                self.record(now, &Entry::Mesh(from, Bytes::new(&written)));
                written.clear();
                self.written = written;
            }
            Event::Opened(id, opening) => {
                put(&mut self.filters, id, Filter::of_client(opening.dialect));
                self.answers.opened(id, opening.dialect);
                self.record(now, &Entry::Opened(id, opening));
            }
            Event::Closed(id, departure) => {
                if let Some(filter) = self.filters.get_mut(id.slot as usize) {
                    *filter = None;
                }
                self.answers.closed(id);
                self.record(now, &Entry::Closed(id, departure));
            }
            Event::Tick => {
                self.record(now, &Entry::Tick);
                self.write();
            }
            Event::Continue => self.record(now, &Entry::Continue),
            Event::Settings(access, limits) => self.settings(now, access, limits),
            Event::Verified(id, verdict) => self.record(now, &Entry::Verified(id, verdict)),
            Event::Decree(decree) => {
                let mut decree = decree.clone();
                if let (
                    ControlCommand::Publish(message) | ControlCommand::Answer(_, message),
                    Payloads::Lengths,
                ) = (&mut decree, self.payloads)
                {
                    message.payload.fill(0);
                }
                self.record(now, &Entry::Decree(Box::new(decree)));
            }
            Event::Excess(id) => self.record(now, &Entry::Excess(id)),
            Event::Left(id, reason) => self.record(now, &Entry::Left(id, reason)),
            Event::Secured(id, secured) => self.record(now, &Entry::Secured(id, Box::new(secured.clone()))),
            Event::Sent(id) => self.record(now, &Entry::Sent(id)),
            Event::SentPart(id) => self.record(now, &Entry::SentPart(id)),
            Event::MeshRoom(shard) => self.record(now, &Entry::MeshRoom(shard)),
            Event::ReplayLetters(ref numbers) => self.record(now, &Entry::ReplayLetters(numbers.clone())),
            Event::PurgeLetters(ref numbers) => self.record(now, &Entry::PurgeLetters(numbers.clone())),
            Event::ClockSet(epoch) => self.record(now, &Entry::ClockSet(epoch)),
            Event::Turns(length) => self.record(now, &Entry::Turns(length)),
            Event::Brief(id) => self.record(now, &Entry::Brief(id)),
            Event::LameDuck => self.record(now, &Entry::LameDuck),
            Event::Streams(_) => unreachable!("a server with streams is not captured"),
            Event::LinkOpened(..) | Event::Link(_) => unreachable!("a server with links is not captured"),
            Event::Drain => self.record(now, &Entry::Drain),
        }
    }

    fn received(&mut self, now: Nanos, id: ConnectionId, bytes: &[u8]) {
        self.spans.clear();
        match self.filters.get_mut(id.slot as usize) {
            Some(Some(filter)) => filter.cut(bytes, &self.secrets, &mut self.spans),
            // The connection is unknown, so the shard ignores these bytes too.
            _ => self.spans.push(Span::Omitted(bytes.len())),
        }
        let mut written = std::mem::take(&mut self.written);
        let mut rest = bytes;
        for span in &self.spans {
            let (length, piece) = match span {
                Span::Omitted(length) if self.payloads == Payloads::Lengths => {
                    (*length, Piece::Omitted(*length as u32))
                }
                Span::Kept(length) | Span::Omitted(length) => {
                    (*length, Piece::Kept(Bytes::new(&rest[..*length])))
                }
                Span::Held(length) => (*length, Piece::Held(*length as u32)),
                Span::Options(options) => (0, Piece::Options(Bytes::new(options))),
            };
            format::write_piece(&piece, &mut written);
            rest = &rest[length..];
        }
        debug_assert!(rest.is_empty(), "the spans are the bytes");
        self.record(now, &Entry::Bytes(id, Bytes::new(&written)));
        written.clear();
        self.written = written;
    }

    fn settings(&mut self, now: Nanos, access: &Access, limits: &Limits) {
        let settings = (hidden(access, &self.secrets), limits);
        let json = serde_json::to_vec(&settings).expect("plain data");
        self.record(now, &Entry::Settings(Bytes::new(&json)));
    }

    fn record(&mut self, now: Nanos, entry: &Entry<'_>) {
        format::write_record(now.since(self.recorded_at), entry, &mut self.block);
        self.recorded_at = now;
        self.records += 1;
        if self.block.len() >= BLOCK_BYTES {
            self.write();
        }
    }

    /// Passes the buffered records to the sink as one block.
    fn write(&mut self) {
        if self.records == 0 {
            return;
        }
        let block = format::block(BlockKind::Records, self.records, &self.block);
        self.block.clear();
        self.records = 0;
        if self.bytes + block.len() as u64 > self.bytes_max {
            self.end(End::Full);
        } else {
            self.put(block);
        }
    }

    fn put(&mut self, bytes: Vec<u8>) {
        let length = bytes.len() as u64;
        match self.sink.put(bytes) {
            Ok(()) => self.bytes += length,
            Err(Refused::Overrun) => self.end(End::Overrun),
            Err(Refused::Failed) => self.end(End::Failed),
        }
    }

    fn end(&mut self, end: End) {
        if self.ended.replace(end).is_some() {
            return;
        }
        let contents = postcard::to_extend(&end, Vec::new()).expect("a vector takes everything");
        let last = format::block(BlockKind::End, 0, &contents);
        self.bytes += last.len() as u64;
        self.sink.finish(last);
        self.filters = Vec::new();
        self.answers = Answers::new(self.payloads);
        if !matches!(end, End::Stopped | End::Panicked) {
            tracing::warn!(shard = self.shard, bytes = self.bytes, "the capture ended: {end}");
        }
    }
}

/// Flushes the remaining records, so that the file has all of the shard's events even after a panic.
impl Drop for Recorder {
    fn drop(&mut self) {
        if self.ended.is_none() {
            self.write();
        }
        self.end(if std::thread::panicking() { End::Panicked } else { End::Stopped });
    }
}

fn hidden(access: &Access, secrets: &Secrets) -> Access {
    access.with_secrets_hidden(|secret| secrets.hide(secret))
}
