//! What a shard's loop stands on: a ring of operations on sockets, the mesh to the other shards, a place for
//! slow work, a clock. The loop is compiled for each platform: for Linux here, for the simulator in `sim`.

use ringbolt_ring::{Chunk, Completion, FileOutcome, Slot, Wait};
use ringbolt_shard::MeshBatch;
use ringbolt_shard::auth::{Verdict, Verification};
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{ConnectionId, Nanos, ShardId};
use ringbolt_streams::{Done, Operation};
use std::io;

pub trait Platform {
    type Ring: Ring;
    type Mesh: Mesh;
    type Offload: Offload;

    /// Monotonic time; it never goes back.
    fn now(&self) -> Nanos;

    /// Unix time of the beginning of that clock, by the wall clock as it is set now.
    fn unix_epoch_nanos(&self) -> u64;

    /// A number nobody can guess.
    fn nonce(&mut self) -> u128;
}

/// Operations on sockets, by slot, and on listeners, by number. What they did is told by [`Ring::next`].
pub trait Ring {
    /// Bytes that were received; they are given back in the turn they came.
    type Buffer;

    /// Submits what was asked for, waits as told, and reports whether completions are there.
    fn turn(&mut self, wait: Wait) -> io::Result<bool>;
    fn next(&mut self) -> Option<Completion<Self::Buffer>>;
    /// Periodic work of the platform, called at every tick.
    fn tick(&mut self) {}

    fn bytes<'b>(&'b self, buffer: &'b Self::Buffer) -> &'b [u8];
    /// Likewise, to be decoded in place.
    fn bytes_mut<'b>(&'b mut self, buffer: &'b mut Self::Buffer) -> &'b mut [u8];
    fn recycle(&mut self, buffer: Self::Buffer);
    /// No more than so many are used, once the kernel has filled those it has, or counted by the next two.
    fn limit_buffers(&mut self, most: u16);
    fn buffers_total(&self) -> u16;
    fn buffers_free(&self) -> u16;
    /// Those that the kernel has, whatever the limit.
    fn buffers_provided(&self) -> u16;
    /// No buffer is filled with more, also of those that the kernel has.
    fn set_fill(&mut self, bytes: u32);

    fn accept(&mut self, listener: u32) -> io::Result<()>;
    /// Refuses what waits to be accepted and everything after it.
    fn close_listener(&mut self, listener: u32) -> io::Result<()>;
    /// Answered by [`Completion::Peer`], also when it is cancelled.
    fn look_up_peer(&mut self, slot: Slot) -> io::Result<()>;
    fn cancel_look_up(&mut self, slot: Slot) -> io::Result<()>;
    /// Receives until the end, an error, a cancellation, lack of buffers, or a limit of the platform.
    fn receive(&mut self, slot: Slot) -> io::Result<()>;
    /// Likewise, into one buffer; or, of more, up to the read that makes as many bytes as they hold.
    fn receive_ration(&mut self, slot: Slot, buffers: u16) -> io::Result<()>;
    /// Bytes that one receive, and one send, copies at once from now on.
    fn set_portions(&mut self, receive_bytes: u32, send_bytes: u32);
    fn cancel_receive(&mut self, slot: Slot) -> io::Result<()>;
    /// One send at a time a slot.
    fn send(&mut self, slot: Slot, chunks: Vec<Chunk>) -> io::Result<()>;
    fn shut_down(&mut self, slot: Slot) -> io::Result<()>;
    fn shut_down_writes(&mut self, slot: Slot) -> io::Result<()>;
    fn close(&mut self, slot: Slot) -> io::Result<()>;

    /// Begins an operation on a file of streams.
    fn begin_disk(&mut self, operation: Operation) -> io::Result<()>;
    /// Takes a [`Completion::File`]. Returns the end of an operation, if it is one.
    fn advance_disk(&mut self, ticket: u32, outcome: FileOutcome) -> io::Result<Option<Done>>;
}

/// One shard's ends of the links to the others.
pub trait Mesh {
    /// Sends what an earlier [`Mesh::send`] found no room for. Returns whether it did so.
    fn send_stuck(&mut self, shard: ShardId) -> bool;

    /// Whether the link takes a batch: nothing is stuck.
    fn has_room(&self, shard: ShardId) -> bool;

    /// Sends a batch; one that finds no room is stuck.
    fn send(&mut self, shard: ShardId, batch: MeshBatch);

    /// Whether what is stuck, or the next batch, would find room now.
    fn would_move(&self, shard: ShardId) -> bool;

    /// The next batch of another shard.
    fn receive(&mut self, from: ShardId) -> Option<MeshBatch>;
    fn has_inbound(&self) -> bool;
    fn shards(&self) -> ShardId;

    /// Wakes a shard if it sleeps. Returns whether it had to be.
    fn wake(&self, shard: ShardId) -> bool;

    /// Asks `shard` to wake this one once it has taken batches off a link that has no room.
    fn ask_for_room(&self, shard: ShardId);

    /// Batches of `from` were taken: if it asked for room, it is woken.
    fn tell_of_room(&self, from: ShardId);

    /// Announces that this shard is about to sleep. The caller looks once more at everything that could
    /// wake it.
    fn lie_down(&self);
    fn get_up(&self);
}

/// Kinds of slow work; none waits for another.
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

    /// What counts those that wait.
    pub fn waiting(self) -> Counter {
        match self {
            WorkKind::PasswordHash => Counter::OffloadWaitingPasswordHash,
            WorkKind::Signature => Counter::OffloadWaitingSignature,
        }
    }

    /// What counts those that found no room.
    pub fn refused(self) -> Counter {
        match self {
            WorkKind::PasswordHash => Counter::OffloadRefusedPasswordHash,
            WorkKind::Signature => Counter::OffloadRefusedSignature,
        }
    }
}

/// Proofs of one kind and one shard that lie ready for whoever checks them: enough to keep him busy, and few,
/// because a shard cannot choose among them any more.
pub const READY_MAX: usize = 2;

/// One shard's end of slow work that is done elsewhere; the shard is woken when an outcome is there.
pub trait Offload {
    /// Hands a proof over; fewer than [`READY_MAX`] of its kind lie ready.
    fn ask(&mut self, id: ConnectionId, verification: Verification);
    /// Proofs handed over that nobody has begun to check.
    fn waiting(&self, kind: WorkKind) -> usize;
    /// Password hashes that are checked at once.
    fn hash_threads(&self) -> usize;
    /// Whether outcomes may be there.
    fn is_ready(&self) -> bool;
    /// Taken until there is none.
    fn outcome(&mut self) -> Option<(ConnectionId, Verdict)>;
}
