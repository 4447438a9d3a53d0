//! Server information that is fixed at startup.

use crate::config::StreamSettings;
use crate::io::channels::control::ControlChannels;
use crate::io::transport::connection_limiter::ConnectionLimiter;
use crate::io::transport::hosts::Hosts;
use crate::io::transport::listeners::Bound;
use crate::io::transport::tls::TlsAcceptors;
use serde_json::Value;
use std::sync::Arc;

/// The data for monitoring pages that does not come from shards.
#[derive(Clone, Debug, Default)]
pub struct ServerInfo {
    pub server_id: String,
    pub server_name: String,
    pub host: String,
    pub port: u16,
    /// The `websocket` and `mqtt` sections of `/varz`.
    pub websocket: Value,
    pub mqtt: Value,
    /// The addresses of the listeners for clients and links.
    pub bound: Bound,
    pub monitor_host: String,
    pub monitor_port: u16,
    pub cores: usize,
    pub streams: Option<StreamSettings>,
    /// The prefix of all paths.
    pub base_path: String,
    /// The origins allowed by CORS.
    pub origins: Vec<String>,
    /// Probes written for nats-server use `/healthz` as a readiness check.
    pub health_is_readiness: bool,
    /// The accepted `Host` names.
    pub hosts: Hosts,
    /// Other hosts can reach the admin listener.
    pub is_exposed: bool,
    pub limiter: Arc<ConnectionLimiter>,
    pub control: Arc<ControlChannels>,
    pub acceptors: TlsAcceptors,
}
