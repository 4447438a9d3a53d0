//! Names, metadata and limits: the rules that stream and consumer configurations share.

use crate::base::codes;
use crate::base::error::{Result, refuse};
use ringbolt_protocol::nats::{COMPATIBLE_API_LEVEL, COMPATIBLE_VERSION};
use serde_json::Value;
use std::collections::BTreeMap;

pub type Metadata = BTreeMap<String, String>;

pub const NAME_BYTES_MAX: usize = 255;
pub const DESCRIPTION_BYTES_MAX: usize = 4096;
/// The forbidden characters, as error texts list them.
pub const NOT_IN_NAMES: &str = r"'.', '*', '>', '\', '/'";

/// Whether the text is valid as the name of a stream or consumer: it is not empty and contains no byte up to
/// the space (0x20) and none of `.*>\/`. The length is not checked.
pub fn is_name(name: &str) -> bool {
    !name.is_empty() && !name.bytes().any(|byte| byte <= b' ' || b".*>\\/".contains(&byte))
}

pub fn is_too_large(metadata: &Metadata) -> bool {
    metadata.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > 128 << 10
}

/// Records the API level that a configuration requires, and removes the version keys that a client may have
/// copied from a response.
pub fn set_required_level(metadata: &mut Metadata, level: u8) {
    metadata.retain(|name, _| name != "_nats.ver" && name != "_nats.level");
    metadata.insert("_nats.req.level".to_owned(), level.to_string());
}

/// Adds the server's version and API level, which responses include but which are not stored.
pub fn with_version(mut config: Value) -> Value {
    config["metadata"]["_nats.ver"] = COMPATIBLE_VERSION.into();
    config["metadata"]["_nats.level"] = COMPATIBLE_API_LEVEL.to_string().into();
    config
}

/// Replaces zero and negative limits with -1, which means unlimited. Pedantic mode refuses values below -1.
pub fn normalise_limit(name: &str, limit: &mut i64, pedantic: bool) -> Result<()> {
    refuse! { pedantic && *limit < -1 => codes::PEDANTIC, "pedantic mode: {name} must be set to -1"; }
    if *limit <= 0 {
        *limit = -1;
    }
    Ok(())
}
