//! The pulls that a shard has forwarded, so that it can end them if their leader fails.
//!
//! A leader that steps down ends its waiting pulls itself. This table does not learn when a pull is complete,
//! so it keeps each connection's last pull of each consumer. Clients ignore a status for a complete pull.

use std::collections::{BTreeMap, VecDeque};

use super::input::Input;
use super::reply::Reply;
use crate::base::task_protocol::verb_of;

/// The table keeps at least this many pulls, and at most twice as many.
const GENERATION_PULLS: usize = 8192;
/// A pull whose subject and reply subject are longer together is not kept.
const SUBJECTS_BYTES_MAX: usize = 512;

/// The leader's tenure, the shard and slot of the connection, and the pull's subject.
type Key = (u64, u16, u32, Box<str>);

#[derive(Debug)]
pub struct Pull {
    pub account: Box<str>,
    pub reply: Reply,
}

#[derive(Debug, Default)]
pub struct ForwardedPulls {
    newer: BTreeMap<Key, Pull>,
    older: BTreeMap<Key, Pull>,
    /// The latest requests that wait for the end of a task, each with the leader's tenure.
    waits: VecDeque<(u64, Pull)>,
    /// The same for its output. These are far more frequent, and must not displace the waits.
    polls: VecDeque<(u64, Pull)>,
}

impl ForwardedPulls {
    pub fn insert(&mut self, tenure: u64, pull: &Input<'_>) {
        if pull.reply.is_empty() || pull.subject.len() + pull.reply.len() > SUBJECTS_BYTES_MAX {
            return;
        }
        if self.newer.len() >= GENERATION_PULLS {
            self.older = std::mem::take(&mut self.newer);
        }
        let key = (tenure, pull.client.requester.shard, pull.client.requester.slot, pull.subject.into());
        self.older.remove(&key);
        self.newer.insert(key, Pull { account: pull.account.into(), reply: pull.reply() });
    }

    pub fn insert_wait(&mut self, tenure: u64, wait: &Input<'_>) {
        if (1..=SUBJECTS_BYTES_MAX).contains(&wait.reply.len()) {
            let kept =
                if verb_of(wait.subject) == Some("output") { &mut self.polls } else { &mut self.waits };
            if kept.len() == 2 * GENERATION_PULLS {
                kept.pop_front();
            }
            kept.push_back((tenure, Pull { account: wait.account.into(), reply: wait.reply() }));
        }
    }

    /// Removes and returns the pulls that went to a tenure.
    pub fn take(&mut self, tenure: u64) -> Vec<Pull> {
        let generations = [&mut self.older, &mut self.newer].into_iter();
        let keys = || (tenure, 0, 0, Box::default())..(tenure, u16::MAX, u32::MAX, Box::default());
        let taken = generations.flat_map(|pulls| pulls.extract_if(keys(), |_, _| true));
        let ended = [&mut self.waits, &mut self.polls].into_iter().flat_map(|kept| {
            let (ended, others): (VecDeque<_>, _) = kept.drain(..).partition(|&(own, _)| own == tenure);
            *kept = others;
            ended
        });
        taken.map(|(_, pull)| pull).chain(ended.map(|(_, wait)| wait)).collect()
    }
}
