//! Applies an account's subject mappings to a message that enters the account.

use super::Bus;
use crate::base::ids::AccountId;
use crate::budget::steps::steps_of_text;
use crate::event::turn::Turn;
use crate::metrics::Counter;
use ringbolt_protocol::subject::Subject;

#[derive(Debug)]
pub enum Mapped {
    /// No mapping matches.
    No,
    To(String),
    /// The drop has been counted.
    Dropped,
}

impl Bus {
    /// If a mapping matches, calls `publish` with the new subject, or with `None` for a dropped message, and
    /// returns true. `publish` starts again with the checks of a new message, but is not mapped again.
    pub fn with_mapping(
        &mut self,
        account: AccountId,
        subject: &[u8],
        turn: &mut Turn<'_>,
        publish: impl FnOnce(Option<&[u8]>, &mut Bus, &mut Turn<'_>),
    ) -> bool {
        if self.unmapped.is_some() {
            return false;
        }
        let mapped = match self.map_subject(account, subject, turn) {
            Mapped::No => return false,
            Mapped::To(mapped) => Some(mapped),
            Mapped::Dropped => None,
        };
        self.unmapped = Some(subject.to_vec());
        publish(mapped.as_deref().map(str::as_bytes), self, turn);
        self.unmapped = None;
        true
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
