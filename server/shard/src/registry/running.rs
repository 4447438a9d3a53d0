//! Counts the calls that each agent is working on: those of this server, and those that its peers report.

use super::directory::Directory;
use super::notes::Callee;
use std::collections::BTreeMap;

/// Limit on the agents in a report to a peer.
const REPORTED_MAX: usize = 256;

/// Agents, each with its number of unanswered calls.
pub type Counts = Vec<(Callee, u32)>;

/// The calls that this server has routed. Each is held by a shard, whose limits thus bound this too.
#[derive(Default, Debug)]
pub struct Running {
    calls: BTreeMap<Callee, u32>,
    /// Increases with each change.
    pub version: u64,
}

impl Running {
    pub fn start(&mut self, callee: Callee, directory: &mut Directory) {
        directory.count_running(&callee, 1);
        *self.calls.entry(callee).or_default() += 1;
        self.version += 1;
    }

    pub fn end(&mut self, callee: &Callee, directory: &mut Directory) {
        let Some(count) = self.calls.get_mut(callee) else { return };
        *count -= 1;
        if *count == 0 {
            self.calls.remove(callee);
        }
        directory.count_running(callee, -1);
        self.version += 1;
    }

    pub fn has_calls_to(&self, account: &str, inbox: &str) -> bool {
        let first = Callee { account: account.to_owned(), inbox: inbox.to_owned(), id: String::new() };
        let next = self.calls.range(first..).next();
        next.is_some_and(|(callee, _)| callee.account == account && callee.inbox == inbox)
    }

    pub fn report(&self) -> Counts {
        self.calls.iter().take(REPORTED_MAX).map(|(callee, &count)| (callee.clone(), count)).collect()
    }
}

/// Replaces what a peer reported last.
pub fn replace_report(last: &mut Counts, mut new: Counts, directory: &mut Directory) {
    new.truncate(REPORTED_MAX);
    last.iter().for_each(|(callee, count)| directory.count_running(callee, -i64::from(*count)));
    new.iter().for_each(|(callee, count)| directory.count_running(callee, i64::from(*count)));
    *last = new;
}
