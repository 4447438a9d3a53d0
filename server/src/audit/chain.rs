//! The hash chain of the audit log. Each line ends with an HMAC-SHA-256 of its text, which includes the
//! previous line's MAC.
//!
//! A checkpoint ends an epoch. The next epoch's key is derived from the current key, which is then erased.

use super::event::Event;
use crate::auth::{ServerKeys, jwt::token};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ringbolt_shard::internal::timestamp;
use serde::{Deserialize, Serialize};
use serde_json::json;
use zeroize::Zeroize;

/// The prefix of each event's `type`.
pub const TYPES: &str = "dev.ringbolt.audit.";
pub const CHECKPOINT: &str = "checkpoint";
/// Separates the authenticated part of a line from its MAC.
pub const MAC_BEGINS: &str = ",\"mac\":\"";

/// The HMAC key of one epoch.
#[derive(Clone, Serialize, Deserialize)]
pub struct Key {
    pub epoch: u64,
    secret: String,
}

impl Key {
    pub fn first(random: &[u8; 32]) -> Key {
        Key { epoch: 1, secret: BASE64_URL_SAFE_NO_PAD.encode(random) }
    }

    /// Derives the next epoch's key. No line's MAC can reveal it, because every line starts with a brace.
    pub fn next(&self) -> Key {
        Key { epoch: self.epoch + 1, secret: self.mac("next") }
    }

    pub fn mac(&self, text: &str) -> String {
        BASE64_URL_SAFE_NO_PAD
            .encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes()), text.as_bytes()))
    }
}

impl Drop for Key {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}

/// The content of the key file: the first unused key, and the sequence and MAC of a line that was written.
#[derive(Clone, Serialize, Deserialize)]
pub struct State {
    pub key: Key,
    pub sequence: u64,
    pub mac: String,
}

impl State {
    /// Parses a key file. The error never quotes the text, which is secret.
    pub fn read(text: &str) -> Result<State, &'static str> {
        serde_json::from_str(text)
            .map_err(|_| "not an audit key: create one with `ringbolt-server keys new audit FILE`")
    }

    pub fn text(&self) -> zeroize::Zeroizing<String> {
        serde_json::to_string(self).expect("plain data").into()
    }
}

/// Formats events as chained lines.
#[derive(Clone)]
pub struct Chain {
    pub state: State,
    /// The key of the current epoch, and its number of lines.
    open: Option<(Key, u64)>,
}

impl Chain {
    /// Continues the chain from the state, or from the log's last line if that is newer.
    pub fn resume(mut state: State, last_line: &str) -> Chain {
        let last: serde_json::Value = last_line.parse().unwrap_or_default();
        if let Some((sequence, mac)) = last["seq"].as_u64().zip(last["mac"].as_str())
            && sequence > state.sequence
            && last["epoch"] == state.key.epoch.saturating_sub(1)
        {
            (state.sequence, state.mac) = (sequence, mac.to_owned());
        }
        Chain { state, open: None }
    }

    /// The number of lines since the last checkpoint.
    pub fn unsealed(&self) -> u64 {
        self.open.as_ref().map_or(0, |&(_, lines)| lines)
    }

    /// Formats the next line, without a line ending. It has the attributes of CloudEvents 1.0.
    pub fn line(&mut self, event: &Event, server: &ServerKeys, now: u64) -> String {
        let state = &mut self.state;
        let (key, lines) = self.open.get_or_insert_with(|| {
            let next = state.key.next();
            (std::mem::replace(&mut state.key, next), 0)
        });
        (state.sequence, *lines) = (state.sequence + 1, *lines + 1);
        let (time, Event { kind, data, .. }, sequence) = (timestamp::text(now), event, state.sequence);
        let data = ringbolt_protocol::text::json(&data.to_string()).into_owned();
        let vouched = format!(
            "{{\"time\":\"{time}\",\"type\":\"{TYPES}{kind}\",\"data\":{data},\"specversion\":\"1.0\",\
             \"source\":\"{}\",\"id\":\"{sequence}\",\"seq\":{sequence},\"epoch\":{},\"prev\":{}",
            server.id,
            key.epoch,
            json!(state.mac)
        );
        state.mac = key.mac(&vouched);
        format!("{vouched}{MAC_BEGINS}{}\"}}", state.mac)
    }

    /// Formats the line that ends the epoch. Its signature can be verified with the server id alone.
    pub fn checkpoint(&mut self, why: &str, server: &ServerKeys, now: u64) -> String {
        let signed = signed(self.state.sequence + 1, &self.state.mac, &timestamp::text(now));
        let data = json!({ "why": why, "signature": token::sign(&server.key, signed.as_bytes()) });
        let line = self.line(&Event::new(CHECKPOINT, data), server, now);
        self.open = None;
        line
    }
}

/// The text that a checkpoint signs.
pub fn signed(sequence: u64, previous: &str, time: &str) -> String {
    format!("ringbolt audit v1 {sequence} {previous} {time}")
}
