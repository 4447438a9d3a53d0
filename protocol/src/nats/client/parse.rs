//! Parses the operations that a NATS server sends. Results borrow from the input.
//!
//! Operation names are case-insensitive, arguments are separated by any number of spaces or tabs, and a
//! control line may end in a bare line feed. The result does not depend on how the input is split.

use crate::decimal;
use crate::nats::encode::CRLF;
use crate::swar::first_blank;
use std::fmt;

/// As in nats-server. It also keeps sums of sizes from overflowing.
const SIZE_DIGITS_MAX: usize = 9;
/// Subject, subscription ID, reply subject, header size and total size.
const ARGUMENTS_MAX: usize = 5;

/// Bounds the input that a caller must buffer for one operation.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum length of a control line, including its line ending.
    pub line_bytes_max: usize,
    /// Maximum size of a message's headers and payload together.
    pub payload_bytes_max: usize,
}

impl Limits {
    /// Twice the largest `payload_bytes_max` of a server, because servers add headers to messages and
    /// base64-encode them in API responses.
    pub const DEFAULT: Limits = Limits { line_bytes_max: 1 << 20, payload_bytes_max: 128 << 20 };
    /// For trusted input, such as a server's own output.
    pub const NONE: Limits = Limits { line_bytes_max: usize::MAX, payload_bytes_max: usize::MAX };
}

/// A `MSG` or `HMSG`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Message<'a> {
    pub subject: &'a [u8],
    /// The subscription ID that the client chose.
    pub sid: &'a [u8],
    pub reply: Option<&'a [u8]>,
    /// The header block from `NATS/1.0` to the empty line, not validated. Empty for a `MSG`.
    pub headers: &'a [u8],
    /// The payload without the headers.
    pub payload: &'a [u8],
}

impl Message<'_> {
    /// The status code in the first header line, such as 503 for a request without responders.
    #[inline]
    pub fn status(&self) -> Option<u16> {
        let text = self.headers.strip_prefix(b"NATS/1.0 ")?;
        decimal::parse(&text[..first_blank(text)?], 3).map(|code| code as u16)
    }
}

/// An operation sent by a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServerOp<'a> {
    Message(Message<'a>),
    /// The JSON text of an `INFO`, not validated.
    Info(&'a [u8]),
    Ping,
    Pong,
    Ok,
    /// The text of an `-ERR`, without the enclosing quotes.
    Error(&'a [u8]),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Parsed<'a> {
    /// The control line has not ended yet.
    IncompleteLine,
    /// The control line of a message is complete, but its body is not.
    IncompletePayload {
        /// The length of the whole operation: control line, headers, payload and final CRLF.
        bytes_needed: usize,
        header_bytes: usize,
    },
    /// A complete operation, which took the first `consumed` bytes of the input.
    Op { op: ServerOp<'a>, consumed: usize },
}

/// Invalid input. The stream cannot be resynchronised, so the caller must close the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ParseError {
    UnknownOperation,
    LineTooLong,
    PayloadTooLarge,
    /// The wrong number of arguments, or an invalid size.
    Arguments,
    UnterminatedPayload,
}

impl fmt::Display for ParseError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            ParseError::UnknownOperation => "unknown NATS operation",
            ParseError::LineTooLong => "NATS control line exceeds the length limit",
            ParseError::PayloadTooLarge => "NATS message exceeds the size limit",
            ParseError::Arguments => "invalid arguments in a NATS control line",
            ParseError::UnterminatedPayload => "NATS payload is not followed by CRLF",
        })
    }
}

impl std::error::Error for ParseError {}

/// Parses the operation at the start of `input`.
#[inline]
pub fn parse<'a>(input: &'a [u8], limits: &Limits) -> Result<Parsed<'a>, ParseError> {
    let head = &input[..input.len().min(limits.line_bytes_max)];
    let parsed = if head.starts_with(b"MSG ") {
        message::<false>(head, input, limits)?
    } else if head.starts_with(b"HMSG ") {
        message::<true>(head, input, limits)?
    } else {
        any_operation(head, input, limits)?
    };
    match parsed {
        Parsed::IncompleteLine if head.len() == limits.line_bytes_max => Err(ParseError::LineTooLong),
        parsed => Ok(parsed),
    }
}

/// `head` is the part of `input` within which the control line must end.
#[inline(never)]
fn any_operation<'a>(head: &'a [u8], input: &'a [u8], limits: &Limits) -> Result<Parsed<'a>, ParseError> {
    const NAMES: [&[u8]; 7] = [b"PING", b"PONG", b"+OK", b"MSG", b"HMSG", b"INFO", b"-ERR"];
    // A wrong prefix fails at once: a peer that speaks another protocol may never send a line feed.
    let agrees = |name: &&[u8]| name.iter().zip(head).all(|(a, b)| a.eq_ignore_ascii_case(b));
    let name = NAMES.into_iter().find(agrees).ok_or(ParseError::UnknownOperation)?;
    match (name, head.get(name.len())) {
        (_, None) => return Ok(Parsed::IncompleteLine),
        (b"MSG", Some(b' ' | b'\t')) => return message::<false>(head, input, limits),
        (b"HMSG", Some(b' ' | b'\t')) => return message::<true>(head, input, limits),
        (_, Some(b' ' | b'\t' | b'\r' | b'\n')) => {}
        _ => return Err(ParseError::UnknownOperation),
    }
    let Some(end) = memchr::memchr(b'\n', head) else { return Ok(Parsed::IncompleteLine) };
    let op = match (name, head[name.len()..end].trim_ascii()) {
        (b"PING", []) => ServerOp::Ping,
        (b"PONG", []) => ServerOp::Pong,
        (b"+OK", []) => ServerOp::Ok,
        (b"INFO", json @ [_, ..]) => ServerOp::Info(json),
        (b"-ERR", [b'\'', text @ .., b'\''] | text) => ServerOp::Error(text),
        _ => return Err(ParseError::Arguments),
    };
    Ok(Parsed::Op { op, consumed: end + 1 })
}

#[inline(always)]
fn message<'a, const HEADERS: bool>(
    head: &'a [u8],
    input: &'a [u8],
    limits: &Limits,
) -> Result<Parsed<'a>, ParseError> {
    let mut words = [&head[..0]; ARGUMENTS_MAX];
    let start = if HEADERS { "HMSG ".len() } else { "MSG ".len() };
    let Some((count, line_bytes)) = split_line(head, start, &mut words)? else {
        return Ok(Parsed::IncompleteLine);
    };
    let (reply, header_bytes, total) = match (HEADERS, count) {
        (false, 3) => (None, 0, size(words[2])?),
        (false, 4) => (Some(words[2]), 0, size(words[3])?),
        (true, 4) => (None, size(words[2])?, size(words[3])?),
        (true, 5) => (Some(words[2]), size(words[3])?, size(words[4])?),
        _ => return Err(ParseError::Arguments),
    };
    if header_bytes > total {
        return Err(ParseError::Arguments);
    }
    if total > limits.payload_bytes_max {
        return Err(ParseError::PayloadTooLarge);
    }
    let consumed = line_bytes + total + CRLF.len();
    let Some(body) = input.get(line_bytes..consumed) else {
        return Ok(Parsed::IncompletePayload { bytes_needed: consumed, header_bytes });
    };
    let body = body.strip_suffix(CRLF).ok_or(ParseError::UnterminatedPayload)?;
    let (headers, payload) = body.split_at(header_bytes);
    let message = Message { subject: words[0], sid: words[1], reply, headers, payload };
    Ok(Parsed::Op { op: ServerOp::Message(message), consumed })
}

/// Splits the line from `start` on into words, in one pass of eight bytes at a time. Returns the number of
/// words and the length of the line, or `None` if the line is incomplete.
#[inline(always)]
fn split_line<'a>(
    head: &'a [u8],
    mut start: usize,
    words: &mut [&'a [u8]; ARGUMENTS_MAX],
) -> Result<Option<(usize, usize)>, ParseError> {
    let (mut count, mut next) = (0, start);
    while let Some(offset) = first_blank(&head[next..]) {
        let end = next + offset;
        next = end + 1;
        // Servers pass other control characters through as part of a subject.
        if !is_separator(head[end]) {
            continue;
        }
        if end > start {
            *words.get_mut(count).ok_or(ParseError::Arguments)? = &head[start..end];
            count += 1;
        }
        match head[end..] {
            [b'\r', b'\n', ..] => return Ok(Some((count, end + 2))),
            [b'\n', ..] => return Ok(Some((count, end + 1))),
            _ => start = next,
        }
    }
    Ok(None)
}

#[inline]
fn is_separator(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

#[inline]
fn size(word: &[u8]) -> Result<usize, ParseError> {
    decimal::parse(word, SIZE_DIGITS_MAX).map(|size| size as usize).ok_or(ParseError::Arguments)
}
