//! Lines that vouch for those before them. Each ends with an HMAC-SHA-256 of itself, the one before it
//! included. A checkpoint ends an epoch; the key of the next is made of its key, which is forgotten.

use super::event::Event;
use crate::auth::{ServerKeys, jwt::token};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ringbolt_shard::internal::timestamp;
use serde::{Deserialize, Serialize};
use serde_json::json;
use zeroize::Zeroize;

pub const TYPES: &str = "dev.ringbolt.audit.";
pub const CHECKPOINT: &str = "checkpoint";
/// Between what is vouched for and what does.
pub const MAC_BEGINS: &str = ",\"mac\":\"";

#[derive(Clone, Serialize, Deserialize)]
pub struct Key {
    pub epoch: u64,
    secret: String,
}

impl Key {
    pub fn first(random: &[u8; 32]) -> Key {
        Key { epoch: 1, secret: BASE64_URL_SAFE_NO_PAD.encode(random) }
    }

    /// No line is that word: each begins with a brace.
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

/// What the key file holds: the first key that has vouched for nothing, and a line that was written.
#[derive(Clone, Serialize, Deserialize)]
pub struct State {
    pub key: Key,
    pub sequence: u64,
    pub mac: String,
}

impl State {
    /// An error has nothing of the text.
    pub fn read(text: &str) -> Result<State, &'static str> {
        serde_json::from_str(text)
            .map_err(|_| "not an audit key: create one with `ringbolt-server keys new audit FILE`")
    }

    pub fn text(&self) -> zeroize::Zeroizing<String> {
        serde_json::to_string(self).expect("plain data").into()
    }
}

#[derive(Clone)]
pub struct Chain {
    pub state: State,
    /// Of the epoch that has begun, and its lines.
    open: Option<(Key, u64)>,
}

impl Chain {
    /// Goes on behind the last line that is known, of the state or of the log.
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

    /// Lines since the last checkpoint.
    pub fn unsealed(&self) -> u64 {
        self.open.as_ref().map_or(0, |&(_, lines)| lines)
    }

    /// The next line, without its end; attributes are those of CloudEvents 1.0.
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

    /// The line that ends the epoch. Who knows the id of the server can check it without a key.
    pub fn checkpoint(&mut self, why: &str, server: &ServerKeys, now: u64) -> String {
        let signed = signed(self.state.sequence + 1, &self.state.mac, &timestamp::text(now));
        let data = json!({ "why": why, "signature": token::sign(&server.key, signed.as_bytes()) });
        let line = self.line(&Event::new(CHECKPOINT, data), server, now);
        self.open = None;
        line
    }
}

/// What the signature of a checkpoint is of.
pub fn signed(sequence: u64, previous: &str, time: &str) -> String {
    format!("ringbolt audit v1 {sequence} {previous} {time}")
}
