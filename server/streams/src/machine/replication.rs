//! Applies cluster commands: changes of placement and membership, and the catch-up of an existing replica.

use super::bookmarks::ERASURES;
use super::command::{ClusterCommand, Command};
use super::snapshot::{Record, invalid};
use super::state::{Handover, Machine};
use crate::base::budget::Budget;
use crate::base::error::Result;
use std::task::{Poll, ready};

impl Machine {
    pub(super) fn apply_cluster_command(
        &mut self,
        time: u64,
        command: &ClusterCommand<'_>,
        budget: &mut Budget,
    ) -> Poll<()> {
        let replication = &mut self.replication;
        match command {
            ClusterCommand::Assign(assignment) => {
                replication.revision = assignment.revision;
                replication.targets = assignment.targets.clone();
                if assignment.config != self.config_text {
                    self.configure(&assignment.config, time, budget);
                }
            }
            ClusterCommand::Members(members) => replication.members = members.clone(),
            ClusterCommand::Rebase(base, members) => {
                if replication.base.is_none() && base.is_partial {
                    // An update may have changed `first_seq`.
                    self.counters.last = 0;
                }
                // A forced recovery declares this replica's state authoritative.
                replication.is_lossy &= !members.has_quorum(|replica| replica == base.replica);
                replication.base = Some(*base);
                replication.members = members.clone();
            }
            ClusterCommand::Gaps(gaps) => {
                for (position, gap) in gaps.iter().enumerate().skip(self.cursor.unwrap_or(0) as usize) {
                    self.cursor = Some(position as u64);
                    ready!(budget.take(1));
                    while let Some(entry) =
                        ready!(self.messages.at_least(gap.start)).filter(|entry| entry.sequence < gap.end)
                    {
                        self.remove(entry, budget);
                        ready!(budget.take(1));
                    }
                }
            }
            ClusterCommand::CatchUp(records) => {
                self.replication.is_lossy |= ready!(self.catch_up(records, budget)).is_err();
            }
        }
        Poll::Ready(())
    }

    /// Applies snapshot records from the leader. Fails if a record is invalid or the result differs from the
    /// leader's state.
    fn catch_up(&mut self, records: &[u8], budget: &mut Budget) -> Poll<Result<()>> {
        let mut rest = &records[self.cursor.unwrap_or(0) as usize..];
        while !rest.is_empty() {
            self.cursor = Some((records.len() - rest.len()) as u64);
            ready!(budget.take(2));
            let record = Record::take(&mut rest)?;
            if let Record::State { config, counters, messages, .. } = &record {
                while let Some(name) = self.consumers.names.keys().next().cloned() {
                    self.consumers.remove(&name);
                    ready!(budget.take(16));
                }
                self.counters.lost.retain(|lost| !counters.lost.contains(lost));
                let differs = self.counters.lost.is_empty() && self.messages.count != *messages;
                invalid("the copy differs").when(differs || !Command::Configure(config).is_well_formed())?;
                // The leader does not remember which of the removed messages were erased.
                if ERASURES.get(&counters.positions) != ERASURES.get(&self.counters.positions) {
                    self.messages.erase_all_removed(budget);
                }
                self.configure(config, 0, &mut Budget::unbounded());
                self.cleanup = None;
                self.handover = Handover::default();
                self.counters.copied = counters.copied.clone();
            }
            ready!(self.import_record(record, budget))?;
        }
        Poll::Ready(Ok(()))
    }
}
