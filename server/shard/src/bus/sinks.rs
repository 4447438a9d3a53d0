//! The destinations of a matched message: local outboxes, mesh links and ack groups.

use crate::ack_groups::AckGroups;
use crate::base::ids::{HashSeed, ShardId};
use crate::budget::memory_accounting::MemoryAccounting;
use crate::delivery::Delivery;
use crate::limits::Limits;
use crate::mesh::Mesh;
use std::rc::Rc;

#[derive(Debug)]
pub struct Sinks {
    pub own: ShardId,
    pub limits: Rc<Limits>,
    pub seed: HashSeed,
    pub delivery: Delivery,
    pub mesh: Mesh,
    pub ack_groups: AckGroups,
    pub memory: MemoryAccounting,
}

impl Sinks {
    pub fn new(own: ShardId, limits: Rc<Limits>, seed: HashSeed) -> Sinks {
        let mut ack_groups = AckGroups::new(seed);
        ack_groups.unpublished.bytes_max = limits.mesh_pending_bytes_max;
        Sinks {
            own,
            seed,
            delivery: Delivery::new(own, Rc::clone(&limits), seed),
            mesh: Mesh::new(own, Rc::clone(&limits)),
            ack_groups,
            memory: MemoryAccounting::default(),
            limits,
        }
    }

    pub fn change_limits(&mut self, limits: Rc<Limits>) {
        self.delivery.change_limits(Rc::clone(&limits));
        self.mesh.change_limits(Rc::clone(&limits));
        self.ack_groups.unpublished.bytes_max = limits.mesh_pending_bytes_max;
        self.limits = limits;
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        self.delivery.check();
        self.mesh.check();
        self.ack_groups.check(&self.delivery);
    }
}
