//! Verifies the lines of an audit log with its initial key.

use super::chain::{CHECKPOINT, Key, MAC_BEGINS, TYPES, signed};
use crate::auth::jwt::token::is_signed;
use serde::Deserialize;

/// Limit on the total number of epochs that lines may skip, since each costs a key derivation. It allows
/// thirty years at one epoch per minute.
const SKIPPED_MAX: u64 = 1 << 24;

/// What the user knows about the log, apart from its content.
#[derive(Default, Debug)]
pub struct Expected {
    /// Older files were deleted, so the log may start in the middle of the chain.
    pub is_part: bool,
    /// The server is still writing, so the log need not end with a final checkpoint.
    pub is_running: bool,
    /// Checkpoint lines that were saved elsewhere and must appear in the log.
    pub checkpoints: Vec<String>,
}

#[derive(Deserialize)]
struct Line {
    time: String,
    #[serde(rename = "type")]
    kind: String,
    data: serde_json::Value,
    source: String,
    seq: u64,
    epoch: u64,
    prev: String,
    mac: String,
}

impl Line {
    fn is_checkpoint(&self) -> bool {
        self.kind.strip_prefix(TYPES) == Some(CHECKPOINT)
    }

    fn is_signed(&self) -> bool {
        let message = signed(self.seq, &self.prev, &self.time);
        is_signed(&self.source, message.as_bytes(), self.data["signature"].as_str().unwrap_or_default())
    }
}

pub struct Verifier {
    key: Key,
    skipped: u64,
    expected: Expected,
    /// The last authentic line.
    last: Option<Line>,
}

impl Verifier {
    pub fn new(key: Key, expected: Expected) -> Verifier {
        Verifier { key, skipped: 0, expected, last: None }
    }

    /// Verifies the next line. An error describes a problem in this line or a gap before it. Later lines can
    /// still be verified.
    pub fn line(&mut self, text: &str) -> Result<(), String> {
        let text = text.trim_end_matches('\r');
        let line: Line = serde_json::from_str(text).map_err(|_| "the line is not an audit record")?;
        if self.last.as_ref().is_some_and(|last| line.seq <= last.seq && line.epoch <= last.epoch) {
            return Err("the line was inserted or moved: its seq is out of order".to_owned());
        }
        self.key = self
            .key_of(&line, text)
            .ok_or("the line was changed or inserted, or --key is not this log's initial key")?;
        if line.is_checkpoint() {
            self.expected.checkpoints.retain(|kept| kept != text);
        }
        let found = match &self.last {
            _ if line.is_checkpoint() && !line.is_signed() => {
                Err("the checkpoint signature is invalid".to_owned())
            }
            None if self.expected.is_part || (line.seq, line.epoch) == (1, 1) => Ok(()),
            None => Err("the beginning of the log is missing (use --part if it was rotated away)".to_owned()),
            Some(last) if line.seq > last.seq.saturating_add(1) => {
                Err(format!("lines are missing before this one: {}", line.seq - last.seq - 1))
            }
            Some(last) if line.prev != last.mac => {
                Err("the line does not follow the previous one".to_owned())
            }
            Some(last) if line.epoch != last.epoch + u64::from(last.is_checkpoint()) => {
                Err("the previous epoch has no checkpoint: the server was killed, or lines were removed"
                    .to_owned())
            }
            Some(_) => Ok(()),
        };
        self.last = Some(line);
        found
    }

    /// Returns the key of the line's epoch if the line's MAC is valid under it.
    fn key_of(&mut self, line: &Line, text: &str) -> Option<Key> {
        let steps = line.epoch.checked_sub(self.key.epoch)?;
        self.skipped = self.skipped.checked_add(steps.saturating_sub(1)).filter(|&all| all <= SKIPPED_MAX)?;
        let key = (0..steps).fold(self.key.clone(), |key, _| key.next());
        let (vouched, mac) = text.strip_suffix("\"}")?.rsplit_once(MAC_BEGINS)?;
        (key.mac(vouched) == mac).then_some(key)
    }

    /// Checks that the log is complete. Returns the time of its last line.
    pub fn end(self) -> Result<String, String> {
        let last = self.last.ok_or("no line could be verified: check the log file and --key")?;
        if !self.expected.checkpoints.is_empty() {
            return Err("a line from --checkpoints is missing: the log was truncated".to_owned());
        }
        if self.expected.is_running || last.is_checkpoint() && last.data["why"] == "stop" {
            return Ok(last.time);
        }
        Err("the log was truncated, or the server did not stop cleanly (use --running for a live log)"
            .to_owned())
    }
}
