//! The optional part of a restore request.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a snapshot of nats-server lacks. A request may supply it as `state.positions`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Positions {
    /// For each configured source, the last sequence that was copied from its origin.
    pub sources: Vec<u64>,
    /// By consumer, the first sequence that was stored after its creation.
    pub consumers: BTreeMap<String, u64>,
}
