//! Subject transforms, such as `orders.*` to `orders.{{partition(4,1)}}.{{wildcard(1)}}`. Streams, imports
//! and account mappings share them. `docs/guides/messaging.md` lists the functions.

use crate::subject::{Pattern, matches};
use std::cell::Cell;

const PATTERN_BYTES_MAX: usize = 1024;
const TOKENS_MAX: usize = 32;
/// A result must be shorter than this.
const SUBJECT_BYTES_MAX: usize = 32 << 10;

const INVALID_SUBJECT: &str = "invalid subject";
const UNKNOWN_FUNCTION: &str = "invalid mapping destination: unknown function";
const BAD_ARGUMENTS: &str = "invalid mapping destination: a function has the wrong arguments";
const OUT_OF_RANGE: &str = "invalid mapping destination: wildcard index out of range";

/// A validated source pattern and destination.
#[derive(Clone, Debug)]
pub struct Transform {
    source: String,
    /// Empty if subjects stay as they are.
    parts: Vec<Part<String>>,
    /// The generator of `random`. Its sequence is fixed, so that simulations repeat.
    random: Cell<u64>,
}

/// One token of a destination. Wildcards are counted from 0.
#[derive(Clone, Debug)]
enum Part<T> {
    Literal(T),
    Rest,
    Wildcard(usize),
    Partition(u32, Vec<usize>),
    Random(u32),
    Split(usize, String),
    Cut(usize, Cut, Side, usize),
}

#[derive(Clone, Copy, Debug)]
enum Cut {
    /// Keeps the first piece.
    Keep,
    Once,
    Repeatedly,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Side {
    Left,
    Right,
}

impl Transform {
    /// An empty source matches every subject, and an empty destination changes nothing.
    pub fn new(source: &str, destination: &str) -> Result<Transform, &'static str> {
        let source = if source.is_empty() { ">" } else { source };
        if !is_pattern(source) || !destination.is_empty() && !is_pattern(&destination.replace(' ', "_")) {
            return Err(INVALID_SUBJECT);
        }
        if [source, destination].iter().any(|text| text.split('.').count() > TOKENS_MAX) {
            return Err("a transform is limited to 32 tokens");
        }
        let count = |wildcard, text: &str| text.split('.').filter(|&token| token == wildcard).count();
        let parts = destination.split_terminator('.').map(|token| Part::parse(token, count("*", source)));
        let parts = parts.collect::<Result<Vec<_>, _>>()?;
        if !parts.is_empty() && count(">", source) != count(">", destination) {
            return Err(INVALID_SUBJECT);
        }
        Ok(Transform { source: source.to_owned(), parts, random: Cell::new(0) })
    }

    /// Returns `None` if the source does not match or the result would be too long.
    pub fn apply(&self, subject: &str) -> Option<String> {
        if !matches(&self.source, subject) {
            return None;
        }
        let mapped = match self.parts[..] {
            [] => subject.to_owned(),
            _ => Captures::of(&self.source, subject).expand(&self.parts, &self.random)?,
        };
        (mapped.len() < SUBJECT_BYTES_MAX).then_some(mapped)
    }

    /// Starts another sequence for `random`.
    pub fn reseed(&self, seed: u64) {
        self.random.set(seed);
    }
}

/// Applies the template of an import to a subject that matches `pattern`. Here a `*` stands for the next
/// wildcard, and wildcards may go unused. Returns `None` if the template needs one that the pattern lacks.
pub fn rename(pattern: &str, subject: &str, template: &str) -> Option<String> {
    let mut in_order = 0..;
    let parts = template.split('.').map(|token| match token {
        "*" => in_order.next().map(Part::Wildcard),
        _ => Some(Part::parse(token, usize::MAX).unwrap_or(Part::Literal(token))),
    });
    Captures::of(pattern, subject).expand(&parts.collect::<Option<Vec<_>>>()?, &Cell::new(0))
}

/// The number in `$1` or `{{wildcard(1)}}`.
pub fn wildcard_number(token: &str) -> Option<usize> {
    match Part::<&str>::parse(token, usize::MAX) {
        Ok(Part::Wildcard(index)) => Some(index + 1),
        Err(OUT_OF_RANGE) => Some(0),
        _ => None,
    }
}

fn is_pattern(text: &str) -> bool {
    text.len() <= PATTERN_BYTES_MAX
        && !text.bytes().any(|byte| byte <= b' ')
        && Pattern::relaxed(text.as_bytes()).is_ok()
}

impl<'a, T: From<&'a str>> Part<T> {
    fn parse(token: &'a str, wildcards: usize) -> Result<Part<T>, &'static str> {
        let index = |text: &str| {
            let number: usize = text.parse().or(Err(BAD_ARGUMENTS))?;
            number.checked_sub(1).filter(|&index| index < wildcards).ok_or(OUT_OF_RANGE)
        };
        let Some(call) = token.strip_prefix("{{").and_then(|call| call.strip_suffix("}}")) else {
            return match token.strip_prefix('$').filter(|number| number.parse::<usize>().is_ok()) {
                Some(number) => index(number).map(Part::Wildcard),
                None if token == "*" || token.contains(' ') => Err(INVALID_SUBJECT),
                None if token == ">" => Ok(Part::Rest),
                None => Ok(Part::Literal(token.into())),
            };
        };
        let call = call.replace(' ', "");
        let (name, arguments) =
            call.strip_suffix(')').and_then(|call| call.split_once('(')).ok_or(UNKNOWN_FUNCTION)?;
        let arguments: Vec<&str> = arguments.split(',').collect();
        let number = |text: &str| text.parse::<i32>().or(Err(BAD_ARGUMENTS));
        let count = |text| u32::try_from(number(text)?).or(Err(BAD_ARGUMENTS));
        let cut = |cut, side| match arguments[..] {
            [wildcard, bytes] => Ok(Part::Cut(index(wildcard)?, cut, side, number(bytes)?.max(0) as usize)),
            _ => Err(BAD_ARGUMENTS),
        };
        match (&*name.to_ascii_lowercase(), &arguments[..]) {
            ("wildcard", [wildcard]) => index(wildcard).map(Part::Wildcard),
            ("partition", [total, keys @ ..]) if keys.len() <= TOKENS_MAX => {
                let keys = keys.iter().map(|key| index(key)).collect::<Result<_, _>>()?;
                Ok(Part::Partition(count(total)?, keys))
            }
            ("random", [total]) => count(total).map(Part::Random),
            ("split", &[wildcard, separator]) => Ok(Part::Split(index(wildcard)?, separator.to_owned())),
            ("wildcard" | "partition" | "random" | "split", _) => Err(BAD_ARGUMENTS),
            ("left", _) => cut(Cut::Keep, Side::Left),
            ("right", _) => cut(Cut::Keep, Side::Right),
            ("splitfromleft", _) => cut(Cut::Once, Side::Left),
            ("splitfromright", _) => cut(Cut::Once, Side::Right),
            ("slicefromleft", _) => cut(Cut::Repeatedly, Side::Left),
            ("slicefromright", _) => cut(Cut::Repeatedly, Side::Right),
            _ => Err(UNKNOWN_FUNCTION),
        }
    }
}

/// The parts of a subject that a pattern's wildcards matched.
struct Captures<'a> {
    subject: &'a str,
    wildcards: Vec<&'a str>,
    rest: Option<&'a str>,
}

impl<'a> Captures<'a> {
    fn of(pattern: &str, subject: &'a str) -> Captures<'a> {
        let mut captures = Captures { subject, wildcards: Vec::new(), rest: None };
        for (wanted, text) in pattern.split('.').zip(subject.splitn(pattern.split('.').count(), '.')) {
            match wanted {
                "*" => captures.wildcards.push(text),
                ">" => captures.rest = Some(text),
                _ => {}
            }
        }
        captures
    }

    fn expand(&self, parts: &[Part<impl AsRef<str>>], random: &Cell<u64>) -> Option<String> {
        let mut out = String::with_capacity(2 * self.subject.len());
        let mut push = |token: &str| out.extend([token, "."]);
        let wildcard = |index: &usize| self.wildcards.get(*index).copied();
        let below = |number: u32, total| number.checked_rem(total).unwrap_or(0).to_string();
        for part in parts {
            match part {
                Part::Literal(text) => push(text.as_ref()),
                Part::Rest => push(self.rest?),
                Part::Wildcard(index) => push(wildcard(index)?),
                Part::Partition(total, keys) => {
                    let key = keys.iter().filter_map(wildcard).chain(keys.is_empty().then_some(self.subject));
                    push(&below(fnv1a(key.flat_map(str::bytes)), *total));
                }
                Part::Random(total) => {
                    // Knuth's MMIX generator, whose high bits are the good ones.
                    random.set(random.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
                    push(&below((random.get() >> 32) as u32, *total));
                }
                Part::Split(index, separator) => {
                    let token = wildcard(index)?;
                    let mut pieces = token.split(separator.as_str()).filter(|piece| !piece.is_empty());
                    push(pieces.next().unwrap_or(token));
                    pieces.for_each(&mut push);
                }
                Part::Cut(index, cut, side, bytes) => {
                    cut.apply(wildcard(index)?, *side, *bytes).into_iter().for_each(&mut push);
                }
            }
        }
        out.pop();
        Some(out)
    }
}

impl Cut {
    /// Takes pieces of `bytes` from one side. A piece is extended to a whole character.
    fn apply(self, mut token: &str, side: Side, bytes: usize) -> Vec<&str> {
        let mut pieces = Vec::new();
        while !token.is_empty() {
            let bytes = match self {
                Cut::Keep if !pieces.is_empty() => break,
                Cut::Once if !pieces.is_empty() => token.len(),
                _ if bytes == 0 => token.len(),
                _ => bytes.min(token.len()),
            };
            let piece;
            match side {
                Side::Left => (piece, token) = token.split_at(token.ceil_char_boundary(bytes)),
                Side::Right => {
                    (token, piece) = token.split_at(token.floor_char_boundary(token.len() - bytes));
                }
            }
            pieces.push(piece);
        }
        if side == Side::Right {
            pieces.reverse();
        }
        pieces
    }
}

/// The hash with which nats-server chooses a partition.
fn fnv1a(bytes: impl Iterator<Item = u8>) -> u32 {
    bytes.fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}
