//! Builds the tiers and the usage figures in the response to `$JS.API.INFO`.

use crate::base::settings::AccountLimits;
use crate::context::tiers::TIERS;
use crate::shard_message::Listing;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The limits that `$JS.API.INFO` reports where none are defined.
const UNDEFINED: AccountLimits = AccountLimits {
    max_memory: 0,
    max_storage: 0,
    max_streams: 0,
    max_consumers: 0,
    max_ack_pending: 0,
    memory_max_stream_bytes: 0,
    storage_max_stream_bytes: 0,
    max_bytes_required: false,
};

/// The account info without the usage, which [`add_usage`] adds.
pub fn with_tiers<'a>(
    tiers: &BTreeMap<u8, AccountLimits>,
    all: impl Iterator<Item = &'a Listing> + Clone,
) -> Value {
    let section = |replicas: Option<u8>| {
        let mut reserved = [0_u64; 2];
        let mut streams = 0;
        for listing in
            all.clone().filter(|listing| replicas.is_none_or(|count| count == listing.tier.replicas()))
        {
            let sum = &mut reserved[listing.storage as usize];
            *sum = sum.saturating_add(listing.reserved / u64::from(listing.tier.replicas()));
            streams += 1;
        }
        json!({
            "memory": 0, "storage": 0, "consumers": 0, "streams": streams,
            "reserved_memory": reserved[0], "reserved_storage": reserved[1],
            "limits": replicas.and_then(|count| tiers.get(&count)).unwrap_or(&UNDEFINED),
        })
    };
    let mut info = section(None);
    for replicas in 1..=TIERS as u8 {
        let tier = section(Some(replicas));
        if tiers.contains_key(&replicas) || tier["streams"] != 0 {
            info["tiers"][format!("R{replicas}")] = tier;
        }
    }
    info
}

/// Fills in the usage. `usage` holds the memory bytes, storage bytes and consumer count of each tier.
pub fn add_usage(info: &mut Value, usage: [[u64; 3]; TIERS]) {
    for (index, key) in ["memory", "storage", "consumers"].into_iter().enumerate() {
        info[key] = usage.iter().map(|tier| tier[index]).fold(0, u64::saturating_add).into();
        for (replicas, tier) in (1..).zip(usage) {
            if let Some(field) = info.pointer_mut(&format!("/tiers/R{replicas}/{key}")) {
                *field = tier[index].into();
            }
        }
    }
}
