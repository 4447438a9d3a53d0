//! Numbers the capabilities of the summarized tasks, so that a row names its capability exactly in a few
//! bits. A number is free again when its last task has gone. The keys of the ledger's queues would not do,
//! because they last only as long as a task is unfinished.

use std::collections::BTreeMap;

use compact_str::CompactString;
use slab::Slab;

pub const NUMBER_BITS: u32 = 11;
/// The number of a task for whose capability no other was left. Only its records name that.
pub const UNNUMBERED: u16 = (1 << NUMBER_BITS) - 1;
/// A capability's entries, with a name of the greatest length.
const CAPABILITY_BYTES: usize = 224;

#[derive(Debug, Default)]
pub struct Capabilities {
    numbers: BTreeMap<CompactString, u16>,
    /// Each name with the number of its tasks.
    names: Slab<(CompactString, u64)>,
}

impl Capabilities {
    pub fn add_task(&mut self, name: &str) -> u16 {
        let mut number = self.number(name);
        if number != UNNUMBERED {
            self.names[number.into()].1 += 1;
        } else if self.names.vacant_key() < UNNUMBERED.into() {
            number = self.names.insert((name.into(), 1)) as u16;
            self.numbers.insert(name.into(), number);
        }
        number
    }

    pub fn remove_task(&mut self, number: u16) {
        let Some((name, tasks)) = self.names.get_mut(number.into()) else { return };
        *tasks -= 1;
        if *tasks == 0 {
            self.numbers.remove(name);
            self.names.remove(number.into());
        }
    }

    pub fn number(&self, name: &str) -> u16 {
        self.numbers.get(name).copied().unwrap_or(UNNUMBERED)
    }

    pub fn name(&self, number: u16) -> Option<&str> {
        self.names.get(number.into()).map(|(name, _)| name.as_str())
    }

    pub fn bytes(&self) -> usize {
        self.names.len() * CAPABILITY_BYTES
    }
}
