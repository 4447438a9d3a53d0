//! What a shard's streams are yet to be answered, or to answer.

use std::collections::BTreeMap;
use std::sync::mpsc::Sender;

/// Beyond, who has waited longest is given up.
const ASKERS_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Awaited {
    /// Operations on files.
    pub disk: usize,
    /// Pages of the admin address, by ticket.
    askers: BTreeMap<u64, Sender<Vec<u8>>>,
    tickets: u64,
}

impl Awaited {
    pub fn ticket(&mut self, asker: Sender<Vec<u8>>) -> u64 {
        if self.askers.len() == ASKERS_MAX {
            self.askers.pop_first();
        }
        self.tickets += 1;
        self.askers.insert(self.tickets, asker);
        self.tickets
    }

    pub fn answer(&mut self, ticket: u64, answer: Vec<u8>) {
        let _may_have_gone = self.askers.remove(&ticket).map(|asker| asker.send(answer));
    }
}
