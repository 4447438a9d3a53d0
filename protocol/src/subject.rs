//! Subjects and patterns, which are lists of tokens separated by dots.
//!
//! A subject has 1 to 255 bytes of UTF-8 in 1 to 32 tokens. No token is empty, and no byte is a space or
//! control character. A token that is exactly `*` or `>` is a wildcard; inside a longer token both are
//! ordinary characters. A subject has no wildcards. In a pattern, `*` matches exactly one token, and `>`
//! matches one or more and must be the last token.

use crate::limits::{SUBJECT_BYTES_MAX, TOKENS_MAX};
use crate::swar::{WORD_BYTES, Word, places};
use std::fmt;

/// A subject that messages are published to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Subject<'a>(&'a str);

/// The pattern of a subscription, which may contain wildcards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Pattern<'a> {
    text: &'a str,
    has_wildcard: bool,
}

/// Why a subject or pattern is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SubjectError {
    Empty,
    TooLong {
        bytes: usize,
    },
    TooManyTokens,
    EmptyToken,
    /// The text contains a space, a control character or DEL.
    Character {
        byte: u8,
    },
    NotUtf8,
    /// A subject to publish to contains a wildcard token.
    Wildcard,
    /// `>` is not the last token.
    RestNotLast,
}

impl fmt::Display for SubjectError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            SubjectError::Empty => formatter.write_str("the subject is empty"),
            SubjectError::TooLong { bytes } => {
                write!(formatter, "the subject has {bytes} bytes, more than {SUBJECT_BYTES_MAX}")
            }
            SubjectError::TooManyTokens => {
                write!(formatter, "the subject has more than {TOKENS_MAX} tokens")
            }
            SubjectError::EmptyToken => formatter.write_str("the subject has an empty token"),
            SubjectError::Character { byte } => {
                write!(formatter, "the subject contains a space or control character (0x{byte:02x})")
            }
            SubjectError::NotUtf8 => formatter.write_str("the subject is not UTF-8"),
            SubjectError::Wildcard => {
                formatter.write_str("the subject contains a wildcard, which is only valid in a pattern")
            }
            SubjectError::RestNotLast => formatter.write_str("'>' is only allowed as the last token"),
        }
    }
}

impl std::error::Error for SubjectError {}

impl<'a> Subject<'a> {
    /// Validates a subject by the rules in the module documentation.
    #[inline]
    pub fn new(text: &'a [u8]) -> Result<Subject<'a>, SubjectError> {
        let (text, shape) = validate(text)?;
        if shape.star || shape.rest { Err(SubjectError::Wildcard) } else { Ok(Subject(text)) }
    }

    /// Validates a subject by the looser rules of the NATS protocol: any UTF-8 without empty tokens. It may
    /// have any length, and a wildcard is an ordinary token.
    #[inline]
    pub fn relaxed(text: &'a [u8]) -> Result<Subject<'a>, SubjectError> {
        if !is_ordinary(text) {
            inspect_tokens(text)?;
        }
        std::str::from_utf8(text).map(Subject).map_err(|_| SubjectError::NotUtf8)
    }

    /// Wraps text that was already validated as a subject, without checking it again.
    #[inline]
    pub fn trusted(text: &'a str) -> Subject<'a> {
        Subject(text)
    }

    #[inline]
    pub fn as_str(&self) -> &'a str {
        self.0
    }

    #[inline]
    pub fn as_bytes(&self) -> &'a [u8] {
        self.0.as_bytes()
    }

    pub fn tokens(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.0.split('.')
    }
}

impl<'a> Pattern<'a> {
    /// Validates a pattern by the rules in the module documentation.
    pub fn new(text: &'a [u8]) -> Result<Pattern<'a>, SubjectError> {
        let (text, shape) = validate(text)?;
        if shape.rest_not_last {
            return Err(SubjectError::RestNotLast);
        }
        Ok(Pattern { text, has_wildcard: shape.star || shape.rest })
    }

    /// Validates a pattern by the looser rules of the NATS protocol: UTF-8 of any length, without empty
    /// tokens, and with `>` only as the last token.
    pub fn relaxed(text: &'a [u8]) -> Result<Pattern<'a>, SubjectError> {
        let shape = if is_ordinary(text) { Shape::default() } else { inspect_tokens(text)? };
        if shape.rest_not_last {
            return Err(SubjectError::RestNotLast);
        }
        let text = std::str::from_utf8(text).map_err(|_| SubjectError::NotUtf8)?;
        Ok(Pattern { text, has_wildcard: shape.star || shape.rest })
    }

    /// Wraps text that was already validated as a pattern. `has_wildcard` must be the value that it had then.
    #[inline]
    pub fn trusted(text: &'a str, has_wildcard: bool) -> Pattern<'a> {
        Pattern { text, has_wildcard }
    }

    pub fn as_str(&self) -> &'a str {
        self.text
    }

    pub fn has_wildcard(&self) -> bool {
        self.has_wildcard
    }

    pub fn tokens(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.text.split('.')
    }

    pub fn matches(&self, subject: &Subject<'_>) -> bool {
        if !self.has_wildcard {
            return self.text == subject.0;
        }
        matches(self.text, subject.0)
    }
}

// The functions below take text that is already validated.

/// Whether a pattern has no wildcard token.
pub fn is_literal(pattern: &str) -> bool {
    let has = |byte| crate::swar::contains(pattern.as_bytes(), byte);
    !(has(b'*') || has(b'>')) || tokens(pattern).all(|token| token != b"*" && token != b">")
}

/// Whether a pattern matches a subject. In the subject, `*` and `>` are ordinary tokens.
pub fn matches(pattern: &str, subject: &str) -> bool {
    compare(pattern, subject, |wanted, token| (wanted != b"*" && wanted != token).then_some(false))
}

/// Whether `wide` matches every subject that `narrow` matches, that is, whether `narrow` is a subset.
pub fn covers(wide: &str, narrow: &str) -> bool {
    compare(wide, narrow, |wide, narrow| (narrow == b">" || wide != b"*" && wide != narrow).then_some(false))
}

/// Whether some subject matches both patterns.
pub fn overlap(left: &str, right: &str) -> bool {
    compare(left, right, |left, right| match (left, right) {
        (_, b">") => Some(true),
        (b"*", _) | (_, b"*") => None,
        _ => (left != right).then_some(false),
    })
}

fn tokens(text: &str) -> impl Iterator<Item = &[u8]> {
    text.as_bytes().split(|&byte| byte == b'.')
}

/// Walks both texts token by token until `pattern` has a `>`, a text ends, or `decide` returns the result.
fn compare(pattern: &str, other: &str, decide: impl Fn(&[u8], &[u8]) -> Option<bool>) -> bool {
    let mut others = tokens(other);
    for token in tokens(pattern) {
        let Some(other) = others.next() else { return false };
        if token == b">" {
            return true;
        }
        if let Some(result) = decide(token, other) {
            return result;
        }
    }
    others.next().is_none()
}

#[derive(Default)]
struct Shape {
    star: bool,
    rest: bool,
    rest_not_last: bool,
}

#[inline]
fn validate(text: &[u8]) -> Result<(&str, Shape), SubjectError> {
    if text.is_empty() {
        return Err(SubjectError::Empty);
    }
    if text.len() > SUBJECT_BYTES_MAX {
        return Err(SubjectError::TooLong { bytes: text.len() });
    }
    let shape = if is_ordinary(text) { Shape::default() } else { inspect(text)? };
    let text = std::str::from_utf8(text).map_err(|_| SubjectError::NotUtf8)?;
    Ok((text, shape))
}

/// Text up to this length cannot have too many tokens unless one of them is empty.
const ORDINARY_BYTES_MAX: usize = 2 * TOKENS_MAX;

/// The fast path for most subjects, eight bytes at a time. True means that the tokens are valid and contain
/// no wildcards. False only means that the full check must decide.
#[inline]
fn is_ordinary(text: &[u8]) -> bool {
    let Some(last) = text.last_chunk::<WORD_BYTES>() else { return false };
    if text.len() > ORDINARY_BYTES_MAX && has_too_many_tokens(text) {
        return false;
    }
    let (words, _) = text.as_chunks::<WORD_BYTES>();
    // Assume a dot before the text, so that a leading dot counts as an empty token.
    let (mut odd, mut dot_before) = (0, 0x80);
    for word in words {
        let word = Word(u64::from_le_bytes(*word));
        let dots = word.places_of(b'.');
        odd |= word.odd_places() | dots & (dots << 8 | dot_before);
        dot_before = dots >> 56;
    }
    // The last word covers the remaining bytes, and may overlap the previous word.
    let word = Word(u64::from_le_bytes(*last));
    let dots = word.places_of(b'.');
    odd |= word.odd_places() | dots & dots << 8 | dots & 0x80 << 56;
    odd == 0
}

#[cold]
fn has_too_many_tokens(text: &[u8]) -> bool {
    memchr::memchr_iter(b'.', text).count() >= TOKENS_MAX
}

/// The full check: validates each token and finds the wildcards.
#[cold]
fn inspect(text: &[u8]) -> Result<Shape, SubjectError> {
    let mut shape = Shape::default();
    let (mut token_start, mut tokens) = (0, 0);
    for (place, &byte) in text.iter().enumerate() {
        if byte == b'.' {
            shape.see(&text[token_start..place])?;
            token_start = place + 1;
            tokens += 1;
        } else if byte <= b' ' || byte == 0x7f {
            return Err(SubjectError::Character { byte });
        }
    }
    shape.see(&text[token_start..])?;
    if tokens + 1 > TOKENS_MAX {
        return Err(SubjectError::TooManyTokens);
    }
    Ok(shape)
}

/// Finds empty tokens and wildcards, without checking the characters or the number of tokens.
#[cold]
fn inspect_tokens(text: &[u8]) -> Result<Shape, SubjectError> {
    let (mut shape, mut token_start) = (Shape::default(), 0);
    for dot in places(text, b'.') {
        shape.see(&text[token_start..dot])?;
        token_start = dot + 1;
    }
    shape.see(&text[token_start..])?;
    Ok(shape)
}

impl Shape {
    #[inline]
    fn see(&mut self, token: &[u8]) -> Result<(), SubjectError> {
        self.rest_not_last |= self.rest;
        match token {
            [] => return Err(SubjectError::EmptyToken),
            b"*" => self.star = true,
            b">" => self.rest = true,
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(alphabet: &[&str], tokens_max: usize) -> Vec<String> {
        let mut all: Vec<String> = alphabet.iter().map(|&token| token.to_owned()).collect();
        for tail in if tokens_max > 1 { texts(alphabet, tokens_max - 1) } else { Vec::new() } {
            all.extend(alphabet.iter().filter(|&&token| token != ">").map(|token| format!("{token}.{tail}")));
        }
        all
    }

    #[test]
    fn covers_and_overlap_agree_with_the_sets_of_matched_subjects() {
        let (patterns, subjects) = (texts(&["a", "a*", "*", ">"], 3), texts(&["a", "a*", "c"], 4));
        for left in &patterns {
            for right in &patterns {
                let of_right = || subjects.iter().filter(|subject| matches(right, subject));
                assert_eq!(covers(left, right), of_right().all(|one| matches(left, one)), "{left} {right}");
                assert_eq!(overlap(left, right), of_right().any(|one| matches(left, one)), "{left} {right}");
            }
        }
    }

    #[test]
    fn a_wildcard_in_a_subject_is_an_ordinary_token() {
        assert!(matches("a.*", "a.>") && !matches("a.b", "a.*") && !matches("a.*.c", "a.>"));
    }
}
