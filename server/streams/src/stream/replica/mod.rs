//! A stream's Raft replica. It connects consensus to the stream's log and state machine.
//!
//! A replicated write takes these steps:
//!
//! 1. The serving leader adds a command to the open entry of its log (`Log::propose`), with the client that
//!    waits for the outcome.
//! 2. At the end of the stream's turn, `Replicator::propose` seals the entry and gives it to Raft.
//! 3. `Replicator::exchange` sends the entry to the followers. Meanwhile the volume's group commit writes
//!    and syncs it on the leader.
//! 4. A follower puts the entry into its own log. It holds back its Raft response until the entry is synced.
//! 5. Once a quorum has synced the entry, Raft advances the commit index.
//! 6. Each replica applies the entry when it is both committed and written locally (`Log::committed`). The
//!    leader then replies to the client. Followers have no waiters, and send nothing.
//!
//! A follower that is new, or behind the entries that the leader keeps in memory, gets a catch-up instead of
//! step 4 (`catch_up.rs`). Leader election is in `election.rs`. `docs/internals/replication.md` describes
//! membership changes, groups without ticks, and reads.

pub mod advisories;
pub mod api_calls;
mod catch_up;
pub mod clustered;
mod election;
pub mod gauges;
pub mod handback;
mod history;
mod liveness;
mod membership;
mod messages;
mod pace;
pub mod serving;
pub mod state;
mod tail;
mod trimming;
