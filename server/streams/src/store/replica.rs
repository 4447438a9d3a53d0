//! What a replicated stream stores beside its state machine.

use super::flush::{HardState, Mark};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::VecDeque;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Replica {
    pub hard_state: HardState,
    /// The term of the last applied entry.
    pub applied_term: u64,
    /// The terms and commands of the entries after it. Checkpoints copy them, so that no stream pins the log.
    pub tail: VecDeque<(u64, ByteBuf)>,
    /// The last flush whose records the tail and the hard state reflect.
    pub reflects: Mark,
}
