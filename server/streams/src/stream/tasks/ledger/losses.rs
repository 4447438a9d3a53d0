//! Fails the tasks that need a damaged record.
//!
//! Every reader that meets such a record reports it here. A full disk may refuse the failure, so a lost task
//! stays here, and starts nothing, until its final record is stored.

use std::collections::{BTreeSet, VecDeque};
use std::task::{Poll, ready};

use compact_str::CompactString;

use super::proposals::{Proposals, Purpose};
use super::table::Table;
use crate::base::task_protocol::{FINAL, SUBMITTED};
use crate::base::time::SECOND;
use crate::machine::command::{Command, Message, TaskRecords};
use crate::stream::tasks::damage::{Damage, LOST_REASON};
use crate::stream::tasks::records::failure;
use crate::stream::tasks::site::Site;

const LOSS_BYTES: usize = 320;

#[derive(Debug)]
struct Loss {
    id: CompactString,
    position: u64,
    damage: Damage,
    /// The proposal number of the latest attempt to store the failure, and the monotonic time of its check.
    command: u64,
    check_at: u64,
}

/// The lost tasks whose failure may not be stored yet.
#[derive(Debug, Default)]
pub struct Losses {
    positions: BTreeSet<u64>,
    checks: VecDeque<Loss>,
}

/// What a failure changes.
type Tasks<'a> = (&'a mut Table, &'a mut Proposals);

impl Losses {
    /// Fails a task that need not be in the table. Without its record `submitted`, it belongs to no queue.
    pub fn add(
        &mut self,
        (id, position): (CompactString, u64),
        damage: Damage,
        tasks: Tasks<'_>,
        site: &mut Site<'_, '_>,
    ) {
        if self.positions.insert(position) {
            self.propose(Loss { id, position, damage, command: 0, check_at: 0 }, tasks, site);
        }
    }

    fn propose(&mut self, mut loss: Loss, (table, proposals): Tasks<'_>, site: &mut Site<'_, '_>) {
        if site.log.has_applied(loss.command) {
            let headers = &failure(LOST_REASON, &loss.damage.to_string());
            if let Some(place) = table.find(&loss.id) {
                proposals.end(table, place, headers, Purpose::Record, site);
            } else {
                let stored = vec![Message { subject: FINAL, headers, payload: b"" }];
                let records =
                    TaskRecords { id: &loss.id, submitted: loss.position, stored, ..TaskRecords::default() };
                site.log_command(&Command::TaskRecords(records));
            }
            loss.command = site.log.proposed;
        }
        loss.check_at = site.turn.clock.now + SECOND;
        self.checks.push_back(loss);
        site.turn.budget.charge(16);
    }

    /// Repeats the failures that a full disk has refused.
    pub fn repeat(&mut self, (table, proposals): Tasks<'_>, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some(first) = self.checks.front().filter(|loss| loss.check_at <= site.turn.clock.now) {
            let is_unfinished = ready!(site.machine.task_record(&first.id, SUBMITTED))
                == Some(first.position)
                && ready!(site.machine.task_record(&first.id, FINAL)).is_none();
            let loss = self.checks.pop_front().expect("there is a first");
            if is_unfinished {
                self.propose(loss, (table, proposals), site);
            } else {
                self.positions.remove(&loss.position);
                table.review_children(&loss.id);
            }
            ready!(site.turn.budget.take(8));
        }
        Poll::Ready(())
    }

    pub fn contains(&self, position: u64) -> bool {
        self.positions.contains(&position)
    }

    pub fn due(&self) -> Option<u64> {
        self.checks.front().map(|loss| loss.check_at)
    }

    pub fn bytes(&self) -> usize {
        self.checks.len() * LOSS_BYTES
    }
}
