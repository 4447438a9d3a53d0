//! Turns the contents of a nats-server snapshot into the records that a stream imports.

use super::consumers::Saved;
use super::input::{Parsed, Stop, require};
use crate::base::frame;
use crate::base::time::Time;
use crate::config::positions::Positions;
use crate::config::stream::StreamConfig;
use crate::consumer::progress::Update;
use crate::consumer::state::Definition;
use crate::index::duplicates::Duplicates;
use crate::index::sequences::Sequences;
use crate::machine::bookmarks::{FIRED_TO, SUFFIX_SECRET, TENANT_LIMITS, TENANT_TOTALS};
use crate::machine::command::{Birth, FiredTo, Message, Position};
use crate::machine::flags_and_ttl;
use crate::machine::snapshot::{ITEMS_MAX, NUMBER_MAX, Record};
use crate::machine::state::Counters;
use ringbolt_protocol::headers;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// The removals of one transfer, which must fit into a batch of records.
const REMOVED_MAX: usize = 16 << 10;

/// The part of a stream's state that cannot be derived from its messages.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct State {
    pub first_seq: u64,
    pub last_seq: u64,
    pub last_ts: Time,
    pub consumer_count: u64,
    pub ringbolt: Option<Lineage>,
    /// The messages that a staged restore has imported earlier, and that its origin has removed since.
    pub removed: Vec<u64>,
}

/// Lets mirrors and sources recognise a restored origin, and continue exactly. nats-server ignores it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lineage {
    /// When the stream was created, in Unix nanoseconds.
    pub created: u64,
    /// How far the stream has copied each origin, by the origin's key.
    pub positions: BTreeMap<String, Position>,
}

#[derive(Debug)]
pub struct Records {
    config: StreamConfig,
    birth: Birth,
    /// The time of the restore, in Unix nanoseconds.
    unix: u64,
    pub(super) state: State,
    /// The positions that the restore request has supplied.
    pub supplied: Positions,
    counters: Counters,
    /// An import needs the consumers last, so they are queued here.
    consumers: VecDeque<Saved>,
    /// The estimated memory of the consumers that were queued.
    consumer_bytes: usize,
    /// The sequences of the imported messages. A consumer must not wait for acknowledgements of any others.
    pub(super) present: Sequences,
    /// If the restore is staged, the last sequence of its earlier transfers.
    base: Option<u64>,
    /// A message has moved the position of a source since the last [`Record::State`].
    has_moved: bool,
    /// The last [`Record::State`] has been appended.
    is_state_written: bool,
    /// The [`Record::Consumer`] of the first queued consumer has been appended.
    is_definition_written: bool,
    /// The encoded records.
    pub out: Vec<u8>,
}

impl Records {
    /// `state` is used unless the snapshot has its own.
    pub fn new(config: StreamConfig, birth: Birth, state: State, unix: u64) -> Records {
        Records {
            config,
            birth,
            unix,
            state,
            supplied: Positions::default(),
            counters: Counters::default(),
            consumers: VecDeque::new(),
            consumer_bytes: 0,
            present: Sequences::default(),
            base: None,
            has_moved: false,
            is_state_written: false,
            is_definition_written: false,
            out: Vec::new(),
        }
    }

    /// Continues a staged restore, whose stream has these counters.
    pub fn stage(&mut self, counters: &Counters) {
        self.base = Some(counters.last);
        self.counters = Counters { lost: Vec::new(), ..counters.clone() };
        FIRED_TO.remove(&mut self.counters.positions);
        // A stream that was open in between has met its origins, but the snapshot is further.
        for origin in self.config.origins() {
            if let Some(position) = self.counters.positions.get_mut(&origin.key()) {
                *position = Position { sequence: position.sequence, ..Position::default() };
            }
        }
    }

    /// Lets the positions of sources outlast a transfer of a staged restore that gets no further input.
    /// Returns whether it has appended a record.
    pub(super) fn save_positions(&mut self) -> bool {
        let is_due = self.base.is_some() && std::mem::take(&mut self.has_moved);
        if is_due {
            self.append_counters();
        }
        is_due
    }

    /// The approximate memory used.
    pub(super) fn bytes(&self) -> usize {
        self.out.len() + self.consumer_bytes + self.present.heap_bytes()
    }

    /// Sets the stream's state from the snapshot, and restores its lineage if ringbolt wrote the snapshot.
    pub(super) fn begin(&mut self, mut state: State) -> Parsed<()> {
        if self.base.is_some_and(|base| base > 0) {
            require(state.removed.len() <= REMOVED_MAX, "a transfer removes over 16384 messages")?;
            frame::append(&Record::Trim(state.first_seq), &mut self.out);
            for sequence in std::mem::take(&mut state.removed) {
                frame::append(&Record::Remove(sequence), &mut self.out);
            }
        }
        if let Some(Lineage { created, mut positions }) = state.ringbolt.take() {
            let birth = Birth { created, ..self.birth.clone() };
            frame::append(&Record::Begin { name: &self.config.name, birth }, &mut self.out);
            // Keep only the positions of configured origins, because nothing would ever remove the others.
            let keys = self.config.origins().map(|origin| origin.key());
            self.counters.positions = keys.filter_map(|key| positions.remove_entry(&key)).collect();
            if self.config.allow_msg_schedules {
                FIRED_TO.set(&mut self.counters.positions, FIRED_TO.get(&positions).unwrap_or_default());
            }
            positions.retain(|name, _| {
                TENANT_LIMITS.owns(name) || name == TENANT_TOTALS.name() || name == SUFFIX_SECRET.name()
            });
            self.counters.positions.append(&mut positions);
        }
        self.state = state;
        Ok(())
    }

    pub(super) fn add_consumer(&mut self, name: &str, mut saved: Saved) -> Parsed<()> {
        require(crate::config::shared::is_name(name), "a consumer's name is invalid")?;
        let mut open = saved.state.pending.keys().chain(saved.state.redelivered.keys());
        require(
            self.base.is_none_or(|base| open.all(|&sequence| sequence > base)),
            "a consumer awaits a message of an earlier transfer",
        )?;
        saved.config.insert("name".to_owned(), name.into());
        self.consumer_bytes += 8 * serde_json::json!(saved.config).to_string().len()
            + 48 * (saved.state.pending.len() + saved.state.redelivered.len());
        self.consumers.push_back(saved);
        Ok(())
    }

    pub(super) fn add_message(
        &mut self,
        sequence: u64,
        time: u64,
        subject: &[u8],
        headers: &[u8],
        payload: &[u8],
    ) -> Parsed<()> {
        require((self.counters.last + 1..NUMBER_MAX).contains(&sequence), "messages are out of order")?;
        let subject = str::from_utf8(subject)
            .map_err(|_| Stop::Invalid(format!("the subject of message {sequence} is not UTF-8")))?;
        let (flags, ttl_seconds) = flags_and_ttl(headers, &self.config);
        let message = Message { subject, headers, payload };
        let id = headers::find(headers, "Nats-Msg-Id").unwrap_or_default();
        if !id.is_empty() && self.unix.saturating_sub(time) < self.config.duplicate_window as u64 {
            let [low, high] = Duplicates::new(self.birth.seed).hash(id);
            let record = [low, high, sequence, time].map(u64::to_le_bytes);
            frame::append(&Record::Ids(record.as_flattened().into()), &mut self.out);
        }
        frame::append(&Record::Message { sequence, time, flags, ttl_seconds, message }, &mut self.out);
        self.counters.last = sequence;
        self.counters.last_time = time;
        self.counters.last_id = id.to_vec();
        self.present.insert(sequence);
        if !self.config.sources.is_empty()
            && let Some((key, origin_sequence)) = self.source_of(headers)
        {
            self.set_source_sequence(key, origin_sequence);
            self.has_moved = true;
        }
        Ok(())
    }

    /// The key of the source that a message was copied from, and the message's sequence in the origin. The
    /// `Nats-Stream-Source` header has the origin's name, that sequence and, since nats-server 2.10, the
    /// filters and destinations.
    fn source_of(&self, block: &[u8]) -> Option<(String, u64)> {
        let mut fields = str::from_utf8(headers::find(block, "Nats-Stream-Source")?).ok()?.split(' ');
        let name = fields.next()?;
        let sequence = fields.next()?.parse().ok()?;
        let wanted: Vec<&str> = [name].into_iter().chain(fields.take(2)).collect();
        let sources = self.config.sources.iter().filter(|source| name.starts_with(&source.name));
        let key = sources
            .map(|source| source.key())
            .find(|key| key.split(' ').zip(&wanted).all(|(part, wanted)| part == *wanted))?;
        Some((key, sequence))
    }

    /// Sets how far an origin was copied, unless the lineage has supplied the exact position.
    fn set_source_sequence(&mut self, origin: String, sequence: u64) {
        let position = self.counters.positions.entry(origin).or_default();
        if position.created == 0 {
            position.sequence = sequence;
        }
    }

    /// Removes a message if it was imported.
    pub(super) fn remove(&mut self, sequence: u64) {
        if self.present.remove(sequence) {
            frame::append(&Record::Remove(sequence), &mut self.out);
        }
    }

    /// Appends the next of the records that follow the messages. Returns false if none is left.
    pub(super) fn finish(&mut self) -> bool {
        if !self.is_state_written {
            self.is_state_written = true;
            self.append_state();
            return true;
        }
        let Some(saved) = self.consumers.front_mut() else { return false };
        let last = self.counters.last;
        let mut delivered = saved.state.delivered;
        let mut floor = saved.state.ack_floor;
        // A consumer may be saved later than its stream, and must not skip the sequences in between.
        let start = saved.number("opt_start_seq");
        delivered.stream_seq = match delivered.consumer_seq {
            // nats-server 2.10 moves a start beyond the stream back to its end.
            0 if !(1..=last).contains(&delivered.stream_seq) => {
                delivered.stream_seq.min(last).max(start.saturating_sub(1))
            }
            _ => delivered.stream_seq.min(last),
        };
        floor.stream_seq = floor.stream_seq.min(delivered.stream_seq);
        if !self.is_definition_written {
            self.is_definition_written = true;
            let config = serde_json::json!(saved.config).to_string();
            let start = delivered.stream_seq.saturating_add(1);
            // Without a known end, `last_per_subject` skips older messages only if delivery has not begun.
            let default_end = if delivered.consumer_seq == 0 { u64::MAX } else { 1 };
            let end = saved.config["name"].as_str().and_then(|name| self.supplied.consumers.get(name));
            let end = end.copied().unwrap_or(default_end).clamp(1, last.saturating_add(1));
            frame::append(
                &Record::Consumer(Definition { config, created: self.unix, start, end }),
                &mut self.out,
            );
            return true;
        }
        let is_restorable =
            |&(sequence, _): &(u64, _)| sequence <= delivered.stream_seq && self.present.contains(sequence);
        let standings: Vec<_> = std::iter::from_fn(|| saved.pop_standing(self.unix))
            .filter(is_restorable)
            .take(ITEMS_MAX)
            .collect();
        let may_have_more = standings.len() == ITEMS_MAX;
        let name = saved.config["name"].as_str().unwrap_or_default();
        frame::append(&Record::Progress(name, Update { delivered, floor, standings }), &mut self.out);
        if !may_have_more {
            self.is_definition_written = false;
            self.consumers.pop_front();
        }
        true
    }

    fn append_state(&mut self) {
        let last = self.state.last_seq.max(self.state.first_seq.saturating_sub(1));
        if last > self.counters.last {
            self.counters.last = last;
            self.counters.last_id = Vec::new();
            self.counters.last_time = self.state.last_ts.0.max(self.counters.last_time);
        }
        for (source, &sequence) in self.config.sources.iter().zip(&self.supplied.sources) {
            let position = self.counters.positions.entry(source.key()).or_default();
            if position.created == 0 {
                position.sequence = position.sequence.max(sequence);
            }
        }
        if let Some(mirror) = self.config.mirror.as_ref()
            && self.counters.last > 0
        {
            self.set_source_sequence(mirror.key(), self.counters.last);
        }
        if self.config.allow_msg_schedules && FIRED_TO.get(&self.counters.positions).is_none() {
            // nats-server does not save how far schedules have fired, but each firing stored a message.
            let Counters { last: sequence, last_time: time, .. } = self.counters;
            let fired_to = FiredTo { end: sequence.saturating_add(1), sequence, time };
            FIRED_TO.set(&mut self.counters.positions, fired_to);
        }
        self.append_counters();
    }

    fn append_counters(&mut self) {
        let counters = self.counters.clone();
        let messages = self.present.count();
        frame::append(&Record::State { config: "", counters, messages, ids: usize::MAX }, &mut self.out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_restores_only_the_bookmarks_of_tenants_and_suffixes() {
        let names = [" clock", " limits", " limits acme 5/1m", " suffix secret", "origin"];
        let positions = names.iter().map(|&name| (name.to_owned(), Position::default())).collect();
        let birth = Birth { account: "A".to_owned(), created: 1, seed: 1 };
        let mut records = Records::new(StreamConfig::default(), birth, State::default(), 2);
        records.begin(State { ringbolt: Some(Lineage { created: 1, positions }), ..State::default() }).ok();
        assert!(records.counters.positions.keys().eq(&names[1..4]));
    }
}
