//! A consumer as a snapshot holds it.

use super::input::{Parsed, json, require};
use crate::consumer::progress::{self, Next, Pair, Standing};
use crate::consumer::state::Consumer;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Saved {
    pub config: Map<String, Value>,
    pub state: State,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct State {
    pub delivered: Pair,
    pub ack_floor: Pair,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pending: BTreeMap<u64, Pending>,
    /// The deliveries after the first. A message that is here and not pending has exhausted `max_deliver`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub redelivered: BTreeMap<u64, u64>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Pending {
    pub sequence: u64,
    /// When the wait for its acknowledgement began. A delayed NAK can put that in the future.
    pub timestamp: i64,
}

/// Parsed JSON can take a hundred times the memory of its text, and that text can be compressed.
const CONFIG_SEPARATORS_MAX: usize = 64 << 10;

/// Parses a configuration. `spare` of the separators in the text belong to something else.
pub(super) fn read_config<T: DeserializeOwned>(text: &[u8], spare: usize) -> Parsed<T> {
    let separators = text.iter().filter(|byte| matches!(byte, b',' | b':' | b'[')).count();
    require(separators <= CONFIG_SEPARATORS_MAX + spare, "a configuration is too large")?;
    json(text, "a configuration")
}

impl Saved {
    pub(super) fn read(text: &[u8]) -> Parsed<Saved> {
        #[derive(Deserialize)]
        struct WithoutConfig {
            state: State,
        }
        let WithoutConfig { state } = json(text, "a consumer")?;
        read_config(text, 5 * state.pending.len() + 2 * state.redelivered.len())
    }

    pub fn of(Consumer { config, progress, .. }: &Consumer, unix: u64) -> Saved {
        let pending = progress.pending.iter().map(|(&at, own)| {
            let since =
                if own.not_before > 0 { own.not_before.saturating_sub(config.ack_wait as u64) } else { unix };
            (at, Pending { sequence: own.consumer_seq, timestamp: since.try_into().unwrap_or(i64::MAX) })
        });
        let again =
            progress.pending.iter().map(|(&at, own)| (at, own.deliveries - 1)).filter(|own| own.1 > 0);
        let exhausted = progress.exhausted.iter().map(|at| (at, config.max_deliver.max(1) as u64));
        let state = State {
            delivered: progress.delivered,
            ack_floor: progress.floor,
            pending: pending.collect(),
            redelivered: again.chain(exhausted).collect(),
        };
        Saved { config: config.to_json().as_object().cloned().unwrap_or_default(), state }
    }

    pub fn number(&self, setting: &str) -> u64 {
        self.config.get(setting).and_then(Value::as_u64).unwrap_or(0)
    }

    /// Takes the next message that was delivered and is not acknowledged.
    pub fn pop_standing(&mut self, unix: u64) -> Option<(u64, Standing)> {
        let Some((at, Pending { sequence, timestamp })) = self.state.pending.pop_first() else {
            return self.state.redelivered.pop_first().map(|(at, _)| (at, Standing::Exhausted));
        };
        let delayed = u64::try_from(timestamp).ok().filter(|&since| since > unix);
        let pending = progress::Pending {
            consumer_seq: sequence.max(1),
            deliveries: self.state.redelivered.remove(&at).unwrap_or(0).saturating_add(1),
            death: None,
            not_before: delayed.map_or(0, |since| since.saturating_add(self.number("ack_wait"))),
            next: Next::Unknown,
        };
        Some((at, Standing::Pending(pending)))
    }
}
