//! The Raft state that a checkpoint stores for a replicated stream, in addition to its state machine.

use super::flush::{HardState, Mark};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::VecDeque;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Replica {
    pub hard_state: HardState,
    /// The term of the last applied entry.
    pub applied_term: u64,
    /// The term and commands of each entry that is not applied yet. Checkpoints copy these entries, so that
    /// no stream prevents the reuse of log files.
    pub tail: VecDeque<(u64, ByteBuf)>,
    /// The last flush whose records the tail and the hard state reflect.
    pub reflects: Mark,
}
