//! The server's keys, and the identity it reports in system messages.

use super::jwt::token::SECOND;
use nkeys::{KeyPair, XKey};
use ringbolt_protocol::nats::COMPATIBLE_VERSION;
use ringbolt_shard::internal::reserved::SERVER_INBOX;
use ringbolt_shard::internal::timestamp;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

pub struct ServerKeys {
    /// The public key is the server id. Both keys are generated at each start.
    pub key: KeyPair,
    pub xkey: XKey,
    pub id: String,
    pub name: String,
    pub host: String,
    pub tags: Vec<String>,
    /// `None` if streams are disabled; empty if there is no domain.
    pub streams_domain: Option<String>,
    /// The number of the next system message.
    sequence: AtomicU64,
    /// A generated cluster name can change while the server runs.
    cluster: Mutex<String>,
}

impl ServerKeys {
    /// An empty name defaults to the id.
    pub fn new(name: &str, host: &str, tags: &[String]) -> ServerKeys {
        let key = KeyPair::new_server();
        let id = key.public_key();
        let name = if name.is_empty() { &id } else { name }.to_owned();
        ServerKeys {
            key,
            xkey: XKey::new(),
            id,
            name,
            host: host.to_owned(),
            tags: tags.to_vec(),
            streams_domain: None,
            sequence: AtomicU64::new(1),
            cluster: Mutex::default(),
        }
    }

    pub fn cluster(&self) -> String {
        self.cluster.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_cluster(&self, name: String) {
        *self.cluster.lock().unwrap_or_else(PoisonError::into_inner) = name;
    }

    /// A reply subject that reaches this server's auth service from any node.
    pub fn inbox(&self, token: &str) -> String {
        format!("{SERVER_INBOX}{}.{token}", self.id)
    }

    /// The server's identity, with the time and the next sequence number.
    pub fn describe(&self, now: u64) -> Value {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        let mut server = json!({
            "name": self.name, "host": self.host, "id": self.id, "ver": COMPATIBLE_VERSION, "tags": self.tags,
            "jetstream": self.streams_domain.is_some(), "flags": 0, "seq": sequence,
            "time": timestamp::text(now),
        });
        for (key, text) in
            [("domain", self.streams_domain.clone().unwrap_or_default()), ("cluster", self.cluster())]
        {
            if !text.is_empty() {
                server[key] = json!(text);
            }
        }
        server
    }

    /// Encodes a system message, adding the server's identity and the time.
    pub fn encode_message(&self, mut members: Value, now: u64) -> Vec<u8> {
        members["server"] = self.describe(now);
        let sequence = members["server"]["seq"].as_u64().unwrap_or_default();
        if members.get("type").is_some() {
            // Only advisories have a type.
            members["id"] = json!(format!("{}{:X}{sequence:08X}", &self.id[..8], now / SECOND));
            members["timestamp"] = json!(timestamp::text(now));
        }
        members.to_string().into_bytes()
    }
}
