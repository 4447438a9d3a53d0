//! The agents that registered with this server: their owners, their expiry and the log of their changes.
//!
//! An agent occupies a reusable slot, and the log holds only the latest changes of each slot. The log is thus
//! bounded by the number of slots, yet it brings a peer up to date from any version.

use super::directory::{Directory, Place};
use super::notes::Change;
use crate::base::ids::{Nanos, PublisherId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Slots stay vacant for a while, so that peers learn why their agents left.
const VACANT_SLOTS_KEPT: usize = 1024;
/// The approximate size of a change without a profile, and the size at which a frame is complete.
const CHANGE_BYTES: usize = 64;
const FRAME_BYTES: usize = 32 << 10;

#[derive(Debug)]
pub struct Entry {
    pub place: Place,
    /// The last part of the agent's id.
    pub number: u64,
    pub client: Option<PublisherId>,
    /// Without a lease, the entry ends with its client's connection.
    pub lease: Option<Lease>,
}

#[derive(Debug)]
pub struct Lease {
    pub secret: String,
    pub ttl_nanos: u64,
    pub expires: Nanos,
}

#[derive(Default, Debug)]
struct Slot {
    entry: Option<Box<Entry>>,
    /// Why the last agent left.
    reason: &'static str,
    /// The versions of the last change of agent, and of a later change of status or 0.
    version: u64,
    status_version: u64,
}

#[derive(Default, Debug)]
pub struct Owned {
    pub version: u64,
    pub by_number: BTreeMap<u64, u32>,
    slots: Vec<Slot>,
    vacant: VecDeque<u32>,
    log: BTreeMap<u64, u32>,
    bound: BTreeSet<(PublisherId, u32)>,
    expiries: BTreeSet<(Nanos, u32)>,
}

impl Owned {
    pub fn entry(&self, slot: u32) -> &Entry {
        self.slots[slot as usize].entry.as_ref().expect("the slot is occupied")
    }

    pub fn insert(&mut self, entry: Entry) {
        if self.vacant.len() <= VACANT_SLOTS_KEPT {
            self.vacant.push_front(self.slots.len() as u32);
            self.slots.push(Slot::default());
        }
        let slot = self.vacant.pop_front().expect("a slot is vacant");
        self.by_number.insert(entry.number, slot);
        match &entry.lease {
            Some(lease) => self.expiries.insert((lease.expires, slot)),
            None => self.bound.insert((entry.client.expect("an entry has a lease or a client"), slot)),
        };
        self.replace(slot, Some(Box::new(entry)), "");
    }

    pub fn remove(&mut self, slot: u32, reason: &'static str, directory: &mut Directory) {
        let entry = self.replace(slot, None, reason).expect("the slot is occupied");
        self.by_number.remove(&entry.number);
        entry.client.inspect(|&client| _ = self.bound.remove(&(client, slot)));
        entry.lease.inspect(|lease| _ = self.expiries.remove(&(lease.expires, slot)));
        self.vacant.push_back(slot);
        directory.remove(&entry.place, reason);
    }

    pub fn renew(&mut self, slot: u32, now: Nanos) {
        if let Some(lease) = self.slots[slot as usize].entry.as_mut().and_then(|entry| entry.lease.as_mut()) {
            self.expiries.remove(&(lease.expires, slot));
            lease.expires = Nanos(now.0 + lease.ttl_nanos);
            self.expiries.insert((lease.expires, slot));
        }
    }

    pub fn log_status(&mut self, slot: u32) {
        let version = self.append(slot);
        self.log.remove(&std::mem::replace(&mut self.slots[slot as usize].status_version, version));
    }

    pub fn first_expired(&self, now: Nanos) -> Option<u32> {
        self.expiries.first().filter(|(at, _)| *at <= now).map(|&(_, slot)| slot)
    }

    pub fn first_bound_to(&self, client: PublisherId) -> Option<u32> {
        self.bound.range((client, 0)..=(client, u32::MAX)).next().map(|&(_, slot)| slot)
    }

    /// One frame's worth of changes, and the version of the last.
    pub fn changes_after(&self, after: u64, directory: &Directory) -> (Vec<(u32, Change)>, u64) {
        let (mut changes, mut until, mut bytes) = (Vec::new(), after, 0);
        for (&version, &number) in self.log.range(after + 1..) {
            let slot = &self.slots[number as usize];
            let change = match slot.entry.as_ref().map(|entry| directory.agent(&entry.place)) {
                None => Change::Vacant(slot.reason.to_owned()),
                Some(agent) if version == slot.status_version => Change::Status(agent.status),
                Some(agent) => {
                    bytes += agent.profile.bytes();
                    Change::Agent(Box::new(agent.profile.clone()), agent.status)
                }
            };
            changes.push((number, change));
            (until, bytes) = (version, bytes + CHANGE_BYTES);
            if bytes >= FRAME_BYTES {
                break;
            }
        }
        (changes, until)
    }

    pub fn check(&self) {
        assert_eq!(self.by_number.len(), self.bound.len() + self.expiries.len(), "every entry can expire");
        assert_eq!(self.slots.len(), self.by_number.len() + self.vacant.len(), "slots");
        assert!(self.log.len() <= self.slots.len() + self.by_number.len(), "the log is compact");
    }

    fn replace(&mut self, slot: u32, entry: Option<Box<Entry>>, reason: &'static str) -> Option<Box<Entry>> {
        let new = Slot { entry, reason, version: self.append(slot), status_version: 0 };
        let old = std::mem::replace(&mut self.slots[slot as usize], new);
        self.log.remove(&old.version);
        self.log.remove(&old.status_version);
        old.entry
    }

    fn append(&mut self, slot: u32) -> u64 {
        self.version += 1;
        self.log.insert(self.version, slot);
        self.version
    }
}
