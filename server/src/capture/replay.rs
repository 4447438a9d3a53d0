//! Runs a captured shard again and compares its output with the recorded digests.

use super::answers::Answers;
use super::batch;
use super::format::{Capture, Digest, End, Entry, Place};
use ringbolt_shard::Segment;
use ringbolt_shard::internal::mesh::{Read, Record};
use ringbolt_shard::internal::router::{IndexedPattern, SharedIndex};
use ringbolt_shard::{Effects, Event, Nanos, Shard};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The result of a replay.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// All events produced the recorded output.
    Same {
        events: u64,
    },
    /// All events produced the recorded output until the last one panicked, as it did in the server.
    Panicked {
        events: u64,
    },
    Differs(Difference),
}

/// The first record for which the replay's output differs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    pub place: Place,
    pub at: Nanos,
    /// A description of the record and of what the replay did.
    pub what: String,
}

struct Replay<'c> {
    capture: &'c Capture<'c>,
    shard: Shard,
    /// Filled from the captured batches, in place of the other shards.
    index: SharedIndex,
    answers: Answers,
    effects: Effects,
    /// The position, time and effects digest of the last event, until its `Effects` record is compared.
    asked: Option<(Place, Nanos, Digest)>,
    segments: Vec<Segment>,
    received: Vec<u8>,
    held: usize,
    events: u64,
}

/// The pattern and sequence of an announcement for the shared index, and whether it begins the interest.
fn indexed_interest(record: Read<'_>) -> Option<(IndexedPattern<&str>, u64, bool)> {
    let Read::Control(Record::Interest { sequence, account, count, pattern, group: None }) = record else {
        return None;
    };
    Some((IndexedPattern::new(account, pattern)?, sequence, count > 0))
}

/// Runs a capture to its end or to the first difference. `watch` sees each record before it is run.
pub fn replay(capture: &Capture<'_>, mut watch: impl FnMut(Place, Nanos, &Entry<'_>)) -> Outcome {
    let index = SharedIndex::new(capture.header.hash_seed);
    let mut replay = Replay {
        capture,
        shard: capture.header.shard(&index),
        index,
        answers: Answers::new(capture.header.payloads),
        effects: Effects::default(),
        asked: None,
        segments: Vec::new(),
        received: Vec::new(),
        held: 0,
        events: 0,
    };
    for (place, at, entry) in capture.records() {
        watch(place, at, &entry);
        // If the recorded shard panicked, the replay panics too.
        let run = catch_unwind(AssertUnwindSafe(|| replay.run(place, at, &entry)));
        let differs = |what| Outcome::Differs(Difference { place, at, what });
        match run {
            Ok(Ok(())) => {}
            Ok(Err(difference)) => return Outcome::Differs(difference),
            Err(_) if capture.end == Some(End::Panicked) && place.record + 1 == capture.records => {
                return Outcome::Panicked { events: replay.events + 1 };
            }
            Err(_) => return differs(format!("{}: the replay panics", describe(&entry))),
        }
    }
    match replay.asked {
        // The file may end between an event and its effects, unless the shard stopped normally.
        Some((place, at, _)) if capture.end == Some(End::Stopped) => {
            Outcome::Differs(Difference { place, at, what: "the replay has extra effects".to_owned() })
        }
        _ => Outcome::Same { events: replay.events },
    }
}

impl Replay<'_> {
    fn run(&mut self, place: Place, at: Nanos, entry: &Entry<'_>) -> Result<(), Difference> {
        let differs =
            |what: String| Err(Difference { place, at, what: format!("{}: {what}", describe(entry)) });
        if let Entry::Effects(recorded) = entry {
            return match self.asked.take() {
                Some((_, _, digest)) if digest == *recorded => Ok(()),
                Some(_) => differs("the replay has different effects".to_owned()),
                None => differs("the replay has no effects".to_owned()),
            };
        }
        if let Some((place, at, _)) = self.asked.take() {
            let what = "this event has effects in the replay, but none in the capture".to_owned();
            return Err(Difference { place, at, what });
        }
        match entry {
            Entry::Taken(id, bytes, recorded) => {
                let taken = self.shard.take_segments(at, *id, &mut self.segments) as u64;
                let digest = self.answers.taken(*id, &self.segments);
                self.segments.drain(..).for_each(|segment| self.shard.recycle(segment));
                match (taken, digest) == (*bytes, *recorded) {
                    true => Ok(()),
                    false if taken == *bytes => differs("the replay sends different bytes".to_owned()),
                    false => differs(format!("the replay sends {taken} bytes")),
                }
            }
            Entry::Batch(to, recorded) => {
                let batch = self.shard.take_batch(*to);
                let digest = batch.as_ref().map(|batch| self.answers.batch(batch));
                match digest == *recorded {
                    true => Ok(()),
                    false if digest.is_none() => differs("the replay has no batch".to_owned()),
                    false => differs("the replay's batch differs".to_owned()),
                }
            }
            Entry::Posted(to, recorded) => match self.shard.take_control(*to) {
                Some(batch) if self.answers.batch(&batch) == *recorded => Ok(()),
                Some(_) => differs("the replay's control records differ".to_owned()),
                None => differs("the replay has no control records".to_owned()),
            },
            event => match self.event(at, event) {
                true => {
                    self.asked = Answers::effects(&self.effects).map(|digest| (place, at, digest));
                    self.effects.clear();
                    self.events += 1;
                    Ok(())
                }
                false => differs("the settings cannot be read".to_owned()),
            },
        }
    }

    /// Passes an event to the shard. Returns whether the record could be decoded.
    fn event(&mut self, at: Nanos, entry: &Entry<'_>) -> bool {
        match *entry {
            Entry::Bytes(id, pieces) => {
                self.received.clear();
                self.capture.bytes(pieces, &mut self.held, &mut self.received);
                self.shard.handle(at, Event::Bytes(id, &self.received), &mut self.effects);
            }
            Entry::Mesh(from, records) => {
                let Some(batch) = batch::read(records) else { return false };
                let announced = || batch.records().filter_map(indexed_interest);
                for (pattern, sequence, begins) in announced() {
                    self.index.announce(pattern, from, sequence, begins);
                }
                self.shard.handle(at, Event::Mesh(from, &batch), &mut self.effects);
                announced().for_each(|(pattern, sequence, _)| self.index.prune(pattern, from, sequence));
            }
            Entry::Settings(json) => {
                let Ok((access, limits)) = serde_json::from_slice(json) else { return false };
                self.shard.handle(at, Event::Settings(&access, &limits), &mut self.effects);
            }
            Entry::Opened(id, opening) => {
                self.answers.opened(id, opening.dialect);
                self.shard.handle(at, Event::Opened(id, opening), &mut self.effects);
            }
            Entry::Secured(id, ref secured) => {
                self.shard.handle(at, Event::Secured(id, secured), &mut self.effects);
            }
            Entry::Decree(ref decree) => self.shard.handle(at, Event::Decree(decree), &mut self.effects),
            Entry::Closed(id, departure) => {
                self.answers.closed(id);
                self.shard.handle(at, Event::Closed(id, departure), &mut self.effects);
            }
            ref plain => {
                let Some(event) = plain_event(plain) else { return false };
                self.shard.handle(at, event, &mut self.effects);
            }
        }
        true
    }
}

/// Converts the records that need no decoding into events.
fn plain_event(entry: &Entry<'_>) -> Option<Event<'static>> {
    Some(match *entry {
        Entry::Verified(id, verdict) => Event::Verified(id, verdict),
        Entry::Excess(id) => Event::Excess(id),
        Entry::Left(id, reason) => Event::Left(id, reason),
        Entry::Sent(id) => Event::Sent(id),
        Entry::SentPart(id) => Event::SentPart(id),
        Entry::MeshRoom(shard) => Event::MeshRoom(shard),
        Entry::Tick => Event::Tick,
        Entry::Continue => Event::Continue,
        Entry::ReplayLetters(ref numbers) => Event::ReplayLetters(numbers.clone()),
        Entry::PurgeLetters(ref numbers) => Event::PurgeLetters(numbers.clone()),
        Entry::ClockSet(epoch) => Event::ClockSet(epoch),
        Entry::Turns(length) => Event::Turns(length),
        Entry::Brief(id) => Event::Brief(id),
        Entry::LameDuck => Event::LameDuck,
        Entry::Drain => Event::Drain,
        _ => return None,
    })
}

/// Describes a record for the user.
pub fn describe(entry: &Entry<'_>) -> String {
    match entry {
        Entry::Bytes(id, pieces) => format!("{} bytes received by {id:?}, as recorded", pieces.len()),
        Entry::Mesh(from, records) => format!("batch from shard {from}, {} bytes as recorded", records.len()),
        Entry::Settings(_) => "settings reloaded".to_owned(),
        Entry::Taken(id, bytes, _) => format!("{bytes} bytes sent to {id:?}"),
        Entry::Batch(to, Some(_)) => format!("batch taken for shard {to}"),
        Entry::Batch(to, None) => format!("no batch taken for shard {to}"),
        Entry::Posted(to, _) => format!("control records posted to shard {to}"),
        Entry::Effects(_) => "effects of the previous event".to_owned(),
        other => format!("{other:?}"),
    }
}
