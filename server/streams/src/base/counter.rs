//! The arithmetic of counter streams, in which each message holds its subject's running total.

use super::error::{Error, Result};
use super::headers::with_header;
use num_bigint::BigInt;
use ringbolt_protocol::headers;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Limits the length of a number, because parsing and formatting it take quadratic time.
const DIGITS_MAX: usize = 1000;
const INCREMENT: &str = "Nats-Incr";
const SOURCES: &str = "Nats-Counter-Sources";

/// The last total copied from each source, by stream name and subject.
type Sources = BTreeMap<String, BTreeMap<String, String>>;

/// The current total of each subject. `None` if the subject's last message holds no readable total.
pub type Totals = BTreeMap<String, Option<Total>>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Total {
    /// A decimal integer.
    pub value: String,
    sources: Sources,
}

/// The result of an increment: the new total, and the headers and payload to store.
#[derive(Debug)]
pub struct Counted {
    pub total: Total,
    pub headers: Vec<u8>,
    pub payload: String,
}

pub fn broken() -> Error {
    Error::new(10172, "message counter is broken")
}

pub fn invalid() -> Error {
    Error::new(10171, "message counter increment is invalid")
}

pub fn is_integer(text: &[u8]) -> bool {
    let digits = if let [b'+' | b'-', digits @ ..] = text { digits } else { text };
    (1..=DIGITS_MAX).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit)
}

fn integer(text: &[u8]) -> Option<BigInt> {
    if is_integer(text) { BigInt::parse_bytes(text, 10) } else { None }
}

/// Returns the total in a stored payload, or `None` if the payload holds no valid total.
pub fn value_of(payload: &[u8]) -> Option<&str> {
    #[derive(Deserialize)]
    struct Body<'a> {
        val: &'a str,
    }
    Some(serde_json::from_slice::<Body<'_>>(payload).ok()?.val).filter(|text| is_integer(text.as_bytes()))
}

impl Total {
    pub fn zero() -> Total {
        Total { value: "0".to_owned(), sources: Sources::new() }
    }

    /// Reads the total from the header block and payload of a stored message.
    pub fn read(block: &[u8], payload: &[u8]) -> Option<Total> {
        let sources = headers::find(block, SOURCES).map(serde_json::from_slice).transpose().ok()?;
        Some(Total { value: value_of(payload)?.to_owned(), sources: sources.unwrap_or_default() })
    }

    /// Applies a message's increment. A message copied from a source carries its origin's total instead, and
    /// adds the difference from that origin's previous total.
    pub fn add(mut self, block: &[u8], payload: &[u8]) -> Result<Counted> {
        let number = |text: &str| integer(text.as_bytes()).ok_or_else(broken);
        let mut headers = block.to_vec();
        let increment = match headers::find(block, "Nats-Stream-Source").filter(|_| !payload.is_empty()) {
            None => headers::find(block, INCREMENT).and_then(integer).ok_or_else(invalid)?,
            Some(source) => {
                let source = String::from_utf8_lossy(source);
                let value = value_of(payload).ok_or_else(broken)?;
                // The transforms between the stream's name and the subject may contain spaces.
                let stream = source.split(' ').next().unwrap_or_default().to_owned();
                let subject = source.rsplit(' ').next().unwrap_or_default().to_owned();
                let previous = self.sources.entry(stream).or_default().insert(subject, value.to_owned());
                let increment = number(value)? - number(previous.as_deref().unwrap_or("0"))?;
                headers = with_header(&headers, INCREMENT, &increment.to_string());
                increment
            }
        };
        self.value = (number(&self.value)? + increment).to_string();
        invalid().when(!is_integer(self.value.as_bytes()))?;
        // A header set by the publisher is overwritten, or it would be read back as the counter's state.
        if !self.sources.is_empty() || headers::find(block, SOURCES).is_some() {
            headers = with_header(&headers, SOURCES, &serde_json::json!(self.sources).to_string());
        }
        Ok(Counted { payload: format!(r#"{{"val":"{}"}}"#, self.value), total: self, headers })
    }
}
