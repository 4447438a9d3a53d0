//! Parses a peer's operations in place.

use super::frames::{Framing, Head, Interest, Op, is_blank};
use crate::decimal;
use crate::nats::ParseError;
use crate::nats::encode::CRLF;
use crate::swar::first_blank;
use memchr::memchr;

const DIGITS_MAX: usize = 9;

/// Bounds the input that a caller must buffer for one operation.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum length of a control line, including the verb and the line ending.
    pub line_bytes_max: usize,
    /// Maximum size of a message's headers and payload together.
    pub payload_bytes_max: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Parsed<'a> {
    IncompleteLine,
    /// The control line is complete. The whole operation is `bytes_needed` long.
    IncompletePayload {
        bytes_needed: usize,
    },
    Op {
        op: Op<'a>,
        consumed: usize,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    RouteMessage,
    LeafMessage,
    HeaderMessage,
    Interest { of_leaf: bool, begins: bool },
    Info,
    Connect,
    Error,
    Bare(Op<'static>),
}

const VERBS: &[(&[u8], Verb)] = &[
    (b"RMSG", Verb::RouteMessage),
    (b"LMSG", Verb::LeafMessage),
    (b"HMSG", Verb::HeaderMessage),
    (b"RS+", Verb::Interest { of_leaf: false, begins: true }),
    (b"RS-", Verb::Interest { of_leaf: false, begins: false }),
    (b"LS+", Verb::Interest { of_leaf: true, begins: true }),
    (b"LS-", Verb::Interest { of_leaf: true, begins: false }),
    (b"PING", Verb::Bare(Op::Ping)),
    (b"PONG", Verb::Bare(Op::Pong)),
    (b"INFO", Verb::Info),
    (b"CONNECT", Verb::Connect),
    (b"-ERR", Verb::Error),
    (b"+OK", Verb::Bare(Op::Ignored)),
    (b"A+", Verb::Bare(Op::Ignored)),
    (b"A-", Verb::Bare(Op::Ignored)),
];

/// Parses the operation at the start of `input`.
#[inline]
pub fn parse<'a>(input: &'a [u8], framing: Framing, limits: &Limits) -> Result<Parsed<'a>, ParseError> {
    let (verb, verb_bytes) = match input.first_chunk() {
        Some(b"RMSG") => (Verb::RouteMessage, 4),
        Some(b"LMSG") => (Verb::LeafMessage, 4),
        Some(b"HMSG") => (Verb::HeaderMessage, 4),
        _ => match any_verb(input)? {
            Some(found) => found,
            None => return Ok(Parsed::IncompleteLine),
        },
    };
    let Some(end) = memchr(b'\n', &input[..input.len().min(limits.line_bytes_max)]) else {
        let fits = input.len() < limits.line_bytes_max;
        return if fits { Ok(Parsed::IncompleteLine) } else { Err(ParseError::LineTooLong) };
    };
    let (arguments, consumed) = (Arguments::new(&input[verb_bytes..end]), end + 1);
    let op = match verb {
        Verb::Bare(op) => op,
        Verb::Info => Op::Info(arguments.0),
        Verb::Connect => Op::Connect(arguments.0),
        _ if !is_blank(input[verb_bytes]) => return Err(ParseError::UnknownOperation),
        Verb::Error => Op::Error(arguments.0),
        Verb::Interest { of_leaf, begins } => {
            Op::Interest(interest(arguments, of_leaf, begins, framing).ok_or(ParseError::Arguments)?)
        }
        Verb::RouteMessage | Verb::LeafMessage | Verb::HeaderMessage => {
            let (head, payload_bytes) = head(arguments, verb, framing).ok_or(ParseError::Arguments)?;
            if payload_bytes > limits.payload_bytes_max {
                return Err(ParseError::PayloadTooLarge);
            }
            let bytes_needed = consumed + payload_bytes + CRLF.len();
            let Some(body) = input.get(consumed..bytes_needed) else {
                return Ok(Parsed::IncompletePayload { bytes_needed });
            };
            let payload = body.strip_suffix(CRLF).ok_or(ParseError::UnknownOperation)?;
            return Ok(Parsed::Op { op: Op::Message(head, payload), consumed: bytes_needed });
        }
    };
    Ok(Parsed::Op { op, consumed })
}

/// Fails at the first wrong byte, because a peer that speaks another protocol may never end a line.
#[inline(never)]
fn any_verb(input: &[u8]) -> Result<Option<(Verb, usize)>, ParseError> {
    for &(name, verb) in VERBS {
        let seen = name.len().min(input.len());
        if input[..seen].eq_ignore_ascii_case(&name[..seen]) {
            return Ok((seen == name.len()).then_some((verb, seen)));
        }
    }
    Err(ParseError::UnknownOperation)
}

/// The unread arguments of a line, without whitespace at either end.
struct Arguments<'a>(&'a [u8]);

impl<'a> Arguments<'a> {
    #[inline(always)]
    fn new(text: &'a [u8]) -> Arguments<'a> {
        Arguments(trim_end(trim_start(text)))
    }

    #[inline(always)]
    fn first(&mut self) -> Option<&'a [u8]> {
        // The fast scan also stops at control characters, which are part of a word.
        let mut end = first_blank(self.0).unwrap_or(self.0.len());
        while self.0.get(end).is_some_and(|&byte| !is_blank(byte)) {
            end += 1;
        }
        let (word, rest) = self.0.split_at(end);
        self.0 = trim_start(rest);
        (end > 0).then_some(word)
    }

    #[inline(always)]
    fn first_if(&mut self, is_present: bool) -> Option<&'a [u8]> {
        if is_present { self.first() } else { Some(b"") }
    }

    #[inline(always)]
    fn last_number(&mut self) -> Option<usize> {
        let start = self.0.iter().rposition(|&byte| is_blank(byte)).map_or(0, |blank| blank + 1);
        let (rest, digits) = self.0.split_at(start);
        self.0 = trim_end(rest);
        decimal::parse(digits, DIGITS_MAX).map(|number| number as usize)
    }
}

#[inline(always)]
fn trim_start(mut text: &[u8]) -> &[u8] {
    while let [first, rest @ ..] = text
        && is_blank(*first)
    {
        text = rest;
    }
    text
}

#[inline(always)]
fn trim_end(mut text: &[u8]) -> &[u8] {
    while let [rest @ .., last] = text
        && is_blank(*last)
    {
        text = rest;
    }
    text
}

#[inline(always)]
fn head(mut arguments: Arguments<'_>, verb: Verb, framing: Framing) -> Option<(Head<'_>, usize)> {
    let has_origin = verb == Verb::LeafMessage && framing != Framing::Leaf;
    let origin = arguments.first_if(has_origin)?;
    let account = arguments.first_if(framing.names_account())?;
    let subject = arguments.first()?;
    let payload_bytes = arguments.last_number()?;
    let header_bytes = if has_origin || verb == Verb::HeaderMessage { arguments.last_number()? } else { 0 };
    let reply = match arguments.first_if(!arguments.0.is_empty())? {
        only if arguments.0.is_empty() => only,
        b"+" => arguments.first()?,
        b"|" => b"",
        _ => return None,
    };
    let head = Head { origin, account, subject, reply, queues: arguments.0, header_bytes };
    (header_bytes <= payload_bytes).then_some((head, payload_bytes))
}

#[inline(never)]
fn interest(
    mut arguments: Arguments<'_>,
    of_leaf: bool,
    begins: bool,
    framing: Framing,
) -> Option<Interest<'_>> {
    let origin = arguments.first_if(match framing {
        Framing::Leaf => false,
        Framing::Route { unsubscribes_by_origin, .. } => of_leaf && (begins || unsubscribes_by_origin),
    })?;
    let account = arguments.first_if(framing.names_account())?;
    let (pattern, queue) = (arguments.first()?, arguments.first().unwrap_or_default());
    let weight =
        if begins && !queue.is_empty() { arguments.last_number()?.max(1) as u32 } else { begins.into() };
    arguments.0.is_empty().then_some(Interest { origin, account, pattern, queue, weight })
}
