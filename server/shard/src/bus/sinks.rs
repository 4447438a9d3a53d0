//! The destinations of a matched message: local outboxes, mesh links and ack groups.

use super::links::state::Links;
use super::member_filters::MemberFilters;
use crate::ack_groups::AckGroups;
use crate::base::ids::{ConnectionId, HashSeed, PublisherId, ShardId};
use crate::budget::memory_accounting::{MemoryAccounting, MemoryKind};
use crate::delivery::Delivery;
use crate::event::turn::Turn;
use crate::limits::Limits;
use crate::mesh::{Mesh, WindowKey};
use std::rc::Rc;

/// Whether the message that is being published is a replayed dead letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Replay {
    No,
    Running,
    /// An ack group had no room for it.
    Refused,
}

#[derive(Debug)]
pub struct Sinks {
    pub own: ShardId,
    pub server_id: Rc<str>,
    pub limits: Rc<Limits>,
    pub seed: HashSeed,
    pub delivery: Delivery,
    pub mesh: Mesh,
    pub links: Links,
    pub ack_groups: AckGroups,
    pub member_filters: MemberFilters,
    pub memory: MemoryAccounting,
    /// A message has gone to a stream, so the input that follows it may be a block.
    pub may_have_block: bool,
    /// A copy of `Access::has_logins`.
    pub has_logins: bool,
    pub replay: Replay,
}

impl Sinks {
    pub fn new(own: ShardId, server_id: &str, limits: Rc<Limits>, seed: HashSeed) -> Sinks {
        let mut ack_groups = AckGroups::new(seed);
        ack_groups.unpublished.bytes_max = limits.mesh_pending_bytes_max;
        Sinks {
            own,
            server_id: server_id.into(),
            seed,
            delivery: Delivery::new(own, Rc::clone(&limits), seed),
            mesh: Mesh::new(own, Rc::clone(&limits)),
            ack_groups,
            links: Links::default(),
            member_filters: MemberFilters::default(),
            memory: MemoryAccounting::default(),
            may_have_block: false,
            has_logins: false,
            replay: Replay::No,
            limits,
        }
    }

    pub fn change_limits(&mut self, limits: Rc<Limits>) {
        self.delivery.change_limits(Rc::clone(&limits));
        self.mesh.change_limits(Rc::clone(&limits));
        self.ack_groups.unpublished.bytes_max = limits.mesh_pending_bytes_max;
        self.limits = limits;
    }

    /// Whether the server has only this shard, and no links.
    #[inline]
    pub fn is_alone(&self) -> bool {
        self.limits.shards == 1 && !self.links.is_enabled
    }

    /// Counts a message against a stream window. Returns whether the caller must pause its publisher.
    #[inline]
    pub fn fills_window(&mut self, key: WindowKey, bytes: usize, publisher: PublisherId) -> bool {
        if !self.mesh.can_pause(publisher) {
            self.mesh.windows.add_republished(key, bytes);
            return false;
        }
        let fills = self.mesh.windows.add(key, bytes, publisher.connection);
        if fills {
            self.count_window_excess();
        }
        fills
    }

    pub fn count_window_excess(&mut self) {
        self.memory.set(MemoryKind::Streams, self.mesh.windows.excess_bytes());
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        self.delivery.check();
        self.mesh.check();
        self.links.check();
        self.member_filters.check();
        self.ack_groups.check(&self.delivery);
    }

    /// Memory of all subscriptions, patterns and groups.
    pub fn interest_taken(&self) -> usize {
        self.memory.of(MemoryKind::Interest)
            + self.ack_groups.interest_bytes()
            + self.ack_groups.sharing.directory.bytes()
            + self.links.bytes()
            + self.member_filters.bytes()
    }

    /// Pauses a client that changes interest faster than other shards confirm it.
    pub(super) fn pause_on_interest_backlog(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let mesh = &mut self.mesh;
        if mesh.is_flooded_with_interest() && mesh.interest.pause(id) {
            self.delivery.pause_and_yield(id, turn);
        }
    }
}
