//! Message headers, kept in their wire form.

use crate::error::{Error, Result};
use ringbolt_protocol::headers::VERSION_LINE;
use std::fmt;

/// Ordered name-value pairs. Names are case-sensitive and may repeat, as in NATS.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Headers(Vec<u8>);

impl Headers {
    pub fn new() -> Headers {
        Headers::default()
    }

    /// Wraps a received block. Lines that are not UTF-8 or have no colon are visible only in `as_bytes`.
    pub fn from_bytes(block: &[u8]) -> Headers {
        Headers(block.to_vec())
    }

    /// Sets a header, replacing all of that name.
    pub fn insert(&mut self, name: &str, value: &str) -> Result<()> {
        check(name, value)?;
        self.remove(name);
        self.append(name, value)
    }

    /// Adds a header, keeping others of that name.
    pub fn append(&mut self, name: &str, value: &str) -> Result<()> {
        check(name, value)?;
        while self.0.pop_if(|byte| matches!(byte, b'\r' | b'\n')).is_some() {}
        let start = if self.0.is_empty() { VERSION_LINE } else { b"\r\n" };
        for part in [start, name.as_bytes(), b": ", value.as_bytes(), b"\r\n\r\n"] {
            self.0.extend_from_slice(part);
        }
        Ok(())
    }

    pub fn remove(&mut self, name: &str) {
        let is_kept = |line: &&[u8]| field(line).is_none_or(|(own, _)| own != name);
        let kept = self.lines().take(1).chain(self.lines().skip(1).filter(is_kept));
        self.0 = kept.collect::<Vec<_>>().concat();
    }

    /// The first value of a name.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter().find_map(|(own, value)| (own == name).then_some(value))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.lines().skip(1).filter_map(field)
    }

    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// The code and description of a status message, such as `(404, "No Messages")`.
    pub fn status(&self) -> Option<(u16, &str)> {
        let text = str::from_utf8(self.lines().next()?).ok()?.strip_prefix("NATS/1.0")?.trim();
        let (code, description) = text.split_once(' ').unwrap_or((text, ""));
        Some((code.parse().ok()?, description))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    fn lines(&self) -> impl Iterator<Item = &[u8]> {
        self.0.split_inclusive(|&byte| byte == b'\n')
    }
}

impl fmt::Debug for Headers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_map().entries(self.iter()).finish()
    }
}

fn field(line: &[u8]) -> Option<(&str, &str)> {
    let (name, value) = str::from_utf8(line).ok()?.split_once(':')?;
    Some((name, value.trim_ascii()))
}

fn check(name: &str, value: &str) -> Result<()> {
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':') {
        return Err(Error::Invalid(format!("header name {name:?} must be ASCII without spaces or colons")));
    }
    if value.contains(['\r', '\n']) {
        return Err(Error::Invalid(format!("the value of header {name} must not contain a line break")));
    }
    Ok(())
}
