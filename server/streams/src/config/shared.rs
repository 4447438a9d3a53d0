//! What the configurations of streams and of consumers have in common.

use crate::base::codes;
use crate::base::error::{Result, refuse};
use ringbolt_protocol::nats::{COMPATIBLE_API_LEVEL, COMPATIBLE_VERSION};
use serde_json::Value;
use std::collections::BTreeMap;

pub type Metadata = BTreeMap<String, String>;

pub const NAME_BYTES_MAX: usize = 255;
pub const DESCRIPTION_BYTES_MAX: usize = 4096;
pub const NOT_IN_NAMES: &str = r"'.', '*', '>', '\', '/'";

pub fn is_name(name: &str) -> bool {
    !name.is_empty() && !name.bytes().any(|byte| byte <= b' ' || b".*>\\/".contains(&byte))
}

pub fn is_too_large(metadata: &Metadata) -> bool {
    metadata.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > 128 << 10
}

/// Puts what the server stores there in the place of what a client said.
pub fn stamp(metadata: &mut Metadata, level: u8) {
    metadata.retain(|name, _| name != "_nats.ver" && name != "_nats.level");
    metadata.insert("_nats.req.level".to_owned(), level.to_string());
}

/// Adds what is shown and not stored.
pub fn with_version(mut config: Value) -> Value {
    config["metadata"]["_nats.ver"] = COMPATIBLE_VERSION.into();
    config["metadata"]["_nats.level"] = COMPATIBLE_API_LEVEL.to_string().into();
    config
}

/// Makes -1 of what means no limit.
pub fn unlimited(name: &str, limit: &mut i64, pedantic: bool) -> Result<()> {
    refuse! { pedantic && *limit < -1 => codes::PEDANTIC, "pedantic mode: {name} must be set to -1"; }
    if *limit <= 0 {
        *limit = -1;
    }
    Ok(())
}
