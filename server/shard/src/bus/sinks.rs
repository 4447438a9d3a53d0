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
    pub work: AckGroups,
    pub ledger: MemoryAccounting,
}

impl Sinks {
    pub fn new(own: ShardId, limits: Rc<Limits>, seed: HashSeed) -> Sinks {
        let mut work = AckGroups::new(seed);
        work.unpublished.bytes_max = limits.mesh_pending_bytes_max;
        Sinks {
            own,
            seed,
            delivery: Delivery::new(own, Rc::clone(&limits), seed),
            mesh: Mesh::new(own, Rc::clone(&limits)),
            work,
            ledger: MemoryAccounting::default(),
            limits,
        }
    }

    pub fn change_limits(&mut self, limits: Rc<Limits>) {
        self.delivery.change_limits(Rc::clone(&limits));
        self.mesh.change_limits(Rc::clone(&limits));
        self.work.unpublished.bytes_max = limits.mesh_pending_bytes_max;
        self.limits = limits;
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        self.delivery.check();
        self.mesh.check();
        self.work.check(&self.delivery);
    }
}
