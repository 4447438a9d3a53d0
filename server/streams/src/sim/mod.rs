//! A simulated disk and state inspection, for simulators and benchmarks. This module is not part of the
//! supported API.

mod dice;
mod disk;
mod inspect;
mod log_feed;
#[cfg(test)]
mod released_frames;
mod replicas;

pub use crate::engine::METADATA_ID as METADATA;
pub use crate::store::flush::{HardState, Record};
pub use dice::Dice;
pub use disk::{Disk, Fault, File, SECTOR};
pub use inspect::{
    check, check_replication, describe, has_sorted_subjects, log_bounds, records, reseal_flush,
};
pub use log_feed::feed_record;
pub use replicas::{ReplicaView, allow_task_writes, describe_frame, narrow_task_slots, replica};

use crate::base::settings::Settings;
use crate::engine::Streams;
use crate::store::recovery::{Mode, Recovered, recover};
use crate::store::root::open;

/// Recovers or creates the store on `disk`, and returns the engine of each shard.
pub fn start(disk: &mut Disk, settings: &Settings, shards: u16, seed: u64) -> Result<Vec<Streams>, String> {
    let roots = open(disk, shards, seed)?.into_iter();
    let mut volumes: Vec<Recovered> =
        roots.map(|root| recover(disk, root, settings.sizes, Mode::Serve)).collect::<Result<_, _>>()?;
    let listings: Vec<_> = volumes.iter().flat_map(Recovered::listings).collect();
    let engine = |shard: u16| {
        let shard_volumes = volumes.extract_if(.., |volume| volume.volume() % shards == shard).collect();
        Streams::new(
            settings.clone(),
            (shard, shards),
            seed ^ u64::from(shard),
            shard_volumes,
            listings.clone(),
        )
    };
    Ok((0..shards).map(engine).collect())
}
