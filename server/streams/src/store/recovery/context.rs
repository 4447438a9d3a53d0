//! The state that the steps of recovery share, and the result of recovery.

use super::format1;
use crate::base::disk::{Action, FileKind, FileName, Files};
use crate::base::settings::Sizes;
use crate::context::host::StreamId;
use crate::index::chunk::PagePlace;
use crate::index::messages::Messages;
use crate::index::pager::Load;
use crate::machine::state::Machine;
use crate::shard_message::Listing;
use crate::store::replica::Replica;
use crate::store::root::Root;
use crate::store::volume::Volume;
use std::collections::{BTreeMap, VecDeque};

const READ_ATTEMPTS: usize = 3;

/// The purpose of a recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// A normal start, which makes the recovered data durable. A damaged volume is left unchanged, and is
    /// read-only.
    Serve,
    /// Writes nothing, and also verifies all pages and bodies.
    Check,
    /// Discards damaged data and records it as lost.
    Repair,
}

/// A volume and its streams after recovery.
#[derive(Debug)]
pub struct Recovered {
    pub(crate) store: Volume,
    pub(crate) machines: BTreeMap<u64, Machine>,
    pub(crate) replicas: BTreeMap<u64, Replica>,
    /// The problems that were found, as messages for the operator.
    pub findings: Vec<String>,
}

impl Recovered {
    pub fn volume(&self) -> u16 {
        self.store.root.volume
    }

    pub fn is_damaged(&self) -> bool {
        self.store.has_failed
    }

    /// Whether data from before encryption was turned on has yet to be encrypted.
    pub fn is_partly_encrypted(&self) -> bool {
        self.store.is_converting
    }

    /// Whether the volume has been part of a cluster. Only [`crate::Streams::clustered`] can serve it.
    pub fn is_clustered(&self) -> bool {
        self.machines.values().any(|machine| machine.replication.is_used())
    }

    pub fn listings(&self) -> Vec<Listing> {
        let listing = |(&number, machine): (&u64, &Machine)| {
            Listing::new(StreamId { volume: self.volume(), number }, &machine.birth.account, &machine.config)
        };
        self.machines.iter().map(listing).collect()
    }
}

pub struct Recovery<'a> {
    pub files: &'a mut dyn Files,
    /// The length of each of the volume's files when recovery began.
    pub lengths: BTreeMap<FileName, u64>,
    pub sizes: Sizes,
    pub mode: Mode,
    /// The root as it was when recovery began.
    pub root: Root,
    pub recovered: Recovered,
    pub format1: format1::Leftovers,
    /// The pages that were loaded for the replay, with their streams, oldest first.
    pub pages: VecDeque<(u64, Load)>,
    /// By segment whose index file lacks fingerprints: the pages that need them, with their streams' seeds.
    pub without_fingerprints: BTreeMap<u64, Vec<(u64, PagePlace)>>,
}

/// The error for data that has a valid checksum and does not decode.
pub fn undecodable(file: FileName, offset: u64) -> String {
    format!(
        "{file} has a record at byte {offset} that this version of ringbolt does not understand; \
         the volume was not changed"
    )
}

impl Recovery<'_> {
    pub fn name(&self, kind: FileKind, number: u64) -> FileName {
        kind.named(self.root.volume, number)
    }

    pub fn length(&self, file: FileName) -> u64 {
        self.lengths.get(&file).copied().unwrap_or(0)
    }

    /// Reads up to `bytes`. Returns no bytes if the disk keeps failing, which callers treat as damage.
    pub fn read(&mut self, file: FileName, offset: u64, bytes: usize) -> Vec<u8> {
        let bytes = bytes.min(self.length(file).saturating_sub(offset) as usize);
        if bytes == 0 {
            return Vec::new();
        }
        (0..READ_ATTEMPTS)
            .find_map(|_| self.files.run(file, Action::Read { offset, bytes }).ok())
            .unwrap_or_default()
    }

    pub fn messages(&mut self, stream: u64) -> &mut Messages {
        &mut self.recovered.machines.get_mut(&stream).expect("the stream exists").messages
    }

    /// Adds a finding, unless it repeats the previous one.
    pub fn report(&mut self, finding: String) {
        if self.recovered.findings.last() != Some(&finding) {
            self.recovered.findings.push(finding);
        }
    }

    /// Adds a finding and marks the volume as damaged.
    pub fn report_damage(&mut self, finding: String) {
        self.recovered.store.has_failed = true;
        self.report(finding);
    }
}
