//! Keeps a late copy of a device's will or state from replacing what a later login of it has retained.

use super::entries::{self, Entry};
use crate::bus::mqtt::store_requests::{Page, StoreAnswer, StoreRequest};
use crate::clients::mqtt::pipeline::EXPECTED_SEQUENCE;
use crate::clients::mqtt::record::StoredMessage;
use crate::clients::mqtt::stamp::{COMPARISONS_MAX, Stamp};
use crate::event::turn::Turn;
use ringbolt_streams::mqtt_protocol::{QUEUED, RETAINED};

/// A write that waits while its states are compared with the retained ones.
#[derive(Debug)]
pub(super) struct Comparison {
    entries: Vec<Entry>,
    /// The index and the stamp of each state that is not compared yet. The last is next.
    states: Vec<(usize, Stamp)>,
    round: u8,
}

pub(super) fn stamp_of(entry: &Entry) -> Option<Stamp> {
    let (message, _) = StoredMessage::decode(&entry.body).filter(|_| entry.prefix == RETAINED)?;
    Stamp::read(message.publisher)
}

fn copied_states(entries: &[Entry]) -> Vec<(usize, Stamp)> {
    let stamps = entries.iter().enumerate().filter_map(|(index, entry)| Some((index, stamp_of(entry)?)));
    stamps.filter(|(_, stamp)| stamp.is_copied_state()).collect()
}

impl Comparison {
    /// Returns `None` for a request without copied states.
    pub fn of(request: &StoreRequest, turn: &mut Turn<'_>) -> Option<Comparison> {
        let StoreRequest::Write { batch, record: None } = request else { return None };
        let entries = entries::unpack(batch, turn)?;
        let states = copied_states(&entries);
        (!states.is_empty()).then_some(Comparison { entries, states, round: 1 })
    }

    /// The next read, or at last the write of what remains.
    pub fn next_request(&self, turn: &mut Turn<'_>) -> StoreRequest {
        if let Some(&(index, _)) = self.states.last() {
            return StoreRequest::ReadRetained { pattern: self.entries[index].name.clone(), from: 1 };
        }
        StoreRequest::Write { batch: entries::pack(self.entries.clone(), turn), record: None }
    }

    /// Returns the next request, or `None` if the answer is the write's last.
    pub fn on_answer(&mut self, answer: &StoreAnswer, turn: &mut Turn<'_>) -> Option<StoreRequest> {
        match answer {
            StoreAnswer::Retained(page) => self.on_retained(page, turn),
            StoreAnswer::Conflict if self.round < COMPARISONS_MAX => {
                turn.charge(self.entries.len());
                self.round += 1;
                self.states = copied_states(&self.entries);
            }
            _ => return None,
        }
        Some(self.next_request(turn))
    }

    fn on_retained(&mut self, page: &Page, turn: &mut Turn<'_>) {
        let Some((index, stamp)) = self.states.pop() else { return };
        let retained = page.messages.back().and_then(|retained| StoredMessage::decode(&retained.bytes));
        let current = retained.and_then(|(message, _)| Stamp::read(message.publisher));
        turn.charge(4);
        let conditions = &mut self.entries[index].conditions;
        conditions.retain(|(name, _)| name != EXPECTED_SEQUENCE);
        if !current.is_some_and(|current| stamp.is_outdated_by(current)) {
            if self.round < COMPARISONS_MAX {
                let sequence = page.messages.back().map_or(0, |retained| retained.sequence);
                conditions.push((EXPECTED_SEQUENCE.to_owned(), sequence.to_string()));
            }
            return;
        }
        // The queued copy of a will directly precedes the retained one.
        if let [.., queued, will] = &mut self.entries[..=index]
            && stamp.is_will()
            && queued.prefix == QUEUED
            && queued.name == will.name
            && will.has_payload_of(queued)
        {
            queued.discard();
        }
        self.entries[index].discard();
    }
}
