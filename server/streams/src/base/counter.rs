//! The arithmetic of counter streams, in which each message holds its subject's running total.

use super::error::{Error, Result};
use super::headers::with_header;
use num_bigint::BigInt;
use ringbolt_protocol::headers;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Converting a number takes quadratic time.
const DIGITS_MAX: usize = 1000;
const INCREMENT: &str = "Nats-Incr";
const SOURCES: &str = "Nats-Counter-Sources";

/// By stream and subject, the last total that was sourced.
type Sources = BTreeMap<String, BTreeMap<String, String>>;

/// By subject. `None`: the subject's last message holds no readable total.
pub type Totals = BTreeMap<String, Option<Total>>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Total {
    pub value: String,
    sources: Sources,
}

/// An increment as it is stored.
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
    is_integer(text).then(|| BigInt::parse_bytes(text, 10))?
}

/// The total in a stored payload.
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

    pub fn read((block, payload): (&[u8], &[u8])) -> Option<Total> {
        let sources = headers::find(block, SOURCES).map(serde_json::from_slice).transpose().ok()?;
        Some(Total { value: value_of(payload)?.to_owned(), sources: sources.unwrap_or_default() })
    }

    /// A sourced message carries its origin's total, and adds the difference from the previous one.
    pub fn add(mut self, block: &[u8], payload: &[u8]) -> Result<Counted> {
        let number = |text: &str| integer(text.as_bytes()).ok_or_else(broken);
        let mut headers = block.to_vec();
        let increment = match headers::find(block, "Nats-Stream-Source").filter(|_| !payload.is_empty()) {
            None => headers::find(block, INCREMENT).and_then(integer).ok_or_else(invalid)?,
            Some(source) => {
                let (source, value) =
                    (String::from_utf8_lossy(source), value_of(payload).ok_or_else(broken)?);
                // The transforms between the stream's name and the subject may contain spaces.
                let [stream, subject] = [source.split(' ').next(), source.rsplit(' ').next()]
                    .map(|word| word.unwrap_or_default().to_owned());
                let previous = self.sources.entry(stream).or_default().insert(subject, value.to_owned());
                let increment = number(value)? - number(previous.as_deref().unwrap_or("0"))?;
                headers = with_header(&headers, INCREMENT, &increment.to_string());
                increment
            }
        };
        self.value = (number(&self.value)? + increment).to_string();
        invalid().when(!is_integer(self.value.as_bytes()))?;
        // A publisher's own header would be read back as the counter's state.
        if !self.sources.is_empty() || headers::find(block, SOURCES).is_some() {
            headers = with_header(&headers, SOURCES, &serde_json::json!(self.sources).to_string());
        }
        Ok(Counted { payload: format!(r#"{{"val":"{}"}}"#, self.value), total: self, headers })
    }
}
