//! Explains why a task does not start, and reports waits that can never end.
//!
//! Both kinds of deadlock are mistakes of handlers, and only their author knows which task should give way.
//! So the ledger reports them, and cancels nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::table::Table;
use super::task::{Phase, Place};
use crate::base::budget::Budget;
use crate::base::task_protocol::decode;
use crate::context::host::Incident;
use crate::stream::tasks::site::Site;
use crate::stream::tasks::status::Blocked;
use crate::stream::tasks::waits::Waits;

/// One search visits so many tasks.
const VISITED_MAX: usize = 256;
const AWAITED_MAX: usize = 4096;

/// Who waits for whom: the table has the waits for keys and children, and `waits` those of clients.
pub struct WaitGraph<'a> {
    table: &'a Table,
    waits: &'a Waits,
}

impl<'a> WaitGraph<'a> {
    pub fn new(table: &'a Table, waits: &'a Waits) -> Self {
        WaitGraph { table, waits }
    }

    /// Why the task with this id does not start, if another task is the reason.
    pub fn blocked(&self, id: &str, budget: &mut Budget) -> Option<Blocked> {
        let place = self.table.find(id)?;
        if let Some(holder) = self.holder_of_key(place) {
            let is_deadlock = self.leads_to_cycle(place, &mut BTreeMap::new(), budget);
            return Some(Blocked {
                holder: self.table.task(holder).id.clone(),
                is_for_key: true,
                is_deadlock,
            });
        }
        let parent =
            self.awaiting_parent(place).filter(|_| self.table[place.queue].starvation.is_starved())?;
        Some(Blocked { holder: self.table.task(parent).id.clone(), is_for_key: false, is_deadlock: true })
    }

    /// The other task that has kept the key which this one needs now.
    fn holder_of_key(&self, place: Place) -> Option<Place> {
        let queue = &self.table[place.queue];
        let task = self.table.task(place);
        let key = task.key().filter(|_| !task.is_waiting() && !queue.keys.is_holder(place.position))?;
        Some(Place { position: queue.keys.holder_of(key)?, ..place })
    }

    /// Follows the waits for keys and for children. `visited` says for each task whether it is on the path.
    fn leads_to_cycle(&self, place: Place, visited: &mut BTreeMap<u64, bool>, budget: &mut Budget) -> bool {
        if let Some(&is_on_path) = visited.get(&place.position) {
            return is_on_path;
        }
        budget.charge(4);
        visited.insert(place.position, true);
        let awaits_children =
            matches!(self.table.task(place).phase, Phase::Waiting { for_children: true, .. });
        let children = awaits_children.then(|| self.table.open_children(place)).into_iter().flatten();
        for next in self.holder_of_key(place).into_iter().chain(children) {
            if visited.len() >= VISITED_MAX {
                break;
            }
            if self.leads_to_cycle(next, visited, budget) {
                return true;
            }
        }
        visited.insert(place.position, false);
        false
    }

    /// Call this when a task with a key has suspended, because that is what closes a cycle.
    pub fn report_cycle(&self, place: Place, site: &mut Site<'_, '_>) {
        if self.leads_to_cycle(place, &mut BTreeMap::new(), &mut site.turn.budget) {
            let account = &site.machine.birth.account;
            let id = decode(self.table.task(place).id.as_bytes());
            let text = format_args!(
                "deadlock in account {account:?}: task {id:?} waits for children that wait in a circle for \
                 the keys of suspended tasks; cancel one of them"
            );
            site.turn.host.report(Incident::Refused, text);
        }
    }

    /// The running parent that occupies a slot of the same queue while somebody waits for this task's start.
    fn awaiting_parent(&self, place: Place) -> Option<Place> {
        let task = self.table.task(place);
        let parent = self.table.find(task.parent()?.0)?;
        let needs_slot = !task.is_running && !task.is_waiting() && self.waits.has_any(place.position);
        (needs_slot && parent.queue == place.queue && self.table.task(parent).is_running).then_some(parent)
    }
}

/// Call this when a client has begun to wait for a task.
pub fn watch_for_starvation(table: &mut Table, place: Place, now: u64) {
    let parent = table.task(place).parent().and_then(|(id, _)| table.find(id));
    if parent.is_some_and(|parent| parent.queue == place.queue) {
        table[place.queue].starvation.watch(place.position, now);
        table.wake(place.queue);
    }
}

/// Finds out whether a queue is [starved](super::starvation). Returns the monotonic time of the next check.
pub fn check_starvation(
    table: &mut Table,
    waits: &Waits,
    key: usize,
    site: &mut Site<'_, '_>,
) -> Option<u64> {
    let now = site.turn.clock.now;
    let due = table[key].starvation.due()?;
    if now < due {
        return Some(due);
    }
    let graph = WaitGraph::new(table, waits);
    let children = table[key].starvation.awaited().take(AWAITED_MAX);
    site.turn.budget.charge(children.len());
    let parents = children.filter_map(|position| graph.awaiting_parent(Place { queue: key, position }));
    let parents = BTreeSet::from_iter(parents.map(|parent| parent.position));
    let queue = &mut table[key];
    if queue.starvation.conclude(queue.running > 0 && parents.len() == queue.running, now) {
        let (account, capability) = (&site.machine.birth.account, &queue.capability);
        let text = format_args!(
            "deadlock in account {account:?}: all running handlers of {capability} wait for children that \
             have not started; suspend the parents for their children, or add slots"
        );
        site.turn.host.report(Incident::Refused, text);
    }
    queue.starvation.due()
}
