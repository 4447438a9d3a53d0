//! The options of the verb `configure`, which are stored in the configuration of a queue's consumer.

use crate::base::task_requests::option_lines;
use ringbolt_streams::task_protocol::{BACKOFF_KEY, TIMEOUT, TIMEOUT_KEY};
use ringbolt_streams::{duration_text, parse_duration};
use serde_json::{Value, json};

const ATTEMPTS: &str = "Task-Attempts";
const ACK_WAIT: &str = "Task-Ack-Wait";
const BACKOFF: &str = "Task-Backoff";

const ATTEMPTS_MAX: u32 = 100;
const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;
const DAY: u64 = 86_400 * SECOND;

/// `None` keeps a value. Times are in nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct QueueChange {
    attempts: Option<u32>,
    ack_wait: Option<u64>,
    backoff: Option<(u64, u64)>,
    /// 0 removes the timeout.
    timeout: Option<u64>,
}

fn parse_range(text: &str) -> Option<(u64, u64)> {
    let (least, most) = text.split_once("..")?;
    Some((parse_duration(least)?, parse_duration(most)?))
}

impl QueueChange {
    /// Reads the headers of a request. The error names the first invalid one.
    pub fn read(block: &[u8]) -> Result<QueueChange, String> {
        let mut change = QueueChange::default();
        for line in option_lines(block) {
            let line = String::from_utf8_lossy(line);
            let (name, text) = line.split_once(':').unwrap_or((&line, ""));
            let text = text.trim();
            let (is_valid, expected) = match name {
                ATTEMPTS => {
                    change.attempts = text.parse().ok().filter(|count| (1..=ATTEMPTS_MAX).contains(count));
                    (change.attempts.is_some(), "a number from 1 to 100")
                }
                ACK_WAIT => {
                    change.ack_wait = parse_duration(text).filter(|wait| (SECOND..=DAY).contains(wait));
                    (change.ack_wait.is_some(), "a duration from 1s to 24h")
                }
                BACKOFF => {
                    change.backoff = parse_range(text).filter(|&(least, most)| least <= most && most <= DAY);
                    (change.backoff.is_some(), "a range such as 1s..5m, up to 24h")
                }
                TIMEOUT => {
                    change.timeout = parse_duration(text).filter(|&time| time == 0 || time >= MILLISECOND);
                    (change.timeout.is_some(), "a duration of at least 1ms, or 0s for none")
                }
                _ => return Err(format!("configure takes no header {name:.64}")),
            };
            if !is_valid {
                return Err(format!("the header {name} must be {expected}, not \"{text:.64}\""));
            }
        }
        Ok(change)
    }

    /// The consumer's new configuration, if it differs.
    pub fn apply(&self, found: &Value) -> Option<Value> {
        let mut config = found.clone();
        if let Some(attempts) = self.attempts {
            config["max_deliver"] = attempts.into();
        }
        if let Some(wait) = self.ack_wait {
            config["ack_wait"] = wait.into();
        }
        if let Some((least, most)) = self.backoff {
            let range = format!("{}..{}", duration_text(least), duration_text(most));
            config["metadata"][BACKOFF_KEY] = range.into();
        }
        match (self.timeout, config.get_mut("metadata").and_then(Value::as_object_mut)) {
            (None, _) | (Some(0), None) => {}
            (Some(0), Some(metadata)) => drop(metadata.remove(TIMEOUT_KEY)),
            (Some(timeout), _) => config["metadata"][TIMEOUT_KEY] = duration_text(timeout).into(),
        }
        (config != *found).then_some(config)
    }
}

/// The answer to `configure`, from the consumer's configuration.
pub fn describe(config: &Value) -> String {
    let mut answer = json!({ "attempts": config["max_deliver"], "ack_wait": config["ack_wait"] });
    if let Some(range) = config["metadata"][BACKOFF_KEY].as_str() {
        answer["backoff"] = range.into();
    }
    if let Some(timeout) = config["metadata"][TIMEOUT_KEY].as_str().and_then(parse_duration) {
        answer["timeout"] = timeout.into();
    }
    answer.to_string()
}
