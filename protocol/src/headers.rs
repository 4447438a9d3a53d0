//! The header block at the start of a payload. Both dialects use the same bytes: the line `NATS/1.0`, lines
//! of `Name: value`, and an empty line, each terminated by CRLF.
//!
//! The server relays a block unchanged, except that it removes headers that only the server may set. It reads
//! the headers that control its own features. It also writes native frame fields as headers for receivers
//! that have no other way to see them.

use crate::command::{Compression, Flags, Priority};
use crate::decimal;
use crate::swar::places;
use memchr::{memchr, memmem};
use std::borrow::Cow;

/// The first line of a block that has no status.
pub const VERSION_LINE: &[u8] = b"NATS/1.0\r\n";
const VERSION: &[u8] = b"NATS/1.0";
/// The priority lane of a message.
pub const PRIORITY: &str = "Ringbolt-Priority";
/// How the payload is compressed.
pub const COMPRESSION: &str = "Ringbolt-Compression";
/// The correlation id of a native message.
pub const CORRELATION_ID: &str = "Ringbolt-Correlation-Id";

/// The time (RFC 3339) at which the message expires.
pub const DEADLINE: &str = "Ringbolt-Deadline";
/// The publisher's id for a message, used to detect duplicates. JetStream defines this header.
pub const MESSAGE_ID: &str = "Nats-Msg-Id";
/// A JetStream header. With the value [`CONFIRMING`], it requests a publish confirmation from ack groups on
/// the reply subject.
pub const EXPECTED_STREAM: &str = "Nats-Expected-Stream";
/// The value of [`EXPECTED_STREAM`] that requests a confirmation. `ringbolt.GROUP` selects one group.
pub const CONFIRMING: &[u8] = b"ringbolt";
/// With the value [`DEAD_LETTER`], requests that a message without subscribers become a dead letter.
pub const UNROUTABLE: &str = "Ringbolt-Unroutable";
/// The value of [`UNROUTABLE`] that requests a dead letter.
pub const DEAD_LETTER: &[u8] = b"dead-letter";
/// The number of replies that a request wants. A final message reports the number received in [`GATHERED`].
pub const GATHER: &str = "Ringbolt-Gather";
/// Tells a service which account sent the request, as JSON. nats-server defines this header.
pub const REQUEST_INFO: &str = "Nats-Request-Info";
const TRACE_DESTINATION: &str = "Nats-Trace-Dest";
const TRACE_ONLY: &str = "Nats-Trace-Only";
/// The number of replies that were delivered for a request with [`GATHER`].
pub const GATHERED: &str = "Ringbolt-Gathered";
/// The `Nats-Service-Error-Code` in the 503 reply to a call whose agent went away before it answered.
pub const AGENT_LOST: u16 = 502;
/// The number of deliveries of a message, including this one. It is absent on the first delivery.
pub const DELIVERIES: &str = "Ringbolt-Deliveries";
/// The publisher's reply subject, in a delivery whose own reply subject is used for the acknowledgement.
pub const REPLY: &str = "Ringbolt-Reply";
/// The subject on which the server publishes the result or the failure of a job.
pub const RESULT: &str = "Ringbolt-Result";
/// With the value [`ACK_RESULT`], marks a message on an ack subject as a result, whatever its payload.
pub const ACK: &str = "Ringbolt-Ack";
/// The value of [`ACK`] that marks a result.
pub const ACK_RESULT: &[u8] = b"result";
/// Identifies the publisher of a job to other servers. Members of ack groups do not receive it.
pub const PUBLISHER: &str = "Ringbolt-Publisher";
/// The original subject of a dead letter.
pub const SUBJECT: &str = "Ringbolt-Subject";
/// Why the message became a dead letter.
pub const REASON: &str = "Ringbolt-Reason";
/// The class of failure that caused a dead letter.
pub const CLASS: &str = "Ringbolt-Class";
/// When the server accepted the message of a dead letter (RFC 3339).
pub const ACCEPTED: &str = "Ringbolt-Accepted";
/// When the server last delivered the message of a dead letter (RFC 3339).
pub const DELIVERED: &str = "Ringbolt-Delivered";
/// The error text from the group member that failed the message of a dead letter.
pub const ERROR: &str = "Ringbolt-Error";
/// Marks the live copy of an MQTT message that persistent sessions get from the store.
#[doc(hidden)]
pub const MQTT_STORED: &str = "Ringbolt-Mqtt-Stored";

/// Headers that only the server may set. It removes them from published messages.
const OWNED: [&str; 12] = [
    DELIVERIES,
    REPLY,
    SUBJECT,
    REASON,
    CLASS,
    ACCEPTED,
    DELIVERED,
    ERROR,
    GATHERED,
    REQUEST_INFO,
    PUBLISHER,
    MQTT_STORED,
];
/// Each name in `OWNED` has one of these words before a dash. Both end in `t`, which the search checks first.
const OWNED_WORDS: [&[u8]; 2] = [b"ringbolt", b"nats-request"];

const PRIORITIES: [(&str, Priority); 5] = [
    ("normal", Priority::Normal),
    ("critical", Priority::Critical),
    ("high", Priority::High),
    ("low", Priority::Low),
    ("background", Priority::Background),
];
const COMPRESSIONS: [(&str, Compression); 3] =
    [("none", Compression::None), ("lz4", Compression::Lz4), ("zstd", Compression::Zstd)];
/// Longer blocks use a substring search, which is slower to set up but faster than checking each line.
const BY_LINE_BYTES_MAX: usize = 2 << 10;

/// Returns the value of the first header with this name, without surrounding whitespace. Names are
/// case-sensitive.
pub fn find<'a>(block: &'a [u8], name: &str) -> Option<&'a [u8]> {
    if block.len() > BY_LINE_BYTES_MAX {
        return find_in_long(block, name);
    }
    places(block, b'\n').find_map(|end| behind(name, &block[end + 1..])).map(value)
}

#[cold]
fn find_in_long<'a>(block: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let beginning = [b"\n", name.as_bytes(), b":"].concat();
    memmem::find(block, &beginning).map(|place| value(&block[place + beginning.len()..]))
}

/// If `text` starts with `name` and a colon, returns the rest.
#[inline(always)]
fn behind<'a>(name: &str, text: &'a [u8]) -> Option<&'a [u8]> {
    let (own, rest) = text.split_at_checked(name.len())?;
    rest.strip_prefix(b":").filter(|_| own.first() == name.as_bytes().first() && own == name.as_bytes())
}

/// The first line of `text`, without surrounding whitespace.
fn value(text: &[u8]) -> &[u8] {
    text[..memchr(b'\n', text).unwrap_or(text.len())].trim_ascii()
}

/// The value of [`RESULT`], and a value that makes it ambiguous: a second one, or the first if it contains
/// anything that a client takes for the end of a line. Removing a header from there would change the value.
/// For the same reason, the name also counts after such a byte.
#[doc(hidden)]
pub fn result_subjects(block: &[u8]) -> Option<(&[u8], Option<&[u8]>)> {
    const NAME: &[u8] = b"Ringbolt-Result:";
    let after = |text: &[u8]| {
        let starts_line = |place: usize| text[..place].last().is_none_or(ends_line);
        let start = match text.len() > BY_LINE_BYTES_MAX {
            true => memmem::find_iter(text, NAME).find(|&place| starts_line(place)),
            false => places(text, b'R').find(|&place| text[place..].starts_with(NAME) && starts_line(place)),
        };
        start.map(|start| start + NAME.len())
    };
    let rest = &block[after(block)?..];
    let line = &rest[..memchr(b'\n', rest).unwrap_or(rest.len())];
    if line.strip_suffix(b"\r").unwrap_or(line).iter().any(ends_line) {
        return Some((value(rest), Some(value(rest))));
    }
    Some((value(rest), after(rest).map(|start| value(&rest[start..]))))
}

/// Whether the block is certain to have no header that routing acts on or removes. Headers that only streams
/// read, such as [`MESSAGE_ID`], are inert.
#[doc(hidden)]
#[inline]
pub fn is_inert(block: &[u8]) -> bool {
    let ends_with =
        |end: usize, word: &[u8]| block[end.saturating_sub(word.len())..end].eq_ignore_ascii_case(word);
    !places(block, b'-').any(|dash| match block[..dash] {
        [.., b't' | b'T'] => OWNED_WORDS.iter().any(|word| ends_with(dash, word)),
        [.., b'e'] => ends_with(dash, b"nats-trace"),
        _ => false,
    })
}

/// Splits a block at each line feed.
#[doc(hidden)]
#[inline]
pub fn lines(block: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    places(block, b'\n')
        .chain([block.len()])
        .map(move |end| &block[std::mem::replace(&mut start, end + 1)..end])
}

/// Removes the headers that only the server may set. Returns `None` if the block has none.
pub fn without_owned(block: &[u8]) -> Option<Vec<u8>> {
    let begins_owned = |dash: usize| {
        let is_there = |word: &&[u8]| block[dash.saturating_sub(word.len())..dash].eq_ignore_ascii_case(word);
        matches!(block[..dash], [.., b't' | b'T']) && OWNED_WORDS.iter().any(is_there)
    };
    if !places(block, b'-').any(begins_owned) {
        return None;
    }
    let mut kept = without(block, &OWNED);
    // Some clients skip the length of the version line without checking it, and parse a header from there.
    let second = kept.get(VERSION_LINE.len()..).and_then(|rest| rest.split_inclusive(ends_line).next());
    if let Some(line) = second.filter(|line| is_named(line, &OWNED)) {
        kept.splice(..VERSION_LINE.len() + line.len(), VERSION_LINE.iter().copied());
    }
    Some(kept).filter(|kept| kept.len() < block.len())
}

/// Whether any client library treats this byte as the end of a line.
fn ends_line(byte: &u8) -> bool {
    matches!(byte, b'\n' | 0x0b..=0x0d | 0x1c..=0x1e)
}

/// Whether a line is a header with one of these names. Case is ignored, as are spaces and control characters
/// around the name.
fn is_named(line: &[u8], names: &[&str]) -> bool {
    let name = line.split(|&byte| byte == b':').next().unwrap_or_default();
    let is_letter = |&byte: &u8| byte > b' ';
    let ends = name.iter().position(is_letter).zip(name.iter().rposition(is_letter));
    ends.is_some_and(|(first, last)| {
        names.iter().any(|own| name[first..=last].eq_ignore_ascii_case(own.as_bytes()))
    })
}

/// Builds a block with a header that the receiver can trust, followed by the headers of `block`. Nothing from
/// `block` can precede that header, continue it or repeat its name.
pub fn vouched(block: &[u8], name: &str, value: &[u8]) -> Vec<u8> {
    let mut out = VERSION_LINE.to_vec();
    put(name, value, &mut out);
    // The dummy header in front makes `without` also remove continuation lines at the start of the block.
    let others = without(&[name.as_bytes(), b":\n", first_line(block).1].concat(), &[name]);
    out.extend_from_slice(if others.is_empty() { b"\r\n" } else { &others });
    out
}

/// Copies the block without the headers that have these names.
fn without(block: &[u8], names: &[&str]) -> Vec<u8> {
    // A block may have a million lines, so the work per line must be minimal.
    let shortest = names.iter().map(|name| name.len()).min().unwrap_or(usize::MAX);
    let mut kept = Vec::with_capacity(block.len());
    let (mut takes_out, mut cut, mut kept_from, mut at) = (false, b'\n', 0, 0);
    for line in block.split_inclusive(ends_line) {
        // A header is removed with its continuation lines and both bytes of its CRLF.
        let follows = || matches!(line.first(), Some(b' ' | b'\t')) || line == b"\n" && cut == b'\r';
        takes_out = takes_out && follows() || line.len() >= shortest && is_named(line, names);
        if takes_out {
            if kept_from < at {
                kept.extend_from_slice(&block[kept_from..at]);
            }
            (cut, kept_from) = (*line.last().unwrap_or(&b'\n'), at + line.len());
        }
        at += line.len();
    }
    kept.extend_from_slice(&block[kept_from..]);
    kept
}

/// The headers that the server acts on. If a header is repeated, the first value counts.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ServerHeaders<'a> {
    /// The priority and compression. A missing or invalid value gives the default.
    pub flags: Flags,
    /// The correlation id, or 0 if the header is missing or is not a number of at most 19 digits.
    pub correlation_id: u64,
    pub deadline: Option<&'a [u8]>,
    pub message_id: Option<&'a [u8]>,
    pub expected_stream: Option<&'a [u8]>,
    pub unroutable: Option<&'a [u8]>,
    pub gather: Option<&'a [u8]>,
    /// The subject on which a NATS client wants to receive the trace of its message.
    pub trace_destination: Option<&'a [u8]>,
    /// Whether the message should only be traced, and not delivered.
    pub trace_only: Option<&'a [u8]>,
}

impl<'a> ServerHeaders<'a> {
    /// Reads all these headers in one pass. Any input is accepted.
    #[inline(never)]
    pub fn read(block: &'a [u8]) -> ServerHeaders<'a> {
        let mut said = ServerHeaders::default();
        let (mut priority, mut compression, mut correlation_id) = (None, None, None);
        for end in places(block, b'\n') {
            let text = &block[end + 1..];
            let read = |name: &str, first: &mut Option<&'a [u8]>| {
                if first.is_none() {
                    *first = behind(name, text).map(value);
                }
            };
            if text.starts_with(b"Ringbolt") {
                read(PRIORITY, &mut priority);
                read(COMPRESSION, &mut compression);
                read(CORRELATION_ID, &mut correlation_id);
                read(DEADLINE, &mut said.deadline);
                read(UNROUTABLE, &mut said.unroutable);
                read(GATHER, &mut said.gather);
            } else if text.starts_with(b"Nats") {
                read(MESSAGE_ID, &mut said.message_id);
                read(EXPECTED_STREAM, &mut said.expected_stream);
                read(TRACE_DESTINATION, &mut said.trace_destination);
                read(TRACE_ONLY, &mut said.trace_only);
            }
        }
        said.flags = Flags::new(
            priority.and_then(|text| choice(text, &PRIORITIES)).unwrap_or(Priority::Normal),
            compression.and_then(|text| choice(text, &COMPRESSIONS)).unwrap_or(Compression::None),
        );
        said.correlation_id = correlation_id.and_then(parse_correlation_id).unwrap_or_default();
        said
    }
}

/// An id may have 20 digits, which is one more than [`decimal::parse`] takes.
fn parse_correlation_id(text: &[u8]) -> Option<u64> {
    let Some((head, last @ [_, ..])) = text.split_at_checked(19) else { return decimal::parse(text, 19) };
    decimal::parse(head, 19)?.checked_mul(10)?.checked_add(decimal::parse(last, 1)?)
}

fn choice<T: Copy>(text: &[u8], choices: &[(&str, T)]) -> Option<T> {
    choices.iter().find(|(choice, _)| choice.as_bytes() == text).map(|&(_, value)| value)
}

/// Whether a message has a priority, compression or correlation id that needs a header.
pub fn needed(flags: Flags, correlation_id: u64) -> bool {
    correlation_id != 0 || flags.without_layout_bits() != Flags::default()
}

/// Appends a block with headers for the priority, compression and correlation id, followed by the headers of
/// `block`, which may be empty. Default values are omitted.
pub fn write(flags: Flags, correlation_id: u64, block: &[u8], out: &mut Vec<u8>) {
    let (first, lines) = first_line(block);
    out.extend_from_slice(first);
    let mut line = |name: &str, value: &str| {
        for part in [name, ": ", value, "\r\n"] {
            out.extend_from_slice(part.as_bytes());
        }
    };
    let priority = flags.priority();
    if let Some((name, _)) = PRIORITIES.iter().skip(1).find(|&&(_, other)| other == priority) {
        line(PRIORITY, name);
    }
    let compression = flags.compression();
    if let Some((name, _)) = COMPRESSIONS.iter().skip(1).find(|&&(_, other)| other == compression) {
        line(COMPRESSION, name);
    }
    if correlation_id != 0 {
        line(CORRELATION_ID, &correlation_id.to_string());
    }
    out.extend_from_slice(lines);
}

/// Splits a block into its first line, which may hold a status, and the rest. Input that is not a header
/// block is treated as an empty block.
///
/// The first line is never shorter than [`VERSION_LINE`]. Some clients skip that many bytes, and would
/// otherwise start parsing in the middle of the second line.
pub fn first_line(block: &[u8]) -> (&[u8], &[u8]) {
    let end = block.iter().position(|&byte| byte == b'\n').filter(|_| block.starts_with(VERSION));
    let (first, rest) = end.map_or((VERSION_LINE, &b"\r\n"[..]), |end| block.split_at(end + 1));
    (if first.len() < VERSION_LINE.len() { VERSION_LINE } else { first }, rest)
}

/// Appends one header line. The value may be untrusted: it is forced onto [one line](one_line).
pub fn put(name: &str, value: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b": ");
    // The fold has no early exit, so the compiler can vectorise it.
    if value.iter().fold(true, |all, byte| all & (b' '..=b'~').contains(byte)) {
        out.extend_from_slice(value);
    } else {
        out.extend_from_slice(one_line(&String::from_utf8_lossy(value)).as_bytes());
    }
    out.extend_from_slice(b"\r\n");
}

/// Replaces each control character with a space, as well as the Unicode line and paragraph separators, which
/// some clients treat as line ends.
pub fn one_line(text: &str) -> Cow<'_, str> {
    let ends_line = |letter: char| letter.is_control() || matches!(letter, '\u{2028}' | '\u{2029}');
    if text.contains(ends_line) { Cow::Owned(text.replace(ends_line, " ")) } else { Cow::Borrowed(text) }
}

/// Appends a block with the headers in `lines`, followed by the headers of `block`, which may be empty.
/// Headers of `block` with the same names are removed. An entry with an empty value only removes its header.
pub fn with(block: &[u8], lines: &[(&str, &[u8])], out: &mut Vec<u8>) {
    let (first, rest) = first_line(block);
    out.extend_from_slice(first);
    for (name, value) in lines.iter().filter(|(_, value)| !value.is_empty()) {
        put(name, value, out);
    }
    let replaced = |line: &[u8]| {
        let name = line.split(|&byte| byte == b':').next().unwrap_or_default();
        lines.iter().any(|(other, _)| other.as_bytes() == name)
    };
    let mut kept_from = 0;
    let mut look_at = |at: usize| {
        let line = &rest[at..memchr(b'\n', &rest[at..]).map_or(rest.len(), |end| at + end + 1)];
        if replaced(line) {
            out.extend_from_slice(&rest[kept_from..at]);
            kept_from = at + line.len();
        }
    };
    look_at(0);
    // A block may have a million lines, so check only those that start with the names' common prefix.
    let common = common_beginning(lines.iter().map(|(name, _)| name.as_bytes()));
    if rest.len() > BY_LINE_BYTES_MAX && !common.is_empty() {
        memmem::find_iter(rest, &[b"\n", common].concat()).for_each(|end| look_at(end + 1));
    } else {
        let shortest = lines.iter().map(|(name, _)| name.len()).min().unwrap_or(usize::MAX);
        let mut at = 0;
        for line in rest.split_inclusive(|&byte| byte == b'\n') {
            if at > 0 && line.len() >= shortest {
                look_at(at);
            }
            at += line.len();
        }
    }
    out.extend_from_slice(&rest[kept_from..]);
}

fn common_beginning<'a>(names: impl Iterator<Item = &'a [u8]>) -> &'a [u8] {
    let of_both =
        |one: &'a [u8], other: &'a [u8]| &one[..one.iter().zip(other).take_while(|(a, b)| a == b).count()];
    names.reduce(of_both).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_and_the_block_behind_it_kept() {
        let flags = Flags::new(Priority::Background, Compression::Zstd);
        let mut block = Vec::new();
        write(flags, 42, b"NATS/1.0\r\nTrace: a b\r\n\r\n", &mut block);
        assert_eq!(
            String::from_utf8_lossy(&block),
            "NATS/1.0\r\nRingbolt-Priority: background\r\nRingbolt-Compression: zstd\r\n\
             Ringbolt-Correlation-Id: 42\r\nTrace: a b\r\n\r\n"
        );
        let said = ServerHeaders::read(&block);
        assert_eq!((said.flags, said.correlation_id), (flags, 42));
        assert_eq!(find(&block, "Trace"), Some(&b"a b"[..]));
        assert_eq!(find(&block, "Tra"), None);
    }

    #[test]
    fn an_unambiguous_result_subject_survives_the_removal_of_owned_headers() {
        let pieces = ["Ringbolt-Result:", "Ringbolt-Reply:x", "secret", " ", "\r", "\n", "\x0b", "\x1c"];
        for number in 0..8_usize.pow(5) {
            let lines: String = (0..5).map(|place| pieces[number >> (3 * place) & 7]).collect();
            let block = format!("NATS/1.0\r\n{lines}\r\n\r\n").into_bytes();
            let Some(kept) = without_owned(&block) else { continue };
            let Some(used) = find(&kept, RESULT) else { continue };
            let (checked, conflict) = result_subjects(&block).expect("the header is found");
            assert!(conflict.is_some() || checked == used, "{lines:?}");
        }
    }

    #[test]
    fn every_correlation_id_is_read_as_it_was_written() {
        for id in [1, 9_999_999_999_999_999_999, 10_000_000_000_000_000_000, u64::MAX] {
            let mut block = Vec::new();
            write(Flags::default(), id, b"", &mut block);
            assert_eq!(ServerHeaders::read(&block).correlation_id, id);
        }
        for text in ["18446744073709551616", "+10000000000000000000", "1000000000000000000x", ""] {
            let block = format!("NATS/1.0\r\n{CORRELATION_ID}: {text}\r\n\r\n");
            assert_eq!(ServerHeaders::read(block.as_bytes()).correlation_id, 0, "{text}");
        }
    }

    #[test]
    fn a_block_read_once_says_what_each_search_by_name_finds() {
        let lines = [
            "Nats-Msg-Id: one",
            "Nats-Msg-Id: two",
            "Nats-Msg-Ida: three",
            "nats-msg-id: four",
            " Ringbolt-Gather: 5",
            "Ringbolt-Gather:6 ",
            "Ringbolt-Deadline",
            "Ringbolt-Deadline: 7:8",
            "Ringbolt-Unroutable:dead-letter",
            "Nats-Expected-Stream: \tringbolt\t",
            "Nats",
            "R\u{e9}",
            "",
        ];
        // Every ordered pair of lines, with both line endings, truncated at every position.
        for (first, second) in lines.iter().flat_map(|first| lines.iter().map(move |second| (first, second)))
        {
            for end in ["\r\n", "\n"] {
                let block = format!("NATS/1.0{end}{first}{end}{second}{end}{end}");
                for cut in 0..=block.len() {
                    let block = &block.as_bytes()[..cut];
                    let said = ServerHeaders::read(block);
                    let found = [DEADLINE, MESSAGE_ID, EXPECTED_STREAM, UNROUTABLE, GATHER]
                        .map(|name| find(block, name));
                    let read =
                        [said.deadline, said.message_id, said.expected_stream, said.unroutable, said.gather];
                    assert_eq!(read, found, "{}", String::from_utf8_lossy(block));
                }
            }
        }
    }

    #[test]
    fn what_only_the_server_writes_is_taken_out_however_it_is_hidden() {
        let block = |lines: &str| format!("NATS/1.0\r\n{lines}\r\n").into_bytes();
        for hidden in [
            "Ringbolt-Reply: a\r\n",
            "ringbolt-reply:a\r\n",
            "RINGBOLT-REPLY : a\r\n",
            " Ringbolt-Reply: a\r\n",
            "Ringbolt-Reply: a\r\n\tb\r\n c\r\n",
            "Ringbolt-Reply: a\rRingbolt-Error: b\r\n",
            "Ringbolt-Reply\r\n",
            "Ringbolt-Gathered: 1\nRingbolt-Deliveries: 1\n",
        ] {
            for (before, behind) in
                [("", ""), ("A: b\r\n", "C: d\r\n"), ("A: b\r\n", "Ringbolt-Gather: 2\r\n")]
            {
                let cleaned = without_owned(&block(&format!("{before}{hidden}{behind}")));
                assert_eq!(cleaned, Some(block(&format!("{before}{behind}"))), "{hidden:?}");
            }
        }
        for hidden in
            ["NATS/1.0\r\nRingbolt-Reply\x0b: a", "NATS/1.0--Ringbolt-Reply: a", "12345678\n-Ringbolt-Reply:"]
        {
            let cleaned = without_owned(format!("{hidden}\r\nB: c\r\n\r\n").as_bytes()).expect("it had one");
            assert!(cleaned.starts_with(VERSION_LINE) && !cleaned.contains(&b'R'), "{hidden:?}");
            assert_eq!(find(&cleaned, "B"), Some(&b"c"[..]));
        }
        let cleaned = without_owned(b"NATS/1.0\r\nA: b\rRingbolt-Reply: c\r\n\r\n");
        assert_eq!(cleaned.as_deref(), Some(&b"NATS/1.0\r\nA: b\r\r\n"[..]), "a bare return hides nothing");
        for own in ["", "A: Ringbolt-Reply: b\r\n", "Ringbolt-Deadline: x\r\n", "Ringbolt-Replying: b\r\n"] {
            assert_eq!(without_owned(&block(own)), None, "{own:?}");
        }
    }

    #[test]
    fn behind_a_first_line_that_is_too_short_no_header_comes_to_begin_elsewhere() {
        let (block, mut out) = (b"NATS/1.0\nNats-Msg-Id: 1\nXRingbolt-Reply: a\r\n\r\n", Vec::new());
        with(block, &[(MESSAGE_ID, b"")], &mut out);
        assert_eq!(out, b"NATS/1.0\r\nXRingbolt-Reply: a\r\n\r\n");
    }

    #[test]
    fn whatever_a_value_holds_it_is_one_line() {
        let mut lines = Vec::new();
        put(ERROR, b"a\rb\nc\x0bd\x0ce\0f\x7fg\xffh\ti", &mut lines);
        put(ERROR, "a\u{85}b\u{2028}c\u{2029}d\u{1c}\u{e9}".as_bytes(), &mut lines);
        assert_eq!(
            String::from_utf8_lossy(&lines),
            "Ringbolt-Error: a b c d e f g\u{fffd}h i\r\nRingbolt-Error: a b c d \u{e9}\r\n"
        );
    }

    #[test]
    fn a_status_and_whatever_ends_the_first_line_are_kept_with_the_headers_behind_them() {
        for (first, rest) in [
            ("NATS/1.0 100 Idle Heartbeat\r\n", "A: b\r\n\r\n"),
            ("NATS/1.0 100\n", "A: b\n\n"),
            ("NATS/1.0 \r\n", "\r\n"),
        ] {
            let (block, mut out) = (format!("{first}{rest}"), Vec::new());
            with(block.as_bytes(), &[(DELIVERIES, b"2")], &mut out);
            assert_eq!(String::from_utf8_lossy(&out), format!("{first}Ringbolt-Deliveries: 2\r\n{rest}"));
            out.clear();
            write(Flags::default(), 7, block.as_bytes(), &mut out);
            assert_eq!(String::from_utf8_lossy(&out), format!("{first}Ringbolt-Correlation-Id: 7\r\n{rest}"));
        }
        for none in [&b""[..], b"x", b"A: b\r\n\r\n"] {
            let mut out = Vec::new();
            with(none, &[(DELIVERIES, b"2")], &mut out);
            assert_eq!(out, b"NATS/1.0\r\nRingbolt-Deliveries: 2\r\n\r\n", "no headers");
        }
    }

    #[test]
    fn lines_stand_in_front_and_replace_their_like() {
        let mut block = Vec::new();
        with(b"NATS/1.0\r\nTrace: 7\r\nRingbolt-Deliveries: 1\r\n\r\n", &[(DELIVERIES, b"2")], &mut block);
        assert_eq!(block, b"NATS/1.0\r\nRingbolt-Deliveries: 2\r\nTrace: 7\r\n\r\n");
        block.clear();
        with(b"NATS/1.0\r\nRingbolt-Error: old\r\n\r\n", &[(ERROR, b"")], &mut block);
        assert_eq!(block, b"NATS/1.0\r\n\r\n");
        block.clear();
        with(b"", &[(REPLY, b"a"), (REASON, b"b")], &mut block);
        assert_eq!(block, b"NATS/1.0\r\nRingbolt-Reply: a\r\nRingbolt-Reason: b\r\n\r\n");
    }

    #[test]
    fn a_long_block_is_read_and_written_as_a_short_one() {
        let lines = [
            "Ringbolt-Error: 1",
            "Ringbolt-Errors: 2",
            "A: Ringbolt-Error: 3",
            "Ringbolt-Reply:4",
            "Ringbolt-",
            "",
        ];
        let filler = "B: c\r\n".repeat(BY_LINE_BYTES_MAX);
        for (first, last) in lines.iter().flat_map(|first| lines.iter().map(move |last| (first, last))) {
            for end in ["", "\n", "\r\n\r\n"] {
                let [short, long] = ["", &filler].map(|between| {
                    let block = format!("NATS/1.0\r\n{first}\r\n{between}{last}{end}");
                    let mut written = Vec::new();
                    with(block.as_bytes(), &[(ERROR, b"new"), (REPLY, b"")], &mut written);
                    let found = [ERROR, REPLY].map(|name| find(block.as_bytes(), name).map(<[u8]>::to_vec));
                    (String::from_utf8_lossy(&written).replace(&filler, ""), found)
                });
                assert_eq!(short, long);
            }
        }
    }

    #[test]
    fn nonsense_in_a_block_means_nothing() {
        for block in ["", "NATS/1.0", "abcdef", "NATS/1.0\r\nRingbolt-Priority: soon\r\n\r\n", "\n\n:\n"] {
            assert_eq!(ServerHeaders::read(block.as_bytes()), ServerHeaders::default(), "{block}");
        }
        assert!(!needed(Flags(Flags::INTERNED | Flags::REPLY), 0));
        assert!(needed(Flags::new(Priority::High, Compression::None), 0) && needed(Flags::default(), 1));
    }
}
