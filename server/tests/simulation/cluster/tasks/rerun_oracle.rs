//! Checks every job that a worker gets against what callers have been told about its task.
//!
//! A job counts from the time in its `Task-Run`, at which the server has sent it, because it may reach its
//! worker much later.

use super::fleet::Fleet;
use super::workers::Start;
use crate::simulation::cluster::world::SECOND;
use std::collections::BTreeMap;

/// A queue that has lost contact with the records goes on for so long, and may miss a cancellation.
const CANCELLATION_NANOS: u64 = 3 * SECOND;

/// The tasks that a deletion has removed, with the times at which it was first sent, and confirmed.
#[derive(Debug)]
pub struct Deletion {
    /// The ids that existed before, without those of descendants.
    pub roots: Vec<String>,
    pub tenant: Option<String>,
    pub began: u64,
    pub ended: Option<u64>,
}

#[derive(Default)]
pub struct Oracle {
    pub deletions: Vec<Deletion>,
    /// When a server without replicas has lost both copies of some records.
    pub losses: Vec<u64>,
    /// By id and generation: the time at which a question was sent whose answer was an end, and the time from
    /// which no job may follow.
    ends: BTreeMap<(String, u64), (u64, u64)>,
    /// By id: when its latest confirmed submission was first sent, and when it was confirmed.
    submitted: BTreeMap<String, (u64, u64)>,
    checked: usize,
}

/// The id of a child begins with that of its parent.
fn root_of(id: &str) -> &str {
    id.split('-').next().expect("an id")
}

impl Oracle {
    pub fn on_end(&mut self, id: &str, generation: u64, is_outcome: bool, (asked, answered): (u64, u64)) {
        let from = if is_outcome { answered } else { answered + CANCELLATION_NANOS };
        self.ends.entry((id.to_owned(), generation)).or_insert((asked, from));
    }

    pub fn on_submitted(&mut self, id: String, times: (u64, u64)) {
        self.submitted.insert(id, times);
    }

    /// A task that was submitted after all deletions had ended must exist, whatever copies of them are late.
    #[track_caller]
    pub fn on_absence(&self, id: &str, asked: u64) {
        let Some(&(sent, _)) = self.submitted.get(id).filter(|(_, confirmed)| *confirmed < asked) else {
            return;
        };
        let may_follow = |it: &Deletion| it.ended.is_none_or(|ended| sent <= ended);
        let is_explained = self.deletions.iter().any(may_follow) || self.losses.last() >= Some(&sent);
        assert!(is_explained, "{id} is gone at {asked}, although it was submitted at {sent}");
    }

    /// Forgets everything but what a backup holds. `lacks` says whether it has no trace of an id's record.
    pub fn on_restore(&mut self, fleet: &Fleet, lacks: impl Fn(&str) -> bool, began: u64) {
        let ids = fleet.callers.submissions.keys().filter(|id| root_of(id) == *id && lacks(id));
        self.deletions =
            vec![Deletion { roots: ids.cloned().collect(), tenant: None, began, ended: Some(fleet.now()) }];
        self.ends.clear();
        self.submitted.clear();
    }

    /// Checks the jobs since the last call.
    #[track_caller]
    pub fn check(&mut self, fleet: &Fleet) {
        for start in &fleet.starts[std::mem::replace(&mut self.checked, fleet.starts.len())..] {
            self.check_job(start, fleet);
        }
    }

    #[track_caller]
    fn check_job(&self, Start { id, job, .. }: &Start, fleet: &Fleet) {
        let time = job.header("Task-Run").and_then(|run| run.rsplit('.').next()?.parse::<u64>().ok());
        let sent = time.expect("a job names its run") - fleet.site.unix_epoch_nanos;
        let root = root_of(id);
        let times = fleet.callers.submissions.get(root).map_or(&[][..], Vec::as_slice);
        let is_submitted_since = |since: u64| times.iter().any(|time| (since..=sent).contains(time));
        let deletions = || self.deletions.iter().filter(|it| it.roots.iter().any(|own| own == root));
        for Deletion { began, ended, .. } in deletions() {
            let is_over = ended.is_some_and(|ended| ended < sent);
            assert!(
                !is_over || is_submitted_since(*began),
                "{id} runs at {sent} after its deletion at {began}"
            );
        }
        let generation = job.header("Task-Generation").map_or(1, |text| text.parse().expect("a number"));
        if let Some(&(asked, from)) = self.ends.get(&(id.clone(), generation)) {
            // A tenant's deletion may also have freed an id that was first used while it ran.
            let is_near = |it: &Deletion| {
                let window = it.began..=it.ended.unwrap_or(u64::MAX);
                it.tenant.as_ref().is_some_and(|tenant| root.starts_with(tenant))
                    && times.iter().any(|time| window.contains(time))
            };
            let may_be_new = deletions().any(|it| is_submitted_since(it.began))
                || self.losses.iter().any(|&lost| lost > asked && is_submitted_since(lost))
                || is_submitted_since(asked) && self.deletions.iter().any(is_near);
            assert!(
                sent < from || may_be_new,
                "{id} runs at {sent} after its end at {asked}; submissions: {times:?}, deletions: {:?}",
                self.deletions
            );
        }
    }
}
