//! Imports snapshot records into a stream that is being restored. Inconsistent records are refused.

use super::command::{Command, Message};
use super::snapshot::{ITEMS_MAX, NUMBER_MAX, Record, invalid};
use super::state::{Counters, Machine};
use crate::base::budget::Budget;
use crate::base::error::Result;
use crate::base::json;
use crate::consumer::progress::Update;
use crate::index::messages::NewMessage;
use std::task::{Poll, ready};

fn require(condition: bool, reason: &str) -> Result<()> {
    if condition { Ok(()) } else { Err(invalid(reason)) }
}

impl Machine {
    pub(super) fn import(&mut self, records: &[u8], budget: &mut Budget) -> Poll<Result<()>> {
        require(self.is_restoring, "the stream is not being restored")?;
        let mut rest = &records[self.cursor.unwrap_or(0) as usize..];
        while !rest.is_empty() {
            self.cursor = Some((records.len() - rest.len()) as u64);
            ready!(budget.take(2));
            let record = Record::take(&mut rest)?;
            let may_follow_consumers =
                matches!(record, Record::Consumer(_) | Record::Progress(..) | Record::End);
            require(may_follow_consumers || self.consumers.all.is_empty(), "consumers must come last")?;
            require(
                self.counters.last == 0 || !matches!(record, Record::Begin { .. }),
                "a stream begins twice",
            )?;
            ready!(self.import_record(record, budget))?;
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn import_record(&mut self, record: Record<'_>, budget: &mut Budget) -> Poll<Result<()>> {
        match record {
            Record::Begin { birth, .. } => {
                self.birth.created = birth.created;
                self.birth.seed = birth.seed;
                self.duplicates.seed = birth.seed;
            }
            Record::Message { sequence, time, flags, ttl_seconds, message } => {
                ready!(self.messages.find_named(message.subject));
                self.skip_to(sequence)?;
                let Message { subject, headers, payload } = message;
                let fresh = NewMessage { subject, headers, payload, flags, ttl_seconds };
                let entry = self.messages.push(sequence, time, fresh, budget);
                self.consumers.stored(entry, subject, budget);
            }
            Record::Unreadable(sequence) => {
                self.skip_to(sequence)?;
                match self.counters.lost.last_mut().filter(|lost| lost.end == sequence) {
                    Some(lost) => lost.end += 1,
                    None => self.counters.lost.push(sequence..sequence + 1),
                }
            }
            Record::Remove(sequence) => match ready!(self.messages.get(sequence)) {
                Some(entry) => self.remove(entry, budget),
                None => self.forget_lost(sequence..sequence + 1, budget),
            },
            Record::Trim(first) => {
                while self.first() < first
                    && let Some(entry) = ready!(self.messages.at_least(0))
                {
                    self.remove(entry, budget);
                    ready!(budget.take(1));
                }
                self.forget_lost(0..first, budget);
            }
            Record::Ids(ids) => {
                budget.charge(ids.len() / 16);
                self.duplicates.restore(ids);
            }
            Record::State { counters, ids, .. } => {
                while self.duplicates.count > ids {
                    self.duplicates.forget_oldest();
                    ready!(budget.take(2));
                }
                self.import_counters(counters)?;
            }
            Record::Consumer(definition) => {
                budget.charge(json::steps(definition.config.len()));
                require(Command::Define(definition.clone()).is_well_formed(), "a consumer is malformed")?;
                require(definition.end <= self.end(), "a consumer is ahead of its stream")?;
                require(self.consumers.find(&definition.config().name).is_none(), "a consumer is repeated")?;
                self.consumers.define(definition, true);
            }
            Record::Progress(name, update) => self.import_progress(name, &update, budget)?,
            Record::End | Record::Deleted => {}
        }
        Poll::Ready(Ok(()))
    }

    fn skip_to(&mut self, sequence: u64) -> Result<()> {
        require(sequence > self.counters.last, "messages are out of order")?;
        self.counters.last = sequence;
        Ok(())
    }

    fn forget_lost(&mut self, range: std::ops::Range<u64>, budget: &mut Budget) {
        budget.charge(self.counters.lost.len());
        self.remove_from_lost(&range);
    }

    fn import_counters(&mut self, mut counters: Counters) -> Result<()> {
        counters.lost.extend(self.counters.lost.iter().cloned());
        let lost: u128 = counters.lost.iter().map(|lost| u128::from(lost.end - lost.start)).sum();
        require(counters.last >= self.counters.last && lost < NUMBER_MAX.into(), "the counters are wrong")?;
        // The log index and the patterns of copying streams belong to this server, so they are kept.
        self.set_counters(Counters {
            index: self.counters.index,
            copied: self.counters.copied.clone(),
            ..counters
        });
        Ok(())
    }

    fn import_progress(&mut self, name: &str, update: &Update, budget: &mut Budget) -> Result<()> {
        let key = self.consumers.find(name).ok_or_else(|| invalid("progress precedes its consumer"))?;
        let consumer = &self.consumers.all[key];
        let end = self.end();
        let allowed = consumer.committed().delivered.stream_seq..end.max(consumer.definition.start);
        require(allowed.contains(&update.delivered.stream_seq), "a consumer is outside its stream")?;
        budget.charge(4 * update.standings.len());
        self.consumers.change(key, |consumer| {
            let progress = consumer.committed_mut();
            for &(sequence, standing) in &update.standings {
                progress.set(sequence, standing);
            }
            progress.delivered = update.delivered;
            progress.floor = update.floor;
            if update.standings.len() < ITEMS_MAX {
                budget.charge(progress.pending.len());
                consumer.resume();
            }
        });
        Ok(())
    }
}
