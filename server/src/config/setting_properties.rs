//! What follows from a setting's key: its flag and variable, and whether it is secret or reloadable.

use super::settings::{SETTINGS, Setting};
use ringbolt_shard::limits::RELOADABLE;

impl Setting {
    /// `--outbox-bytes-max`, without the leading dashes.
    pub fn flag(&self) -> String {
        self.key.replace('_', "-")
    }

    /// `RINGBOLT_OUTBOX_BYTES_MAX`.
    pub fn environment(&self) -> String {
        format!("RINGBOLT_{}", self.key.to_uppercase())
    }

    pub fn find(key: &str) -> Option<&'static Setting> {
        SETTINGS.iter().find(|setting| setting.key == key)
    }

    /// Whether this value contains a password, token or seed.
    pub fn is_secret(&self, value: &str) -> bool {
        match self.key {
            "cluster_password" | "leaf_password" | "leaf_remote_seed" => !value.is_empty(),
            "streams_key" | "streams_previous_key" => !value.is_empty(),
            "cluster_routes" | "leaf_remote_urls" | "leaf_remote_proxy" => value.contains('@'),
            _ => false,
        }
    }

    /// Whether a reload applies a new value. Other settings need a restart.
    pub fn is_reloadable(&self) -> bool {
        match self.key {
            "log" | "open" | "access_file" | "auth_plaintext" => true,
            "admin_token_file" | "admin_reader_token_file" | "admin_operators" | "admin_readers" => true,
            "tls_watch" | "tls_handshake_threads" | "tls_native" | "tls_websocket" | "tls_admin" => false,
            "tls_cluster" | "tls_leaf" | "cluster_streams" => false,
            "cluster_election_timeout" | "cluster_unique_tag" | "cluster_dns" => false,
            key if key.starts_with("cluster_multicast") => false,
            key if key.starts_with("cluster_") || key.starts_with("leaf_") => true,
            key => key.starts_with("tls_") || RELOADABLE.contains(&key),
        }
    }
}
