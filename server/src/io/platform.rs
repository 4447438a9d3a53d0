//! What the event loop needs from its environment: I/O, the mesh, worker threads and a clock. The loop is
//! generic over these traits, which `linux.rs` and the simulator implement.

use super::os::thread_times::ThreadTimes;
pub use super::transport::Transport;
use ringbolt_ring::{FileOutcome, Slot, Wait};
use ringbolt_shard::MeshBatch;
use ringbolt_shard::auth::{Verdict, Verification};
use ringbolt_shard::metrics::{Counter, Counters};
use ringbolt_shard::{ConnectionId, Nanos, ShardId};
use ringbolt_streams::{Done, Operation};
use std::io;
use std::os::fd::OwnedFd;

/// A receive buffer of a platform's transport.
pub type Buffer<P> = <<P as Platform>::Ring as Transport>::Buffer;

/// An accepted connection of a platform that has no slot yet.
pub type Socket<P> = <<P as Platform>::Ring as Ring>::Socket;

pub trait Platform {
    type Ring: Ring;
    type Mesh: Mesh;
    type Offload: Offload;

    /// Monotonic time.
    fn now(&self) -> Nanos;

    /// The Unix time at which the monotonic clock started, according to the current wall clock.
    fn unix_epoch_nanos(&self) -> u64;

    /// The time for which the machine was suspended since the last call.
    fn take_sleep(&mut self) -> u64 {
        0
    }

    /// Tells the control plane the shard's Unix time, which may be that of a cluster's majority.
    fn share_agreed_time(&self, _now: Nanos, _unix_nanos: u64) {}

    /// The scheduler's statistics of the loop's thread.
    fn thread_times(&self) -> ThreadTimes {
        ThreadTimes::default()
    }

    /// Lets a thread that waits for this CPU run first.
    fn yield_cpu(&self) {}

    /// An unpredictable number.
    fn nonce(&mut self) -> u128;
}

/// A shard's I/O driver: a [`Transport`] plus waiting, the receive buffer pool, listeners and the disk.
pub trait Ring: Transport {
    /// An accepted connection without a slot, which any shard can adopt. Dropping it closes it.
    type Socket;

    /// Submits the queued operations and waits as requested. Returns whether completions are available.
    fn turn(&mut self, wait: Wait) -> io::Result<bool>;
    /// Periodic work of the platform, called at every tick.
    fn tick(&mut self) {}
    /// Sets the counters that the platform keeps.
    fn report(&self, _: &mut Counters) {}

    /// Limits the buffers in use, once the kernel has filled those it has. The next two methods respect the
    /// limit at once.
    fn limit_buffers(&mut self, max: u16);
    fn buffers_total(&self) -> u16;
    fn buffers_free(&self) -> u16;
    /// The buffers that the kernel has, regardless of the limit.
    fn buffers_provided(&self) -> u16;
    /// Limits how far buffers are filled, including those already provided.
    fn set_fill(&mut self, bytes: u32);

    /// Accepts connections into this shard's slots.
    fn accept(&mut self, listener: u32) -> io::Result<()>;
    /// Waits once for a connection in the backlog. After the next doorbell completion, [`Ring::next_backlog`]
    /// returns the listener.
    fn watch_backlog(&mut self, listener: u32) -> io::Result<()>;
    fn next_backlog(&mut self) -> Option<u32>;
    /// Takes a connection from the backlog, if there is one, with the CPU that has received its packets.
    fn accept_socket(&mut self, listener: u32) -> io::Result<Option<(Self::Socket, Option<usize>)>>;
    /// Like [`Ring::adopt`], for a socket that any shard has accepted.
    fn adopt_accepted(&mut self, number: u32, socket: Self::Socket) -> io::Result<()>;
    /// Lets a new connection on a Unix socket ask for shared memory with its first bytes.
    fn allow_shm(&mut self, _: Slot) {}
    /// Gives a connected socket a slot. It completes like an accept on the listener `number`.
    fn adopt(&mut self, _number: u32, _socket: OwnedFd) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Refuses the backlog and all later connections.
    fn close_listener(&mut self, listener: u32) -> io::Result<()>;
    /// Completes with the peer's address, or without one if it is cancelled.
    fn look_up_peer(&mut self, slot: Slot) -> io::Result<()>;
    fn cancel_look_up(&mut self, slot: Slot) -> io::Result<()>;
    /// Sets how many bytes one receive and one send may copy at once.
    fn set_transfer_sizes(&mut self, receive_bytes: u32, send_bytes: u32);

    /// Starts an operation on the stream store.
    fn begin_disk(&mut self, operation: Operation) -> io::Result<()>;
    /// Handles a file completion. Returns the result if it was the operation's last.
    fn advance_disk(&mut self, ticket: u32, outcome: FileOutcome) -> io::Result<Option<Done>>;
}

/// One shard's links to the other shards.
pub trait Mesh {
    /// Retries the batch that did not fit in an earlier [`Mesh::send`]. Returns whether it was sent.
    fn retry_overflow(&mut self, shard: ShardId) -> bool;

    /// Whether the link has no overflow batch, and so accepts another.
    fn has_capacity(&self, shard: ShardId) -> bool;

    /// Sends a batch, or keeps it as the overflow if the queue is full.
    fn send(&mut self, shard: ShardId, batch: MeshBatch);

    /// Whether the queue would take a batch now.
    fn can_push(&self, shard: ShardId) -> bool;

    /// The next batch of another shard.
    fn receive(&mut self, from: ShardId) -> Option<MeshBatch>;
    fn has_inbound(&self) -> bool;
    fn shards(&self) -> ShardId;

    /// Whether this shard's mailbox at `shard` takes another batch.
    fn can_post(&self, shard: ShardId) -> bool;

    /// Posts control records. Returns whether `shard` must be woken.
    fn post(&self, shard: ShardId, batch: &MeshBatch) -> bool;

    /// Whether other shards have posted to this one, and whether some of that must not wait.
    fn has_mail(&self) -> bool;
    fn has_urgent_mail(&self) -> bool;

    /// A bit for each shard that has posted. The caller must take the mail of all of them.
    fn take_senders(&self) -> u128;
    fn take_mail(&self, from: ShardId) -> MeshBatch;

    /// Wakes a shard if it is asleep, and returns whether it was.
    fn wake(&self, shard: ShardId) -> bool;

    /// Asks `shard` to wake this one when it has taken batches from the full link.
    fn request_capacity(&self, shard: ShardId);

    /// Call after taking batches. Wakes `from` if it requested capacity.
    fn notify_capacity(&self, from: ShardId);

    /// Marks this shard as asleep. The caller must then check once more for work.
    fn prepare_to_sleep(&self);
    fn finish_sleep(&self);
}

/// Kinds of verification. Each has its own queues and threads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WorkKind {
    /// Milliseconds each, by design.
    PasswordHash,
    /// Microseconds each.
    Signature,
}

impl WorkKind {
    pub const ALL: [WorkKind; 2] = [WorkKind::PasswordHash, WorkKind::Signature];

    pub fn of(verification: &Verification) -> WorkKind {
        match verification {
            Verification::Bcrypt { .. } => WorkKind::PasswordHash,
            Verification::Plain { .. } | Verification::Signature { .. } | Verification::Login(_) => {
                WorkKind::Signature
            }
        }
    }

    /// The gauge of queued jobs.
    pub fn waiting(self) -> Counter {
        match self {
            WorkKind::PasswordHash => Counter::OffloadWaitingPasswordHash,
            WorkKind::Signature => Counter::OffloadWaitingSignature,
        }
    }

    /// The counter of jobs dropped from a full queue.
    pub fn refused(self) -> Counter {
        match self {
            WorkKind::PasswordHash => Counter::OffloadRefusedPasswordHash,
            WorkKind::Signature => Counter::OffloadRefusedSignature,
        }
    }
}

/// Jobs per kind and shard that may wait at the workers: enough to keep them busy, and few because the shard
/// can no longer reorder them.
pub const SUBMITTED_MAX: usize = 2;

/// Verifies credentials outside the shard, and wakes the shard when a result is ready.
pub trait Offload {
    /// Fewer than [`SUBMITTED_MAX`] jobs of this kind may be waiting.
    fn submit(&mut self, id: ConnectionId, verification: Verification);
    /// Submitted jobs that no worker has started.
    fn waiting(&self, kind: WorkKind) -> usize;
    /// How many password hashes are checked concurrently.
    fn hash_threads(&self) -> usize;
    /// Whether results may be available.
    fn is_ready(&self) -> bool;
    /// Call this until it returns `None`.
    fn outcome(&mut self) -> Option<(ConnectionId, Verdict)>;
}
