//! Files of keys that both servers know, in every spelling, with something wrong here and there.

use ringbolt_shard::internal::random::Random;
use std::collections::BTreeSet;
use std::fmt::Write;

/// What a key takes.
#[derive(Clone, Copy)]
enum Kind {
    Text,
    /// Text that this server is more particular about.
    Name,
    Host,
    Port,
    Number,
    Crowd,
    Bool,
    Time,
    Seconds,
    LongTime,
    Size,
    Line,
    Tokens,
    /// What only one of the servers has, switched off.
    Off,
    WriteTimeout,
}

const KEYS: &[(&str, Kind)] = &[
    ("pid_file", Kind::Text),
    ("server_name", Kind::Name),
    ("host", Kind::Host),
    ("port", Kind::Port),
    ("max_connections", Kind::Crowd),
    ("max_subscriptions", Kind::Number),
    ("debug", Kind::Bool),
    ("trace", Kind::Bool),
    ("logtime", Kind::Bool),
    ("ping_interval", Kind::Time),
    ("write_deadline", Kind::Time),
    ("write_timeout", Kind::WriteTimeout),
    ("lame_duck_duration", Kind::LongTime),
    ("max_payload", Kind::Size),
    ("max_control_line", Kind::Line),
    ("max_sub_tokens", Kind::Tokens),
    ("jetstream", Kind::Off),
    ("proxy_protocol", Kind::Off),
    ("no_header_support", Kind::Bool),
];

/// Texts as they are written, and what they say.
const TEXTS: &[(&str, &str)] = &[
    ("word", "word"),
    ("\"word\"", "word"),
    ("'word'", "word"),
    ("a-b_c.d", "a-b_c.d"),
    ("\"a\\tb\"", "a\tb"),
    ("a\\x41", "aA"),
    ("a//b", "a//b"),
    ("a#b", "a#b"),
    ("a=b", "a=b"),
    ("x{y", "x{y"),
    ("$WORD", "word"),
    ("$word", "own"),
    ("12:30", "12:30"),
    ("1.2.3.4", "1.2.3.4"),
    ("1e3", "1e3"),
    ("5kk", "5kk"),
    ("(\nlines\n)", "\nlines\n"),
    ("~", "~"),
    ("/a/b", "/a/b"),
    ("nats://a:b@h:1", "nats://a:b@h:1"),
    ("$2a$11$abcdefg", "$2a$11$abcdefg"),
    ("\"\"", ""),
];
const NUMBERS: &[&str] = &["1", "7", "12", "1k", "2KB", "3mb", "$NUMBER", "$number"];
const BOOLS: &[&str] = &["true", "false", "yes", "No", "on", "OFF"];
const TIMES: &[&str] = &["10s", "\"10s\"", "'1m30s'", "\"500ms\"", "1h5m", "\"1.5s\""];
/// What is seldom right.
const ODD: &[&str] = &[
    "",
    "\"",
    "'x",
    "\"\\q\"",
    "-",
    "-x",
    "\"-5\"",
    "\"-5s\"",
    "\"-abc\"",
    ".5",
    "5.",
    "1.5k",
    "5-6",
    "2026-01-31T10:00:00Z",
    "$NONE",
    "a b",
    "a,b",
    "a]b",
    "a}",
    "[]",
    "[a, b]",
    "[a b]",
    "[a,,b]",
    "[a\nb]",
    "{}",
    "{a: 1}",
    "\n1",
    "# c",
    "a'b",
    "\"a\"b",
    "5",
    "1.5",
    "yes",
    "word",
    "-5",
    "10",
];
const SEPARATORS: &[&str] = &[": ", ":", " = ", "=", " ", "\n", " : "];
const ENDS: &[&str] = &["\n", "\n", "\n\n", " # a comment\n", " // another\n", ";", ", ", " ; ", "\r\n"];

pub fn pick<'a>(random: &mut Random, among: &[&'a str]) -> &'a str {
    among[random.below(among.len() as u32) as usize]
}

pub fn once_in(random: &mut Random, times: u32) -> bool {
    random.below(times) == 0
}

fn value(random: &mut Random, kind: Kind) -> &'static str {
    // Which hosts there are is not the same everywhere, nor what is served.
    if once_in(random, 25) && !matches!(kind, Kind::Host | Kind::Off) {
        return pick(random, ODD);
    }
    match kind {
        Kind::Text => TEXTS[random.below(TEXTS.len() as u32) as usize].0,
        Kind::Name => pick(random, &["word", "\"word\"", "$WORD", "a-b", "1x", "\"\"", "'a b'"]),
        Kind::Host => pick(random, &["127.0.0.1", "\"127.0.0.1\"", "'0.0.0.0'", "localhost"]),
        Kind::Port => pick(random, &["0", "-1", "4222", "4k", "$NUMBER"]),
        Kind::Number => pick(random, NUMBERS),
        Kind::Crowd => pick(random, &["1", "7", "12", "1k", "$NUMBER", "$number", "0", "-1"]),
        Kind::Bool => pick(random, BOOLS),
        Kind::Time => pick(random, TIMES),
        Kind::LongTime => pick(random, &["30s", "\"2m\"", "1h", "29s", "\"1s\""]),
        Kind::Size => pick(random, &["1MB", "64KB", "8mb", "100", "-1", "0", "64MB", "2GB"]),
        Kind::Line => pick(random, &["4096", "1KB", "8k", "100", "0", "1MB", "2GB"]),
        Kind::Tokens => pick(random, &["1", "16", "255", "256", "0", "-1"]),
        Kind::Off => pick(random, &["false", "off", "No"]),
        Kind::WriteTimeout => pick(random, &["default", "close", "\"retry\"", "never"]),
        Kind::Seconds => pick(random, &["1", "2.5", "\"2s\""]),
    }
}

fn entry(random: &mut Random, (key, kind): (&str, Kind), ends: &[&str], text: &mut String) {
    let quoted = once_in(random, 8);
    let key = if once_in(random, 10) { key.to_uppercase() } else { key.to_owned() };
    let quote = if quoted { "\"" } else { "" };
    let (separator, value, end) = (pick(random, SEPARATORS), value(random, kind), pick(random, ends));
    let _infallible = write!(text, "{quote}{key}{quote}{separator}{value}{end}");
}

/// A block of one user, or a list of them.
fn authorization(random: &mut Random, text: &mut String) {
    text.push_str(pick(random, &["authorization {", "authorization: {\n", "\"authorization\" = { "]));
    if once_in(random, 2) {
        for key in [("user", Kind::Text), ("password", Kind::Text), ("timeout", Kind::Seconds)] {
            entry(random, key, ENDS, text);
        }
    } else {
        text.push_str(pick(random, &["users: [", "users = [\n", "users ["]));
        for number in 0..1 + random.below(3) {
            let end = pick(random, &[",", "\n", ", ", ",\n", ",", "\n", " "]);
            let password = value(random, Kind::Text);
            let _infallible = write!(text, "{{user: u{number}, password: {password} }}{end}");
        }
        text.push_str("]\n");
    }
    text.push_str(pick(random, &["}\n", "}", "}\n\n"]));
}

/// What texts in a file may say.
pub fn said(file: &str) -> BTreeSet<&'static str> {
    TEXTS.iter().filter(|(written, _)| file.contains(written)).map(|(_, said)| *said).collect()
}

pub fn file(seed: u64) -> String {
    let mut random = Random::new(seed);
    let random = &mut random;
    let mut text = String::new();
    let mut keys = KEYS.to_vec();
    for _ in 0..1 + random.below(4) {
        let key = keys.swap_remove(random.below(keys.len() as u32) as usize);
        entry(random, key, ENDS, &mut text);
    }
    if once_in(random, 2) {
        authorization(random, &mut text);
    }
    // What variables name stands before them, but for some.
    for (name, value) in [("word", "own"), ("number", "8")] {
        if text.contains(&format!("${name}")) != once_in(random, 50) {
            text.insert_str(0, &format!("{name}: {value}\n"));
        }
    }
    // Only ringbolt accepts CRLF at the end of a block string.
    let text = text.replace("\n)\r\n", "\n)\n");
    if once_in(random, 10) { format!("{{{text}}}") } else { text }
}
