//! Locks and recovers the store, and divides it among the shards.

use super::blocking::Blocking;
use super::copy_on_write;
use super::directory::Directory;
use super::disk::{Disk, WriteMode};
use super::probe;
use crate::config::StreamSettings;
use crate::config::nats::temporary_store;
use crate::io::os::numa::Node;
use ringbolt_ring::Ring;
use ringbolt_shard::Shard;
use ringbolt_shard::limits::Limits;
use ringbolt_streams::{
    BatchLimits, ClusterSettings, Keys, Listing, Mode, Recovered, Root, Settings, Streams, SyncPolicy,
};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// A store that is locked but not yet recovered.
#[derive(Debug)]
pub struct Store {
    directory: Directory,
    /// Includes the default limits derived from the host.
    pub settings: StreamSettings,
}

/// One shard's part of the recovered store.
pub struct ShardStore {
    directory: Directory,
    write_mode: WriteMode,
    settings: Settings,
    batch_limits: BatchLimits,
    cluster: Option<ClusterSettings>,
    shards: u16,
    core: usize,
    own: Vec<Recovered>,
    all: Vec<Listing>,
}

impl Store {
    pub fn lock(settings: &StreamSettings, limits: &Limits) -> io::Result<Store> {
        let (directory, mut settings) = (Directory::create(&settings.directory)?, settings.clone());
        settings.directory.clone_from(&directory.path);
        if settings.directory.starts_with(temporary_store()) {
            tracing::warn!("Temporary storage directory used, data could be lost on system reboot");
        }
        let rules = &mut settings.rules;
        let [memory, files] = rules.stored_bytes_max;
        rules.memory_bytes_max = limits.streams_bytes_max();
        rules.sizes = directory.sizes(limits.shards as u16);
        rules.stored_bytes_max = [
            memory.or(Some((rules.memory_bytes_max * limits.shards) as u64)),
            files.or(directory.capacity()),
        ];
        Ok(Store { directory, settings })
    }

    /// Recovers all volumes and assigns them to the shards on `cores`.
    pub fn recover(&self, server_name: &str, cores: &[usize]) -> Result<Vec<ShardStore>, String> {
        let (began, shards, path) = (Instant::now(), cores.len() as u16, &self.directory.path);
        let mut write_mode = probe::choose(path).unwrap_or_else(|error| {
            tracing::warn!("Streams: cannot measure the disk's sync time: {error}");
            WriteMode::DEFAULT
        });
        write_mode.is_lazy = self.settings.rules.sync != SyncPolicy::Always;
        let mut volumes = recover_all(&self.directory, cores, Mode::Serve, self.settings.keys.as_ref())?;
        if self.settings.cluster.is_none() && volumes.iter().any(Recovered::is_clustered) {
            let problem = "this store belongs to a cluster, and serving it alone would split its streams: \
                           start the server with its cluster settings, or use another directory";
            return Err(problem.to_owned());
        }
        if self.settings.cluster.is_some() {
            claim(&path.join("server-name"), server_name, volumes.iter().any(Recovered::is_clustered))?;
        }
        for volume in &volumes {
            volume.findings.iter().for_each(|finding| tracing::warn!("Streams: {finding}"));
            if volume.is_partly_encrypted() {
                tracing::warn!("Streams: encrypting the existing data of volume {}", volume.volume());
            }
            if volume.is_damaged() {
                tracing::error!(
                    "Streams: volume {} is damaged and read-only: stop the server and run \
                     `ringbolt-server streams repair {}`",
                    volume.volume(),
                    path.display()
                );
            }
        }
        if copy_on_write::is_xfs(&self.directory.file) {
            copy_on_write::keep_unshared(path);
        }
        let all: Vec<Listing> = volumes.iter().flat_map(Recovered::listings).collect();
        tracing::info!("Streams: {} recovered from {} in {:.1?}", all.len(), path.display(), began.elapsed());
        let share = |(shard, &core)| ShardStore {
            directory: self.directory.clone(),
            write_mode,
            settings: Settings { server_name: server_name.to_owned(), ..self.settings.rules.clone() },
            batch_limits: self.settings.batch_limits,
            cluster: self.settings.cluster.clone(),
            shards,
            core,
            own: volumes.extract_if(.., |volume| volume.volume() % shards == shard).collect(),
            all: all.clone(),
        };
        Ok((0..shards).zip(cores).map(share).collect())
    }
}

/// Ties a cluster's store to one server name. A cloned machine would otherwise act as the original node.
fn claim(file: &std::path::Path, name: &str, has_joined: bool) -> Result<(), String> {
    let (text, shown) = (crate::config::text::read(file).unwrap_or_default(), file.display());
    match text.trim() {
        owner if owner == name => {}
        owner if has_joined && !owner.is_empty() => {
            return Err(format!(
                "this store belongs to server {owner:?}: start a new node with an empty directory, \
                 or delete {shown} to rename that server"
            ));
        }
        // A node with a full disk must still start.
        _ => std::fs::write(file, format!("{name}\n"))
            .unwrap_or_else(|error| tracing::warn!("Streams: cannot write {shown}: {error}")),
    }
    Ok(())
}

impl ShardStore {
    /// Call this on the shard's thread.
    pub fn start(self, shard: &mut Shard, ring: &mut Ring) -> io::Result<Disk> {
        if let Err(error) = ring.pin_workers(self.core) {
            tracing::warn!("Streams: cannot pin the disk workers to core {}: {error}", self.core);
        }
        let shards = (shard.id(), self.shards);
        let mut streams = match self.cluster {
            Some(cluster) => {
                Streams::clustered((self.settings, cluster), shards, secret(), self.own, self.all)
            }
            None => Streams::new(self.settings, shards, secret(), self.own, self.all),
        };
        streams.set_batch_limits(self.batch_limits);
        streams.set_local_zone(jiff::tz::TimeZone::system());
        shard.start_streams(streams);
        Disk::new(ring, self.directory, self.write_mode)
    }
}

/// Recovers all volumes in parallel, creating at least one per shard. `cores` are those of the shards: each
/// volume is loaded into the memory of its shard's NUMA node. Returns the volumes in order.
pub fn recover_all(
    directory: &Directory,
    cores: &[usize],
    mode: Mode,
    keys: Option<&Keys>,
) -> Result<Vec<Recovered>, String> {
    let shards = cores.len() as u16;
    let files = || Blocking::new(directory).map_err(|error| format!("cannot set up disk I/O: {error}"));
    let (mut own, sizes) = (files()?, directory.sizes(shards));
    let mut entropy = [0; 32];
    if keys.is_some() {
        aws_lc_rs::rand::fill(&mut entropy).map_err(|_| "the system random number generator failed")?;
    }
    let roots =
        Mutex::new(ringbolt_streams::open_with_keys(&mut own, shards, secret(), keys.zip(Some(entropy)))?);
    let work = |mut files: Blocking| -> Result<Vec<Recovered>, String> {
        let roots = std::iter::from_fn(|| roots.lock().unwrap_or_else(PoisonError::into_inner).pop());
        let recover = |root: Root| {
            let core = cores.iter().cycle().nth(root.volume().into());
            let run = || ringbolt_streams::recover(&mut files, root, sizes, mode);
            match core {
                Some(&core) => Node::of_core(core).visit(run),
                None => run(),
            }
        };
        roots.map(recover).collect()
    };
    std::thread::scope(|scope| {
        // If a thread or a ring cannot be created, the others do its work.
        let help = move || files().map_or(Ok(Vec::new()), work);
        let others: Vec<_> =
            (1..shards).flat_map(|_| std::thread::Builder::new().spawn_scoped(scope, help)).collect();
        let mut volumes = work(own)?;
        for other in others {
            volumes.extend(other.join().map_err(|_| "the recovery panicked")??);
        }
        volumes.sort_by_key(Recovered::volume);
        Ok(volumes)
    })
}

/// A random value, derived from the system's hash keys.
fn secret() -> u64 {
    RandomState::new().hash_one("streams")
}
