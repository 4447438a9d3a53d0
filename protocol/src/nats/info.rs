//! The `INFO` that a server sends at the start of every client connection.

use core::net::IpAddr;
use serde::Serialize;

/// The fields of `INFO`. False and empty values are omitted where clients expect that.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Info<'a> {
    pub server_id: &'a str,
    pub server_name: &'a str,
    pub version: &'a str,
    pub proto: u32,
    /// Older clients require this field. nats-server sends its Go version, and ringbolt sends `rust`.
    pub go: &'a str,
    pub host: &'a str,
    pub port: u16,
    pub headers: bool,
    #[serde(skip_serializing_if = "is_false")]
    pub auth_required: bool,
    #[serde(skip_serializing_if = "is_false")]
    pub tls_required: bool,
    #[serde(skip_serializing_if = "is_false")]
    pub tls_verify: bool,
    #[serde(skip_serializing_if = "is_false")]
    pub tls_available: bool,
    pub max_payload: usize,
    pub client_id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_ip: Option<IpAddr>,
    /// The JetStream API level. nats-server sends it even if JetStream is disabled.
    pub api_lvl: u32,
    #[serde(skip_serializing_if = "is_false")]
    pub jetstream: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub domain: &'a str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub connect_urls: &'a [String],
    #[serde(skip_serializing_if = "str::is_empty")]
    pub nonce: &'a str,
    /// Lame duck mode: the server is about to stop, and the client should connect to another.
    #[serde(skip_serializing_if = "is_false")]
    pub ldm: bool,
    /// The version of ringbolt. `version` is the version of nats-server that it is compatible with.
    pub ringbolt: &'a str,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_false(value: &bool) -> bool {
    !value
}
