//! Reads the fields of a snapshot that may not have arrived completely.

use serde::de::DeserializeOwned;

/// Why parsing cannot continue.
#[derive(Debug)]
pub enum Stop {
    /// The input is incomplete. The parser must be called again with the same bytes and more.
    Short,
    /// The input is malformed, for this reason.
    Invalid(String),
}

impl Stop {
    pub fn invalid(message: &str) -> Stop {
        Stop::Invalid(message.to_owned())
    }
}

pub type Parsed<T> = Result<T, Stop>;

/// Fails with `message` unless `condition` is true.
pub fn require(condition: bool, message: &str) -> Parsed<()> {
    if condition { Ok(()) } else { Err(Stop::invalid(message)) }
}

/// Parses JSON. `what` names the value in the error message.
pub fn json<T: DeserializeOwned>(text: &[u8], what: &str) -> Parsed<T> {
    serde_json::from_slice(text)
        .map_err(|why| Stop::Invalid(format!("{what} is malformed: {:.200}", why.to_string())))
}

/// The bytes that have not been read yet.
#[derive(Clone, Copy, Debug)]
pub struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    pub fn bytes(&mut self, length: u64) -> Parsed<&'a [u8]> {
        self.0.split_off(..length as usize).ok_or(Stop::Short)
    }

    /// A little-endian integer of up to 8 bytes.
    pub fn fixed(&mut self, length: u64) -> Parsed<u64> {
        Ok(self.bytes(length)?.iter().rfold(0, |number, &byte| number << 8 | u64::from(byte)))
    }

    /// An integer, or a tuple or array of them. Go's varints are the same as postcard's.
    pub fn varints<T: DeserializeOwned>(&mut self) -> Parsed<T> {
        let (value, rest) = postcard::take_from_bytes(self.0).map_err(|error| match error {
            postcard::Error::DeserializeUnexpectedEnd => Stop::Short,
            _ => Stop::invalid("a number is malformed"),
        })?;
        self.0 = rest;
        Ok(value)
    }
}
