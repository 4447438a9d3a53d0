//! Converts between topics and subjects. Each level of a topic becomes one token:
//!
//! | level | token |
//! |---|---|
//! | empty | `/` |
//! | with a dot | `//` for each dot |
//! | with a space, a control character in a filter, or just `*` or `>` | `/` and two hex digits for each |
//! | `+` and `#` in a filter | `*` and `>` |

use super::wire::forwardable_text;
use super::{Reason, Violation};
use serde::{Deserialize, Serialize};
use std::fmt::Write;

const SHARED: &str = "$share/";

/// Replaces the contents of `out` with the subject of a topic name.
pub fn subject_of(topic: &[u8], out: &mut String) -> Result<(), Violation> {
    let topic = forwardable_text(topic)?;
    Violation::protocol("a topic name is empty").when(topic.is_empty())?;
    Violation::new(Reason::INVALID_TOPIC, "a topic name contains a wildcard")
        .when(topic.contains(['+', '#']))?;
    out.clear();
    for level in topic.split('/') {
        put_level(level, out);
        out.push('.');
    }
    out.pop();
    Ok(())
}

fn put_level(level: &str, out: &mut String) {
    let is_wildcard = matches!(level, "*" | ">");
    if level.is_empty() {
        return out.push('/');
    }
    if !is_wildcard && level.bytes().all(|byte| byte != b'.' && !needs_escape(byte)) {
        return out.push_str(level);
    }
    for letter in level.chars() {
        match u8::try_from(letter) {
            Ok(b'.') => out.push_str("//"),
            Ok(byte) if is_wildcard || needs_escape(byte) => _ = write!(out, "/{byte:02x}"),
            _ => out.push(letter),
        }
    }
}

fn needs_escape(byte: u8) -> bool {
    byte <= b' ' || byte == 0x7f
}

/// Replaces the contents of `out` with the topic of a subject. Returns false if there is none: the subject
/// has an MQTT wildcard, a control character, a noncharacter, a `/` that starts no escape, or 64 KiB.
#[inline]
pub fn topic_of(subject: &[u8], out: &mut Vec<u8>) -> bool {
    out.clear();
    out.extend(subject.iter().map(|&byte| if byte == b'.' { b'/' } else { byte }));
    (is_plain(subject) || unescape(subject, out)) && out.len() <= u16::MAX.into()
}

pub fn has_topic(subject: &[u8]) -> bool {
    is_plain(subject) && subject.len() <= u16::MAX.into() || topic_of(subject, &mut Vec::new())
}

#[inline]
fn is_plain(subject: &[u8]) -> bool {
    // The fold has no early exit, so the compiler can vectorise it.
    subject
        .iter()
        .fold(true, |all, &byte| all & (b'$'..0x7f).contains(&byte) & (byte != b'+') & (byte != b'/'))
}

#[cold]
fn unescape(subject: &[u8], out: &mut Vec<u8>) -> bool {
    out.clear();
    for token in subject.split(|&byte| byte == b'.') {
        let mut rest = if token == b"/" { &[][..] } else { token };
        loop {
            let byte;
            (byte, rest) = match rest {
                [] => break,
                [b'/', b'/', more @ ..] => (b'.', more),
                [b'/', high, low, more @ ..] => (hex_byte(*high, *low).unwrap_or(0), more),
                [byte, more @ ..] => (*byte, more),
            };
            out.push(byte);
        }
        out.push(b'/');
    }
    out.pop();
    // Any other spelling could show a subscriber a topic that its filter does not match.
    let mut again = String::new();
    subject_of(out, &mut again).is_ok() && again.as_bytes() == subject
}

pub(super) fn hex_byte(high: u8, low: u8) -> Option<u8> {
    Some((char::from(high).to_digit(16)? << 4 | char::from(low).to_digit(16)?) as u8)
}

/// A topic filter as the router sees it. Stored sessions contain it, so the fields keep their order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Filter {
    pub pattern: String,
    /// The queue group of a shared subscription. It names the filter too, and has no `;` that would start
    /// options.
    pub group: Option<String>,
}

impl Filter {
    pub fn parse(text: &str) -> Result<Filter, Violation> {
        let invalid = |why| Violation::new(Reason::INVALID_FILTER, why);
        let (name, filter) = match text.strip_prefix(SHARED).map(|rest| rest.split_once('/')) {
            None => (None, text),
            Some(Some((name, filter))) if !name.is_empty() && !name.contains(['+', '#']) => {
                (Some(name), filter)
            }
            Some(_) => return Err(invalid("a shared subscription is not of the form $share/NAME/FILTER")),
        };
        invalid("a topic filter is empty").when(filter.is_empty())?;
        let mut pattern = String::with_capacity(filter.len() + 1);
        let mut levels = filter.split('/').peekable();
        while let Some(level) = levels.next() {
            match level {
                "+" => pattern.push('*'),
                "#" if levels.peek().is_none() => pattern.push('>'),
                _ if level.contains(['+', '#']) => {
                    return Err(invalid("a topic filter has a misplaced wildcard"));
                }
                _ => put_level(level, &mut pattern),
            }
            pattern.push('.');
        }
        pattern.pop();
        let group = name.map(|name| {
            let mut group = String::new();
            put_level(name, &mut group);
            let tokens = pattern.split('.').map(|token| match token {
                "*" => "+",
                ">" => "#",
                _ => token,
            });
            tokens.fold(group, |name, token| name + "." + token).replace(';', "/3b")
        });
        Ok(Filter { pattern, group })
    }

    /// The pattern, and for a filter such as `a/#` also that of its parent level.
    pub fn patterns(&self) -> impl Iterator<Item = &str> {
        [Some(&*self.pattern), self.pattern.strip_suffix(".>")].into_iter().flatten()
    }

    pub fn matches(&self, subject: &str) -> bool {
        !hides(&self.pattern, subject)
            && self.patterns().any(|pattern| crate::subject::matches(pattern, subject))
    }
}

/// Whether a pattern starts with a wildcard and the subject with `$` (4.7.2-1).
#[inline]
pub fn hides(pattern: &str, subject: &str) -> bool {
    subject.starts_with('$') && !pattern.starts_with('$')
}
