//! Applies an account's subject mappings to a message that enters the account.

use super::Bus;
use crate::base::ids::AccountId;
use crate::budget::steps::{steps_of, steps_of_text};
use crate::event::turn::Turn;
use crate::metrics::Counter;
use ringbolt_protocol::command::{Publish, SubjectRef};
use ringbolt_protocol::headers::{self, RESULT};
use ringbolt_protocol::subject::Subject;

#[derive(Debug)]
pub enum Mapped {
    /// No mapping matches.
    No,
    To(String),
    /// The drop has been counted.
    Dropped,
}

/// The parts of a message that mappings change.
#[derive(Clone, Copy)]
pub struct Mappable<'a> {
    pub subject: &'a [u8],
    pub header_bytes: usize,
    /// The header block and the body.
    pub payload: &'a [u8],
}

impl<'a> Mappable<'a> {
    pub fn new(subject: &'a [u8], publish: &Publish<'a>) -> Mappable<'a> {
        Mappable { subject, header_bytes: publish.header_bytes as usize, payload: publish.payload }
    }

    /// The publish with these parts.
    pub fn of(self, publish: &Publish<'a>) -> Publish<'a> {
        let subject = SubjectRef::Literal(self.subject);
        Publish { subject, header_bytes: self.header_bytes as u32, payload: self.payload, ..*publish }
    }

    /// Whether the payload is still this one, and so is still in the input buffer.
    pub fn has_payload(self, payload: &[u8]) -> bool {
        std::ptr::eq(self.payload, payload)
    }
}

impl Bus {
    /// If a mapping matches a message's subject or result subject, calls `publish` with the new message, or
    /// with `None` for a dropped one, and returns true. `publish` starts again with the checks of a new
    /// message, but is not mapped again.
    pub fn with_mapping(
        &mut self,
        account: AccountId,
        message: Mappable<'_>,
        turn: &mut Turn<'_>,
        publish: impl FnOnce(Option<Mappable<'_>>, &mut Bus, &mut Turn<'_>),
    ) -> bool {
        if self.unmapped.is_some() {
            return false;
        }
        let (block, body) = message.payload.split_at(message.header_bytes);
        let mut rewritten = self.map_result_subject(account, block, turn);
        let mapped = self.map_subject(account, message.subject, turn);
        let subject = match &mapped {
            Mapped::No if rewritten.is_none() => return false,
            Mapped::No => Some(message.subject),
            Mapped::To(subject) => Some(subject.as_bytes()),
            Mapped::Dropped => None,
        };
        let header_bytes = rewritten.as_ref().map_or(block.len(), Vec::len);
        if let Some(whole) = &mut rewritten {
            turn.charge(steps_of(body.len()));
            whole.extend_from_slice(body);
        }
        let payload = rewritten.as_deref().unwrap_or(message.payload);
        self.unmapped = Some(message.subject.to_vec());
        publish(subject.map(|subject| Mappable { subject, header_bytes, payload }), self, turn);
        self.unmapped = None;
        true
    }

    /// Returns a new header block if a mapping matches its result subject. A mapping that drops messages
    /// removes the header.
    pub fn map_result_subject(
        &self,
        account: AccountId,
        block: &[u8],
        turn: &mut Turn<'_>,
    ) -> Option<Vec<u8>> {
        self.accounts.mappings.of(account)?;
        let (named, None) = headers::result_subjects(block)? else { return None };
        let subject = match self.map_subject(account, named, turn) {
            Mapped::No => return None,
            Mapped::To(subject) => subject,
            Mapped::Dropped => String::new(),
        };
        turn.charge(steps_of_text(block.len()));
        let mut mapped = Vec::new();
        headers::with(block, &[(RESULT, subject.as_bytes())], &mut mapped);
        Some(mapped)
    }

    pub fn map_subject(&self, account: AccountId, subject: &[u8], turn: &mut Turn<'_>) -> Mapped {
        let Some(table) = self.accounts.mappings.of(account) else { return Mapped::No };
        let Ok(subject) = Subject::relaxed(subject).map(|valid| valid.as_str()) else { return Mapped::No };
        turn.charge(table.steps(subject));
        let Some(rule) = table.find(subject) else { return Mapped::No };
        let mapped = rule.apply(subject, &self.sinks.links.view.name.text, turn.random);
        turn.charge(rule.steps() + steps_of_text(mapped.as_ref().map_or(subject.len(), String::len)));
        turn.counters.add(Counter::DropsMapping, mapped.is_none().into());
        mapped.map_or(Mapped::Dropped, Mapped::To)
    }
}
