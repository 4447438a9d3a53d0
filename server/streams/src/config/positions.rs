//! The positions of sources and consumers, an optional part of a restore request.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// State that a snapshot of nats-server lacks. A restore request may supply it as `state.positions`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Positions {
    /// For each configured source, the last sequence that was copied from its origin.
    pub sources: Vec<u64>,
    /// By consumer name, the first sequence that was stored after the consumer's creation.
    pub consumers: BTreeMap<String, u64>,
}
