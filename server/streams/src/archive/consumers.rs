//! Converts a consumer's configuration and state to and from the JSON of a nats-server snapshot.

use super::input::{Parsed, json, require};
use crate::consumer::progress::{self, Next, Pair, Standing};
use crate::consumer::state::Consumer;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// A consumer in a snapshot.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Saved {
    pub config: Map<String, Value>,
    pub state: State,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct State {
    pub delivered: Pair,
    pub ack_floor: Pair,
    /// The messages that await an acknowledgement, by stream sequence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pending: BTreeMap<u64, Pending>,
    /// The number of deliveries after the first, by stream sequence. A message that is here and not pending
    /// has exhausted `max_deliver`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub redelivered: BTreeMap<u64, u64>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Pending {
    /// The consumer sequence.
    pub sequence: u64,
    /// When the wait for the acknowledgement began, in Unix nanoseconds. A delayed NAK can put this time in
    /// the future.
    pub timestamp: i64,
}

/// Parsed JSON can take a hundred times the memory of its text, and that text can be compressed.
const CONFIG_SEPARATORS_MAX: usize = 64 << 10;

/// Parses a configuration. The text may have `extra_separators` more separators for data that is not part of
/// the configuration.
pub(super) fn read_config<T: DeserializeOwned>(text: &[u8], extra_separators: usize) -> Parsed<T> {
    let separators = text.iter().filter(|byte| matches!(byte, b',' | b':' | b'[')).count();
    require(separators <= CONFIG_SEPARATORS_MAX + extra_separators, "a configuration is too large")?;
    json(text, "a configuration")
}

impl Saved {
    /// Parses a consumer. The state is parsed first, so that its size does not count as configuration.
    pub(super) fn read(text: &[u8]) -> Parsed<Saved> {
        #[derive(Deserialize)]
        struct WithoutConfig {
            state: State,
        }
        let WithoutConfig { state } = json(text, "a consumer")?;
        read_config(text, 5 * state.pending.len() + 2 * state.redelivered.len())
    }

    /// Captures a consumer at the Unix time `now`, in nanoseconds.
    pub fn of(consumer: &Consumer, now: u64) -> Saved {
        let Consumer { config, progress, .. } = consumer;
        let pending = progress.pending.iter().map(|(stream_seq, message)| {
            let since = if message.not_before > 0 {
                message.not_before.saturating_sub(config.ack_wait as u64)
            } else {
                now
            };
            let timestamp = since.try_into().unwrap_or(i64::MAX);
            (stream_seq, Pending { sequence: message.consumer_seq, timestamp })
        });
        let redelivered = progress
            .pending
            .iter()
            .map(|(stream_seq, message)| (stream_seq, message.deliveries - 1))
            .filter(|&(_, redeliveries)| redeliveries > 0);
        let exhausted =
            progress.exhausted.iter().map(|stream_seq| (stream_seq, config.max_deliver.max(1) as u64));
        let state = State {
            delivered: progress.delivered,
            ack_floor: progress.floor,
            pending: pending.collect(),
            redelivered: redelivered.chain(exhausted).collect(),
        };
        Saved { config: config.to_json().as_object().cloned().unwrap_or_default(), state }
    }

    /// The value of a numeric setting, or zero if it is missing.
    pub fn number(&self, setting: &str) -> u64 {
        self.config.get(setting).and_then(Value::as_u64).unwrap_or(0)
    }

    /// Removes the next message that was delivered and is not acknowledged. Returns its stream sequence and
    /// its state at the Unix time `now`.
    pub fn pop_standing(&mut self, now: u64) -> Option<(u64, Standing)> {
        let Some((stream_seq, Pending { sequence, timestamp })) = self.state.pending.pop_first() else {
            let (stream_seq, _) = self.state.redelivered.pop_first()?;
            return Some((stream_seq, Standing::Exhausted));
        };
        let delayed = u64::try_from(timestamp).ok().filter(|&since| since > now);
        let pending = progress::Pending {
            consumer_seq: sequence.max(1),
            deliveries: self.state.redelivered.remove(&stream_seq).unwrap_or(0).saturating_add(1),
            death: None,
            not_before: delayed.map_or(0, |since| since.saturating_add(self.number("ack_wait"))),
            next: Next::Unknown,
        };
        Some((stream_seq, Standing::Pending(pending)))
    }
}
