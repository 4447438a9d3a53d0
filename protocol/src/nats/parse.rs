//! Parses the operations that a NATS client sends. Results borrow from the input.
//!
//! [`fast_publish`] handles a `PUB` in the form that client libraries write. All other input takes the
//! general path, which accepts what nats-server accepts.

use super::error::ParseError;
use crate::command::{Flags, Publish, SubjectRef};
use crate::decimal;
use crate::swar::first_blank;
use memchr::{memchr, memchr3};

/// Maximum number of digits in a size, which allows 999 MB.
const SIZE_DIGITS_MAX: usize = 9;

/// The limits that the server enforces for one client.
#[derive(Clone, Copy, Debug)]
pub struct ParseLimits {
    /// Maximum length of an operation's arguments, and of the whitespace before them.
    pub line_bytes_max: usize,
    /// Maximum size of a message's headers and payload together.
    pub payload_bytes_max: usize,
    /// Whether the client enabled headers in `CONNECT`.
    pub headers: bool,
}

/// An operation sent by a client.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Command<'a> {
    Publish(Publish<'a>),
    /// The options as JSON; see [`super::Connect`].
    Connect(&'a [u8]),
    Subscribe {
        pattern: &'a [u8],
        group: Option<&'a [u8]>,
        sid: &'a [u8],
    },
    /// Ends a subscription once it has received `deliveries_max` messages in total, or immediately if that is
    /// `None`.
    Unsubscribe {
        sid: &'a [u8],
        deliveries_max: Option<u64>,
    },
    Ping,
    Pong,
    /// `+OK` or `INFO`, which a server ignores.
    Ignored,
}

/// The result of [`parse`].
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Parsed<'a> {
    /// The input is valid so far, but the control line has not ended yet.
    IncompleteLine,
    /// The payload is incomplete. The whole operation is `bytes_needed` long.
    IncompletePayload {
        bytes_needed: usize,
    },
    Command {
        command: Command<'a>,
        consumed: usize,
    },
}

/// Parses the operation at the start of `input`.
#[inline]
pub fn parse<'a>(input: &'a [u8], limits: &ParseLimits) -> Result<Parsed<'a>, ParseError> {
    match fast_publish(input, limits).or_else(|| fast_header_publish(input, limits)) {
        Some((publish, consumed)) => Ok(Parsed::Command { command: Command::Publish(publish), consumed }),
        None => parse_any(input, limits),
    }
}

/// Parses a complete `PUB` that uses single spaces and CRLF and is within the limits. Returns the publish and
/// its length. For any other input it returns `None`, and the caller must use [`parse`].
#[inline]
pub fn fast_publish<'a>(input: &'a [u8], limits: &ParseLimits) -> Option<(Publish<'a>, usize)> {
    let (subject, reply, sizes) = subjects(input.strip_prefix(b"PUB ")?)?;
    let (payload, consumed) = sized_payload(input, sizes, limits)?;
    Some((plain_publish(subject, reply, 0, payload), consumed))
}

/// Like [`fast_publish`], for `HPUB`.
#[doc(hidden)]
#[inline]
pub fn fast_header_publish<'a>(input: &'a [u8], limits: &ParseLimits) -> Option<(Publish<'a>, usize)> {
    let (subject, reply, sizes) = subjects(input.strip_prefix(b"HPUB ").filter(|_| limits.headers)?)?;
    let (header_bytes, digits) = decimal::parse_leading(sizes, SIZE_DIGITS_MAX)?;
    let (payload, consumed) = sized_payload(input, sizes[digits..].strip_prefix(b" ")?, limits)?;
    let publish = plain_publish(subject, reply, header_bytes as u32, payload);
    (header_bytes as usize <= payload.len()).then_some((publish, consumed))
}

/// A publish's subject, its reply subject, and the input from its first size on.
type Subjects<'a> = (&'a [u8], Option<&'a [u8]>, &'a [u8]);

#[inline(always)]
fn subjects(arguments: &[u8]) -> Option<Subjects<'_>> {
    let subject_bytes = first_blank(arguments).filter(|&bytes| bytes > 0)?;
    let (subject, behind) = arguments.split_at(subject_bytes);
    let behind = behind.strip_prefix(b" ")?;
    if behind.first()?.is_ascii_digit() {
        return Some((subject, None, behind));
    }
    let (reply, rest) = behind.split_at(first_blank(behind).filter(|&bytes| bytes > 0)?);
    Some((subject, Some(reply), rest.strip_prefix(b" ")?))
}

/// Reads the last size of a control line and the payload after it. `size` is the end of `input` from that
/// size on. Returns the payload and the length of the operation.
#[inline(always)]
fn sized_payload<'a>(input: &[u8], size: &'a [u8], limits: &ParseLimits) -> Option<(&'a [u8], usize)> {
    let (payload_bytes, digits) = decimal::parse_leading(size, SIZE_DIGITS_MAX)?;
    let payload_bytes = payload_bytes as usize;
    let body = size[digits..].strip_prefix(b"\r\n")?;
    let line_bytes = input.len() - body.len();
    if line_bytes > limits.line_bytes_max || payload_bytes > limits.payload_bytes_max {
        return None;
    }
    let (payload, end) = body.split_at_checked(payload_bytes)?;
    end.strip_prefix(b"\r\n")?;
    Some((payload, line_bytes + payload_bytes + 2))
}

#[inline]
fn plain_publish<'a>(
    subject: &'a [u8],
    reply: Option<&'a [u8]>,
    header_bytes: u32,
    payload: &'a [u8],
) -> Publish<'a> {
    Publish {
        flags: Flags::default(),
        timestamp_nanos: 0,
        correlation_id: 0,
        subject: SubjectRef::Literal(subject),
        reply,
        header_bytes,
        payload,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verb {
    Publish,
    HeaderPublish,
    Subscribe,
    Unsubscribe,
    Connect,
    Info,
    Error,
    Ping,
    Pong,
    Ok,
}

const VERBS: &[(&[u8], Verb)] = &[
    (b"PUB", Verb::Publish),
    (b"HPUB", Verb::HeaderPublish),
    (b"SUB", Verb::Subscribe),
    (b"UNSUB", Verb::Unsubscribe),
    (b"CONNECT", Verb::Connect),
    (b"INFO", Verb::Info),
    (b"-ERR", Verb::Error),
    (b"PING", Verb::Ping),
    (b"PONG", Verb::Pong),
    (b"+OK", Verb::Ok),
];

/// Returns the verb at the start of `input` and its length, or `None` if it is incomplete. A wrong prefix
/// fails at once: a peer that speaks another protocol may never send a line feed.
fn verb(input: &[u8]) -> Result<Option<(Verb, usize)>, ParseError> {
    for &(name, verb) in VERBS {
        let seen = name.len().min(input.len());
        if input[..seen].eq_ignore_ascii_case(&name[..seen]) {
            return Ok((seen == name.len()).then_some((verb, seen)));
        }
    }
    Err(ParseError::UnknownOperation)
}

#[cold]
#[inline(never)]
fn parse_any<'a>(input: &'a [u8], limits: &ParseLimits) -> Result<Parsed<'a>, ParseError> {
    let Some((verb, verb_bytes)) = verb(input)? else { return Ok(Parsed::IncompleteLine) };
    if matches!(verb, Verb::Ping | Verb::Pong | Verb::Ok) {
        return bare(verb, input, verb_bytes, limits);
    }
    let behind = &input[verb_bytes..];
    let Some(&first) = behind.first() else { return Ok(Parsed::IncompleteLine) };
    let stands_alone = matches!(verb, Verb::Connect | Verb::Info);
    if !is_blank(first) && !stands_alone {
        return Err(ParseError::UnknownOperation);
    }
    let blanks = behind.iter().take_while(|&&byte| is_blank(byte)).count();
    if blanks > limits.line_bytes_max {
        return Err(ParseError::LineTooLong);
    }
    let line = &behind[blanks..];
    // As in nats-server, the first byte belongs to the arguments even if it is a line feed. A carriage return
    // anywhere after it drops the last byte of the arguments.
    let ends = |text: &[u8]| usize::from(behind_first(text, b'\r').is_some());
    let Some(end) = behind_first(line, b'\n') else {
        let length = line.len() - ends(line);
        return if length > limits.line_bytes_max {
            Err(ParseError::LineTooLong)
        } else {
            Ok(Parsed::IncompleteLine)
        };
    };
    let arguments = &line[..end - ends(&line[..end])];
    if arguments.len() > limits.line_bytes_max {
        return Err(ParseError::LineTooLong);
    }
    let consumed = verb_bytes + blanks + end + 1;
    let command = match verb {
        Verb::Publish => return publish(arguments, false, input, consumed, limits),
        Verb::HeaderPublish => return publish(arguments, true, input, consumed, limits),
        Verb::Subscribe => subscribe(arguments)?,
        Verb::Unsubscribe => unsubscribe(arguments)?,
        Verb::Connect => Command::Connect(arguments),
        Verb::Error => return Err(ParseError::ClientError),
        Verb::Info => info(arguments)?,
        Verb::Ping | Verb::Pong | Verb::Ok => Command::Ignored,
    };
    Ok(Parsed::Command { command, consumed })
}

/// The position of `byte` in `text`, ignoring position 0.
fn behind_first(text: &[u8], byte: u8) -> Option<usize> {
    memchr(byte, text.get(1..)?).map(|place| place + 1)
}

fn is_blank(byte: u8) -> bool {
    byte == b' ' || byte == b'\t'
}

/// Parses an operation without arguments. The rest of its line is skipped, but must fit the line limit.
fn bare<'a>(
    verb: Verb,
    input: &'a [u8],
    verb_bytes: usize,
    limits: &ParseLimits,
) -> Result<Parsed<'a>, ParseError> {
    let behind = &input[verb_bytes..];
    let end = behind.iter().position(|&byte| byte == b'\n');
    let skipped = &behind[..end.unwrap_or(behind.len())];
    if skipped.len() - usize::from(skipped.contains(&b'\r')) > limits.line_bytes_max {
        return Err(ParseError::LineTooLong);
    }
    let Some(end) = end else { return Ok(Parsed::IncompleteLine) };
    let command = match verb {
        Verb::Ping => Command::Ping,
        Verb::Pong => Command::Pong,
        _ => Command::Ignored,
    };
    Ok(Parsed::Command { command, consumed: verb_bytes + end + 1 })
}

/// Splits the arguments into at most `N` words, and fails if there are more. Only the first byte of
/// `arguments` may be a line feed.
fn words<const N: usize>(arguments: &[u8]) -> Result<([&[u8]; N], usize), ParseError> {
    let mut found = [&arguments[..0]; N];
    let (mut count, mut rest) = (0, arguments);
    debug_assert!(behind_first(arguments, b'\n').is_none(), "another would have ended it");
    while let Some(start) = rest.iter().position(|byte| !matches!(byte, b' ' | b'\t' | b'\r' | b'\n')) {
        let text = &rest[start..];
        let (word, behind) = text.split_at(memchr3(b' ', b'\t', b'\r', text).unwrap_or(text.len()));
        *found.get_mut(count).ok_or(ParseError::Arguments)? = word;
        (count, rest) = (count + 1, behind);
    }
    Ok((found, count))
}

fn size(word: &[u8]) -> Result<usize, ParseError> {
    decimal::parse(word, SIZE_DIGITS_MAX).map(|size| size as usize).ok_or(ParseError::Arguments)
}

fn publish<'a>(
    arguments: &'a [u8],
    with_headers: bool,
    input: &'a [u8],
    line_bytes: usize,
    limits: &ParseLimits,
) -> Result<Parsed<'a>, ParseError> {
    if with_headers && !limits.headers {
        return Err(ParseError::HeadersNotSupported);
    }
    let (words, count) = words::<4>(arguments)?;
    let least = if with_headers { 3 } else { 2 };
    let reply = match count.checked_sub(least) {
        Some(0) => None,
        Some(1) => Some(words[1]),
        _ => return Err(ParseError::Arguments),
    };
    let header_bytes = if with_headers { size(words[count - 2])? } else { 0 };
    let payload_bytes = size(words[count - 1])?;
    if header_bytes > payload_bytes {
        return Err(ParseError::Arguments);
    }
    if payload_bytes > limits.payload_bytes_max {
        return Err(ParseError::PayloadTooLarge);
    }
    let body = &input[line_bytes..];
    for (place, end) in [(payload_bytes, b'\r'), (payload_bytes + 1, b'\n')] {
        match body.get(place) {
            Some(&byte) if byte == end => {}
            Some(_) => return Err(ParseError::UnknownOperation),
            None => return Ok(Parsed::IncompletePayload { bytes_needed: line_bytes + payload_bytes + 2 }),
        }
    }
    let payload = &body[..payload_bytes];
    let command = Command::Publish(plain_publish(words[0], reply, header_bytes as u32, payload));
    Ok(Parsed::Command { command, consumed: line_bytes + payload_bytes + 2 })
}

/// An `INFO` from a client is ignored, but it must be a JSON object or null.
fn info(arguments: &[u8]) -> Result<Command<'_>, ParseError> {
    match serde_json::from_slice::<Option<serde_json::Map<String, serde_json::Value>>>(arguments) {
        Ok(_) => Ok(Command::Ignored),
        Err(_) => Err(ParseError::Arguments),
    }
}

fn subscribe(arguments: &[u8]) -> Result<Command<'_>, ParseError> {
    let (words, count) = words::<3>(arguments)?;
    match count {
        2 => Ok(Command::Subscribe { pattern: words[0], group: None, sid: words[1] }),
        3 => Ok(Command::Subscribe { pattern: words[0], group: Some(words[1]), sid: words[2] }),
        _ => Err(ParseError::Arguments),
    }
}

fn unsubscribe(arguments: &[u8]) -> Result<Command<'_>, ParseError> {
    let (words, count) = words::<2>(arguments)?;
    let deliveries_max = match count {
        1 => None,
        // An invalid count unsubscribes immediately, as does 0.
        2 => size(words[1]).ok().filter(|&max| max > 0).map(|max| max as u64),
        _ => return Err(ParseError::Arguments),
    };
    Ok(Command::Unsubscribe { sid: words[0], deliveries_max })
}
