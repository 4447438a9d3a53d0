//! What is known of the server from its start on.

use super::hosts::Hosts;
use crate::config::StreamSettings;
use crate::io::gate::Gate;
use crate::io::post::Post;
use crate::io::tls::Protections;
use serde_json::Value;
use std::sync::Arc;

/// What the pages say that no shard knows, and that stays as it is.
#[derive(Clone, Debug, Default)]
pub struct ServerFacts {
    pub server_id: String,
    pub server_name: String,
    pub host: String,
    pub port: u16,
    /// What `/varz` says of the WebSocket listener.
    pub websocket: Value,
    pub monitor_host: String,
    pub monitor_port: u16,
    pub cores: usize,
    pub streams: Option<StreamSettings>,
    /// What the paths of the pages begin with.
    pub base_path: String,
    /// Pages elsewhere that may read these.
    pub origins: Vec<String>,
    /// Probes that were made for nats-server ask `/healthz` whether clients may come.
    pub health_is_readiness: bool,
    /// What monitoring may call this server.
    pub hosts: Hosts,
    /// Other hosts reach the admin address.
    pub is_exposed: bool,
    pub gate: Arc<Gate>,
    pub post: Arc<Post>,
    pub protections: Protections,
}
