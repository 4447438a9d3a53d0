//! Random faults of disks and clocks, for the tests that check that nothing acknowledged is lost.

use super::world::{MILLISECOND, SECOND, World};
use ringbolt_server::sim::cluster::{DiskFault, Host};
use ringbolt_streams::Sizes;
use ringbolt_streams::sim::Fault;
use std::collections::BTreeSet;

const DISK_FAULTS: [DiskFault; 9] = [
    DiskFault::Full,
    DiskFault::Stalled,
    DiskFault::Failing(Fault::Sync),
    DiskFault::Failing(Fault::Full),
    DiskFault::Failing(Fault::Short),
    DiskFault::Stalled,
    DiskFault::Failing(Fault::Write),
    DiskFault::Failing(Fault::Busy),
    DiskFault::Failing(Fault::Full),
];
const HOUR_SECONDS: i64 = 3600;
const YEAR_SECONDS: i64 = 365 * 24 * HOUR_SECONDS;

/// Any number of disks can be broken at once, but only one clock is ever wrong.
pub struct MachineFaults {
    nodes: Host,
    wrong_clock: Host,
    /// The place of the next fault in [`DISK_FAULTS`], so that a short run meets all kinds.
    next_fault: usize,
    /// The hosts whose volumes may have become read-only.
    failed: BTreeSet<Host>,
}

impl MachineFaults {
    /// Call this before the servers start. With small files, faults also meet checkpoints and reads.
    pub fn prepare(world: &mut World) {
        world.unix_epoch_nanos = 1_800_000_000 * SECOND;
        world.store_sizes = Sizes {
            wal_bytes: 16 << 10,
            checkpoint_bytes: world.pick(&[48 << 10, 256 << 10]),
            chunk_bytes: 512,
            cache_bytes_max: 64 << 10,
        };
    }

    pub fn new(world: &mut World, nodes: Host) -> MachineFaults {
        MachineFaults {
            nodes,
            wrong_clock: world.below(nodes.into()) as Host,
            next_fault: world.below(DISK_FAULTS.len()),
            failed: BTreeSet::new(),
        }
    }

    /// Breaks one disk or all of them, and may set the wrong clock.
    pub fn strike(&mut self, world: &mut World) {
        let fault = DISK_FAULTS[self.next_fault % DISK_FAULTS.len()];
        self.next_fault += 1;
        let one = world.below(self.nodes.into()) as Host;
        let hosts = if world.below(4) == 0 { 0..self.nodes } else { one..one + 1 };
        note(world, &format!("disks {hosts:?}: {fault:?}"));
        for host in hosts {
            if world.is_running(host) {
                world.break_disk(host, fault);
                if matches!(fault, DiskFault::Failing(Fault::Write | Fault::Short | Fault::Sync)) {
                    self.failed.insert(host);
                }
            }
        }
        if world.below(2) == 0 {
            self.set_clock(world);
        }
    }

    /// A standalone server has to believe its clock, so there the steps are shorter than any expiry.
    fn set_clock(&self, world: &mut World) {
        let distances =
            if self.nodes == 1 { [0, 3, 10, 90] } else { [0, 10, 2 * HOUR_SECONDS, YEAR_SECONDS] };
        let seconds = world.pick(&distances) * world.pick(&[-1, 1]);
        note(world, &format!("clock {}: {seconds} s", self.wrong_clock));
        world.set_clock(self.wrong_clock, seconds * SECOND as i64);
    }

    /// Mends the disks, but not the clock. Returns the hosts that it has stopped, for the caller to start.
    #[must_use]
    pub fn mend(&mut self, world: &mut World) -> BTreeSet<Host> {
        let mut stopped = std::mem::take(&mut self.failed);
        stopped.retain(|&host| world.is_running(host));
        note(world, &format!("disks are mended, and {stopped:?} restart"));
        (0..self.nodes).for_each(|host| world.mend_disk(host));
        stopped.iter().for_each(|&host| world.kill(host));
        stopped
    }
}

/// Adds a line to the log that a failing test prints.
pub fn note(world: &mut World, text: &str) {
    let millis = world.now.0 / MILLISECOND;
    world.log.push(format!("{millis} ms: {text}"));
}
