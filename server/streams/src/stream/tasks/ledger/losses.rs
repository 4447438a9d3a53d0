//! Fails the tasks that need a damaged record. Every reader that meets one reports it here.

use std::task::{Poll, ready};

use compact_str::CompactString;

use super::lost_tasks::Loss;
use super::state::{Ledger, Place, Purpose};
use crate::base::task_protocol::{FINAL, SUBMITTED};
use crate::base::time::SECOND;
use crate::machine::command::{Command, Message, TaskRecords};
use crate::stream::tasks::damage::{Damage, LOST_REASON};
use crate::stream::tasks::records::failure;
use crate::stream::tasks::site::Site;
use crate::stream::waiters::Waiter;

impl Ledger {
    /// Fails the task with this id, if it is unfinished.
    pub(super) fn lose_id(&mut self, id: &str, damage: Damage, site: &mut Site<'_, '_>) {
        if let Some(&place) = self.places.get(id) {
            self.lose(place, damage, site);
        }
    }

    pub(super) fn lose(&mut self, place: Place, damage: Damage, site: &mut Site<'_, '_>) {
        self.lose_at(self.task(place).id.clone(), place.position, damage, site);
    }

    /// Returns what was read for a task, or else fails the task.
    pub(super) fn intact<T>(
        &mut self,
        place: Place,
        read: Result<T, Damage>,
        site: &mut Site<'_, '_>,
    ) -> Option<T> {
        read.inspect_err(|&damage| self.lose(place, damage, site)).ok()
    }

    /// Fails a task that need not be in the table. Without its record `submitted`, it belongs to no queue.
    pub(super) fn lose_at(
        &mut self,
        id: CompactString,
        position: u64,
        damage: Damage,
        site: &mut Site<'_, '_>,
    ) {
        if self.losses.positions.insert(position) {
            self.propose_loss(Loss { id, position, damage, command: 0, check_at: 0 }, site);
        }
    }

    fn propose_loss(&mut self, mut loss: Loss, site: &mut Site<'_, '_>) {
        if site.log.has_applied(loss.command) {
            let headers = &failure(LOST_REASON, &loss.damage.to_string());
            if let Some(&place) = self.places.get(&loss.id) {
                self.end(place, headers, Purpose::Record, site);
            } else {
                let stored = vec![Message { subject: FINAL, headers, payload: b"" }];
                let records =
                    TaskRecords { id: &loss.id, submitted: loss.position, stored, ..TaskRecords::default() };
                let waiter = Waiter::Tasks { number: 0, is_new: false };
                site.log.propose(site.turn.clock.unix, &Command::TaskRecords(records), waiter);
            }
            loss.command = site.log.proposed;
        }
        loss.check_at = site.turn.clock.now + SECOND;
        self.losses.checks.push_back(loss);
        site.turn.budget.charge(16);
    }

    /// Repeats the failures that a full disk has refused.
    pub(super) fn check_losses(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some(first) = self.losses.checks.front().filter(|loss| loss.check_at <= site.turn.clock.now)
        {
            let is_unfinished = ready!(site.machine.task_record(&first.id, SUBMITTED))
                == Some(first.position)
                && ready!(site.machine.task_record(&first.id, FINAL)).is_none();
            let loss = self.losses.checks.pop_front().expect("there is a first");
            if is_unfinished {
                self.propose_loss(loss, site);
            } else {
                self.losses.positions.remove(&loss.position);
                self.review_children(&loss.id);
            }
            ready!(site.turn.budget.take(8));
        }
        Poll::Ready(())
    }
}
