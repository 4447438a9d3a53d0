//! A shard's state for the agent registry.

use super::held_interest::HeldInterest;
use crate::base::ids::{ConnectionId, ShardId};
use crate::cluster::link::Link;
use crate::control::RegistrySettings;
use crate::registry::engine::Engine;
use crate::registry::notes::{Asker, Input};
use ringbolt_protocol::command::Flags;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// The shard that runs the engine.
pub(super) const HOME: ShardId = 0;

/// Frames between servers have this subject, for the routes' permissions, and one of these queue names, which
/// clients cannot set. Forwarded requests and their replies may be dropped under overload.
pub(super) const FRAME_SUBJECT: &str = "$REG.sync";
pub(super) const STATE_FRAME: &[u8] = b"$RB.agents";
pub(super) const REQUEST_FRAME: &[u8] = b"$RB.agents.request";

#[derive(Default, Debug)]
pub struct Registry {
    /// `None` if the registry is off.
    pub settings: Option<RegistrySettings>,
    /// The engine may have work.
    pub is_behind: bool,
    /// A tick has passed, so the engine runs even if its output is backed up.
    pub(super) is_overdue: bool,
    /// A route to each ringbolt peer, by its tag.
    pub(super) routes: BTreeMap<String, Rc<Link>>,
    /// Created at the first use.
    pub(super) engine: Option<Box<Engine>>,
    pub(super) inputs: VecDeque<Input>,
    /// This shard's requests that the engine has not completed, oldest first.
    pub(super) pending: VecDeque<Pending>,
    pub(super) pending_bytes: usize,
    /// The connections whose close the engine must learn of.
    pub(super) registrants: BTreeSet<ConnectionId>,
    pub held: HeldInterest,
}

#[derive(Debug)]
pub(super) struct Pending {
    pub bytes: usize,
    pub paused: Option<ConnectionId>,
    pub call: Option<Box<Call>>,
}

/// A call stays on its publisher's shard while the engine chooses an agent.
#[derive(Debug)]
pub(super) struct Call {
    pub asker: Asker,
    pub subject: String,
    pub flags: Flags,
    pub timestamp_nanos: u64,
    pub header_bytes: u32,
    pub payload: Vec<u8>,
}

impl Registry {
    pub fn bytes(&self) -> usize {
        self.pending_bytes + self.held.bytes() + self.engine.as_ref().map_or(0, |engine| engine.bytes())
    }

    pub fn engine(&self) -> Option<&Engine> {
        self.engine.as_deref()
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub fn check(&self) {
        assert_eq!(
            self.pending_bytes,
            self.pending.iter().map(|one| one.bytes).sum::<usize>(),
            "pending requests"
        );
        assert!(self.is_behind || self.inputs.is_empty(), "input is scheduled");
        self.held.check();
        self.engine.iter().for_each(|engine| engine.check());
    }
}
