//! Divides the server's stream memory, and decides whether a stream takes more messages.
//!
//! *Retained* memory stays until clients remove data, so its limit refuses messages. *Pending* memory is
//! freed by the next flush or checkpoint, so its limit pauses publishers. The cache is evicted.

use super::state::Engine;
use super::usage::Amount;
use crate::base::codes;
use crate::base::error::{ACCOUNT_FULL, DISK_FULL, Result, SERVER_FULL, TOO_MANY_REQUESTS, refuse};
use crate::base::members::METADATA;
use crate::base::task_protocol;
use crate::base::task_protocol::STREAM;
use crate::config::metadata_records::Phase;
use crate::config::stream::{Retention, Storage};
use crate::context::host::StreamId;
use crate::context::input::Input;
use crate::context::tiers::{Tier, TierLimits};
use crate::context::turn::{Common, Turn};
use crate::shard_message::Footprint;
use crate::store::headroom::Shortage;
use crate::stream::conditions::{Conditions, Overrun, Space};
use crate::stream::state::Stream;
use ringbolt_protocol::headers;

/// Publishers pause when a stream's log holds this much. More would add latency and no throughput.
const LOG_BACKLOG_BYTES_MAX: usize = 16 << 20;
const PENDING_BYTES_MAX: usize = 512 << 20;
/// This close to a storage limit, acknowledged messages are removed without delay.
const RELEASE_MARGIN_BYTES: usize = 8 << 20;
/// The memory that new tasks leave free for each unfinished one. A task that wakes needs most of it for its
/// job.
const TASK_HEADROOM_BYTES: usize = 128;

/// The memory that an account may still retain.
#[derive(Clone, Copy, Debug)]
pub struct AccountMemory {
    /// The bytes left for messages.
    pub bytes_left: usize,
    /// No memory is left for consumers and requests either.
    pub is_exhausted: bool,
}

impl Engine {
    /// The stream memory of this shard.
    pub fn footprint(&self) -> Footprint {
        let here = &self.usage.all.here;
        Footprint {
            retained: here.retained() + self.directory.bytes + self.catalogue.bytes,
            pending: here.pending(),
            cached: here[Amount::Cached] as usize,
            task_jobs: here[Amount::TaskJobs],
        }
    }

    /// The retained memory of all shards.
    pub fn retained_bytes(&self) -> usize {
        self.footprint().retained + self.usage.others.retained
    }

    /// Pending data and the cache get a third of the memory that is not retained. Clients and the allocator
    /// need the rest.
    fn spare_bytes(&self, common: &Common) -> usize {
        (common.memory_bytes_max() - self.retained_bytes().min(common.retained_bytes_max())) / 3
    }

    fn pending_bytes_max(&self, common: &Common) -> usize {
        share_of(self.spare_bytes(common), self.usage.others.pending, common).min(PENDING_BYTES_MAX)
    }

    /// Pending data displaces cached data as it arrives, so the allocator reuses each evicted buffer at once.
    /// Buffers that were evicted together after a checkpoint would return to the system first.
    pub fn cache_bytes_max(&self, turn: &Turn<'_>) -> usize {
        let spare = self.spare_bytes(turn.common);
        let others = self.usage.others;
        let pending = self.usage.all.here.pending();
        let displaced = |bytes: usize, pending: usize| bytes.saturating_sub(pending).max(bytes / 4);
        let share = share_of(displaced(spare, pending + others.pending), others.cached, turn.common);
        share.min(displaced(turn.common.settings.sizes.cache_bytes_max, pending))
    }

    /// Whether a checkpoint must start now, so that it can finish before publishers have to pause.
    pub fn needs_checkpoint(&self, turn: &Turn<'_>) -> bool {
        self.usage.all.here[Amount::Unwritten] as usize > self.pending_bytes_max(turn.common) / 2
    }

    /// Whether compaction may load more messages. Its limit is above that of publishers, which would
    /// otherwise starve it.
    pub fn may_compact(&self, turn: &Turn<'_>) -> bool {
        self.usage.all.here.pending() < self.pending_bytes_max(turn.common) / 2 * 3
    }

    /// See [`crate::Streams::is_backlogged`].
    pub fn is_backlogged(&self, id: StreamId, common: &Common) -> bool {
        self.is_backlogged_after(id, 0, common)
    }

    pub fn is_backlogged_after(&self, id: StreamId, hops: u8, common: &Common) -> bool {
        if self.blocked.get(&id).is_some_and(|&blocked_hops| blocked_hops > hops) {
            return true;
        }
        if self.streams.get(&id).is_some_and(|(stream, _)| stream.has_task_backlog()) {
            return true;
        }
        if !common.network.is_enabled {
            return self.is_behind_disk(id, common);
        }
        let is_served = self.streams.get(&id).is_some_and(|(stream, _)| stream.is_serving());
        self.has_forwarding_backlog(id) || is_served && self.is_behind_disk(id, common)
    }

    pub fn has_request_backlog(&self, id: StreamId, common: &Common) -> bool {
        let queued = self.streams.get(&id).map_or(0, |(stream, _)| {
            let unconfirmed = stream.cluster.as_ref().map_or(0, |cluster| cluster.reads_bytes);
            stream.calls_bytes + stream.reads.active_bytes() + unconfirmed
        });
        queued > common.settings.requests_pause_bytes()
            || common.network.is_enabled && self.has_forwarding_backlog(id)
    }

    /// Whether a stream has so much unwritten data that it must wait for the disk.
    pub fn is_behind_disk(&self, id: StreamId, common: &Common) -> bool {
        let Some((stream, amounts)) = self.streams.get(&id) else { return false };
        let limit = self.pending_bytes_max(common);
        // A stream waits only if it has pending data itself, because the data of a failed volume is never
        // written.
        let is_behind = stream.log.bytes > LOG_BACKLOG_BYTES_MAX.min(limit / 2)
            || amounts.pending() > 0 && self.usage.all.here.pending() > limit;
        is_behind && (!stream.is_on_disk() || self.volumes[&id.volume].check_accepts_messages().is_ok())
    }

    /// The memory that an account may still retain. Messages leave a reserve for the consumers that remove
    /// them, and large accounts leave one for small accounts. An account with storage limits gets no more
    /// memory than those limits could need.
    pub fn memory_for(&self, account: &str, turn: &mut Turn<'_>) -> AccountMemory {
        let limit = turn.common.retained_bytes_max();
        let reserve = reserve_bytes(turn.common);
        let used = self.usage.accounts.get(account).map_or(0, |usage| usage.retained());
        let mut left =
            (if used < reserve { limit } else { limit - 2 * reserve }).saturating_sub(self.retained_bytes());
        if used > reserve
            && let Some([Some(memory), Some(files)]) =
                turn.host.allowance(account).map(|limits| limits.stored_bytes_max())
        {
            let allowed = ((memory + files) as usize).saturating_mul(4).saturating_add(3 * reserve);
            left = left.min(allowed.saturating_sub(used));
        }
        AccountMemory { bytes_left: left.saturating_sub(reserve), is_exhausted: left == 0 }
    }

    /// Whether the unfinished tasks of this shard need the rest of the memory that messages may retain.
    pub fn lacks_task_memory(&self, common: &Common) -> bool {
        let limit = common.retained_bytes_max() - 3 * reserve_bytes(common);
        let headroom = self.usage.all.here[Amount::OpenTasks] as usize * TASK_HEADROOM_BYTES;
        limit.saturating_sub(self.retained_bytes()) < headroom
    }

    /// Refuses a new task before memory is too full for other streams. Small accounts have their reserve.
    pub fn check_task_memory(&self, account: &str, common: &Common) -> Result<()> {
        let used = || self.usage.accounts.get(account).map_or(0, |usage| usage.retained());
        refuse! {
            self.lacks_task_memory(common) && used() >= reserve_bytes(common) => codes::NO_RESOURCES,
                "unfinished tasks need the rest of the memory: cancel some, or raise memory_bytes_max";
        }
        Ok(())
    }

    /// Whether this node's limit for a kind of storage is about to refuse messages.
    pub fn is_near_storage_limit(&self, storage: Storage, turn: &Turn<'_>) -> bool {
        turn.common.settings.stored_bytes_max[storage as usize].is_some_and(|limit| {
            let margin = (limit / 16).min(turn.host.payload_bytes_max() as u64);
            self.usage.all.stored()[storage as usize] + margin > limit
        })
    }

    /// Measures the state of the disk, memory and account that a stream needs for its turn.
    pub fn conditions(&self, id: StreamId, turn: &mut Turn<'_>) -> Conditions {
        let mut conditions = Conditions::default();
        let Some((stream, _)) = self.streams.get(&id) else { return conditions };
        let Some(volume) = self.volumes.get(&id.volume) else { return conditions };
        conditions.allows_internal_messages = (stream.machine.config.allow_msg_schedules
            || stream.copies.has_sessions
            || stream.leads_task_output())
            && self.check_capacity(id, 0, turn).is_ok()
            && !self.is_backlogged(id, turn.common);
        // A queue of tasks collects its releases by itself.
        conditions.allows_deferred_releases = stream.machine.config.retention != Retention::Limits
            && stream.is_on_disk()
            && !stream.is_for_tasks
            && (!stream.releases.settled.is_empty() || stream.log.is_deferring())
            && self.check_capacity(id, RELEASE_MARGIN_BYTES, turn).is_ok();
        if stream.machine.traits.has_sessions {
            conditions.space = self.space_for(id, turn);
        }
        if stream.is_for_tasks && stream.machine.config.name == STREAM {
            conditions.task_bytes_max = self.task_bytes_max(id, turn);
        }
        if stream.is_on_disk() {
            conditions.is_disk_full = volume.is_full;
            conditions.is_wal_reserve_low = volume.is_log_reserved(turn.common.settings.sizes);
            if volume.is_full && stream.is_for_tasks {
                // Whatever is logged stays in memory until a checkpoint succeeds.
                let has_memory = self.usage.all.here.pending() < self.pending_bytes_max(turn.common);
                let left = volume.wal.entry_bytes_left(&volume.root, turn.common.settings.sizes);
                conditions.log_bytes_left = Some(if has_memory { left as usize } else { 0 });
            }
        }
        if turn.common.network.is_enabled {
            let storage = stream.machine.config.storage;
            let limit = self.storage_limit(storage as usize, 0, turn);
            // A stream that is being created stores nothing yet.
            conditions.exceeds_storage_limit = stream.record().is_some_and(|it| it.phase == Phase::Active)
                && limit.is_some_and(|limit| self.usage.all.stored()[storage as usize] > limit);
            conditions.is_node_full = volume.is_full
                || conditions.exceeds_storage_limit
                || self.keeps_headroom(stream)
                || self.retained_bytes() > turn.common.retained_bytes_max();
            if conditions.is_node_full && stream.is_for_tasks && !volume.is_full {
                let stored = self.usage.all.stored()[storage as usize];
                let is_slight = limit.is_none_or(|limit| stored - stored / 5 <= limit)
                    && volume.headroom.shortage < Shortage::RefusesMessages
                    && self.retained_bytes() <= turn.common.retained_bytes_max();
                conditions.overrun = if is_slight { Overrun::Allowed } else { Overrun::UnderFullLeader };
            }
            if stream.is_for_tasks
                && stream.is_serving()
                && stream.group().is_some_and(|group| !group.has_log_space(&turn.common.network.view))
            {
                conditions.log_bytes_left = Some(0);
            }
            conditions.is_log_blocked = volume.is_log_blocked();
            conditions.is_behind_disk = self.is_behind_disk(id, turn.common);
            let is_avoided = self.cluster.avoided_accounts.iter().any(|name| name == stream.account());
            conditions.avoids_leading = stream.key.number != METADATA
                && (is_avoided
                    || turn.host.allowance(stream.account()).is_none()
                    || self.is_near_storage_limit(storage, turn));
        }
        conditions
    }

    #[inline(never)]
    fn space_for(&self, id: StreamId, turn: &mut Turn<'_>) -> Space {
        let (stream, amounts) = &self.streams[&id];
        let config = &stream.machine.config;
        let kind = config.storage as usize;
        let own = amounts.stored()[kind];
        let accounts = self.usage.accounts.len().max(1) as u64;
        // A stream without a limit has -1.
        let mut available = config.max_bytes as u64;
        let mut nominal = available;
        if let Some(limit) = self.storage_limit(kind, 0, turn) {
            available = available.min(limit.saturating_sub(self.usage.all.stored()[kind] - own));
            nominal = nominal.min(limit / accounts);
        }
        let tier = Tier::of(config.num_replicas);
        if let Ok(applicable) = TierLimits::of(stream.account(), tier, turn)
            && let Some(limit) = applicable.bytes_max(kind)
        {
            let replicas = u64::from(tier.replicas());
            let used = self.usage.stored_by(stream.account(), applicable.tier, kind).unwrap_or(0);
            available = available.min(limit.saturating_sub(used.saturating_sub(own * replicas)) / replicas);
            nominal = nominal.min(limit / replicas);
        }
        let permitted = available;
        if let Some(usable) = self.volumes[&id.volume].headroom.usable_bytes().filter(|_| stream.is_on_disk())
        {
            // The logs, and removed messages that await compaction, need the rest.
            let usable = usable / 4 * 3;
            available = available.min(usable.saturating_sub(self.usage.all.here.stored()[kind] - own));
            // The size of a checkpoint reflects the disk at the start, before other files may have filled it.
            let size = usable.max(turn.common.settings.sizes.checkpoint_bytes.saturating_mul(32));
            nominal = nominal.min(size / accounts);
        }
        Space { permitted, available, nominal }
    }

    /// Whether a stream takes no new messages, because unfinished tasks need the rest of the disk.
    fn keeps_headroom(&self, stream: &Stream) -> bool {
        let is_refused = match self.volumes[&stream.id.volume].headroom.shortage {
            Shortage::None => false,
            Shortage::RefusesTasks => stream.is_for_tasks,
            Shortage::RefusesMessages => stream.key.number != METADATA,
        };
        is_refused && stream.is_on_disk() && !stream.machine.is_restoring
    }

    /// Checks that a stream may store this many more bytes. The check is made once, before they enter the
    /// log.
    pub fn check_capacity(&self, id: StreamId, bytes: usize, turn: &mut Turn<'_>) -> Result<()> {
        self.admit(id, bytes, false, turn)
    }

    /// Like [`Engine::check_capacity`], for the records of a backup. Those may include the overrun of the
    /// account's tasks, and a restore that refused it would have deleted the streams for nothing.
    pub fn check_restored_capacity(&self, id: StreamId, bytes: usize, turn: &mut Turn<'_>) -> Result<()> {
        let (stream, amounts) = &self.streams[&id];
        let size = amounts.stored()[stream.machine.config.storage as usize] + bytes as u64;
        match self.check_capacity(id, bytes, turn) {
            Err(error)
                if error.err_code == ACCOUNT_FULL.err_code
                    && self.directory.get(stream.account(), task_protocol::STREAM).is_some()
                    && self.task_bytes_max(id, turn).is_some_and(|most| size <= most) =>
            {
                Ok(())
            }
            admitted => admitted,
        }
    }

    /// Like [`Engine::check_capacity`], for one message. In a file stream, a message that adds no subject and
    /// no message id retains no memory.
    pub fn check_capacity_for(&self, id: StreamId, input: Input<'_>, turn: &mut Turn<'_>) -> Result<()> {
        let stream = self.streams.get(&id);
        let is_known = stream.is_some_and(|(stream, _)| {
            let mapped = stream.transform.as_ref().and_then(|transform| transform.apply(input.subject));
            stream.machine.messages.subjects.number(mapped.as_deref().unwrap_or(input.subject)).is_some()
        });
        let retains_nothing =
            is_known && !input.has_stored_subject && headers::find(input.headers, "Nats-Msg-Id").is_none();
        let unpacked_bytes = stream.and_then(|(stream, _)| stream.unpacked_bytes(&input, turn));
        let bytes = unpacked_bytes.unwrap_or(input.bytes() - input.reply.len());
        let admitted = self.admit(id, bytes, retains_nothing, turn);
        if admitted.is_err()
            && self.streams.get(&id).is_some_and(|(stream, _)| stream.is_exempt_upkeep(&input, turn))
        {
            return self.admit_to_memory_and_disk(id, 0, true, turn);
        }
        // A replay deletes its dead letter next. Otherwise failed jobs that fill a limit could never run.
        if admitted.is_err() && input.has_replay_bookmark() && turn.is_internal(input.client) {
            return self.admit_to_memory_and_disk(id, bytes, false, turn);
        }
        admitted
    }

    fn admit(&self, id: StreamId, bytes: usize, retains_nothing: bool, turn: &mut Turn<'_>) -> Result<()> {
        let Some((stream, _)) = self.streams.get(&id) else { return Ok(()) };
        let kind = stream.machine.config.storage as usize;
        let applicable =
            TierLimits::of(stream.account(), Tier::of(stream.machine.config.num_replicas), turn)?;
        let tier = applicable.tier;
        self.admit_to_memory_and_disk(id, bytes, retains_nothing, turn)?;
        DISK_FULL.when(self.keeps_headroom(stream))?;
        let account_max = applicable.bytes_max(kind);
        let staged = stream.publishing.as_ref().map_or(0, |publishing| publishing.staged_bytes);
        let stored_bytes = stream.machine.messages.size("", false, bytes + staged);
        let server_max = self.storage_limit(kind, stored_bytes, turn);
        self.usage.admit(stream.account(), tier, kind, stored_bytes, server_max, account_max)
    }

    /// The checks that do not depend on the configured limits on stored bytes.
    fn admit_to_memory_and_disk(
        &self,
        id: StreamId,
        bytes: usize,
        retains_nothing: bool,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        let Some((stream, _)) = self.streams.get(&id) else { return Ok(()) };
        let AccountMemory { bytes_left, is_exhausted } = self.memory_for(stream.account(), turn);
        if !stream.is_on_disk() {
            // Full memory streams leave file streams some memory for their indexes.
            return SERVER_FULL.when(bytes + reserve_bytes(turn.common) / 2 > bytes_left);
        }
        self.volumes[&id.volume].check_accepts_messages()?;
        SERVER_FULL.when(is_exhausted || bytes_left == 0 && !retains_nothing)?;
        SERVER_FULL
            .when(stream.group().is_some_and(|group| !group.has_capacity(&turn.common.network.view)))?;
        TOO_MANY_REQUESTS.when(self.usage.all.here.pending() > turn.overflow_bytes())
    }
}

fn reserve_bytes(common: &Common) -> usize {
    common.retained_bytes_max() / 32
}

/// A shard may use what the `others` leave of a pool, and at least an equal share.
fn share_of(pool: usize, others: usize, common: &Common) -> usize {
    pool.saturating_sub(others).max(pool / usize::from(common.shards))
}
