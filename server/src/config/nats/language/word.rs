//! Parses one-word values and quoted text.

use super::value::Value;

/// A token in the position of a value.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Word {
    Value(Value),
    Variable(String),
}

/// The prefix of a bcrypt hash, which must not be read as a variable.
const HASH: &str = "$2a$";

pub(super) fn is_blank(letter: char) -> bool {
    matches!(letter, ' ' | '\t')
}

pub(super) fn is_end_of_line(letter: char) -> bool {
    matches!(letter, '\n' | '\r')
}

/// Parses the word at the start of the text, and returns it with its length in bytes.
pub(super) fn word(text: &str) -> Result<(Word, usize), String> {
    let value = |value, bytes| Ok((Word::Value(value), bytes));
    match text.chars().next() {
        Some('"') => {
            let (inner, bytes) = escaped(&text[1..], |letter| letter == '"')?;
            if 1 + bytes == text.len() {
                return Err("the closing quote is missing".to_owned());
            }
            value(Value::Text(inner), bytes + 2)
        }
        Some('\'') => {
            let bytes = text[1..].find('\'').ok_or("the closing quote is missing")?;
            value(Value::Text(text[1..1 + bytes].to_owned()), bytes + 2)
        }
        Some('0'..='9' | '-' | '.') => number(text),
        _ => bare(text, 0),
    }
}

/// Parses unquoted text, whose first `plain` bytes are taken literally.
fn bare(text: &str, plain: usize) -> Result<(Word, usize), String> {
    let ends = |letter| is_blank(letter) || is_end_of_line(letter) || ",;]}'".contains(letter);
    let (more, bytes) = escaped(&text[plain..], ends)?;
    let bytes = plain + bytes;
    let written = &text[..bytes];
    // A single quote ends the text, and is skipped.
    let taken = bytes + usize::from(text[bytes..].starts_with('\''));
    if let Some(name) = written.strip_prefix('$').filter(|_| !written.starts_with(HASH)) {
        return Ok((Word::Variable(name.to_owned()), taken));
    }
    let value = match written.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" => Value::Bool(true),
        "false" | "no" | "off" => Value::Bool(false),
        _ => Value::Text(format!("{}{more}", &text[..plain])),
    };
    Ok((Word::Value(value), taken))
}

/// Reads text up to its terminator and resolves the escapes. Also returns its length in the source.
fn escaped(text: &str, ends: impl Fn(char) -> bool) -> Result<(String, usize), String> {
    let mut read = Vec::new();
    let mut letters = text.char_indices();
    let mut end = text.len();
    while let Some((at, letter)) = letters.next() {
        if ends(letter) {
            end = at;
            break;
        }
        if letter != '\\' {
            read.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
            continue;
        }
        read.push(match letters.next().map(|(_, letter)| letter) {
            Some('n') => b'\n',
            Some('t') => b'\t',
            Some('r') => b'\r',
            Some('"') => b'"',
            Some('\\') => b'\\',
            Some('x') => {
                let digits = text.get(at + 2..at + 4).and_then(|digits| u8::from_str_radix(digits, 16).ok());
                letters.nth(1);
                digits.ok_or("two hexadecimal digits are missing after \\x")?
            }
            other => {
                let other = other.map(String::from).unwrap_or_default();
                return Err(format!("\\{other} is not a valid escape: write \\\\, or text in single quotes"));
            }
        });
    }
    let read = String::from_utf8(read).map_err(|_| "text with escapes is not UTF-8")?;
    Ok((read, end))
}

/// Parses a word that starts like a number. It may be a size, a date, an address or other text.
fn number(text: &str) -> Result<(Word, usize), String> {
    let is_negative = text.starts_with('-');
    let start = usize::from(is_negative);
    let end = start + digits(&text[start..]);
    if end == start {
        return Err("a number must begin with a digit: write 0.5, and other text in quotes".to_owned());
    }
    let next = text[end..].chars().next();
    match next {
        Some('.') => fraction(text, end, is_negative),
        Some('-') if !is_negative => date(text, end),
        Some(letter) if "kmgtpeKMGTPE".contains(letter) => {
            let unit = end + 1 + text[end + 1..].len()
                - text[end + 1..].trim_start_matches(|letter| "bBiI".contains(letter)).len();
            if ends_number(&text[unit..]) {
                size(&text[..end], &text[end..unit])
            } else {
                as_text(text, unit)
            }
        }
        _ if ends_number(&text[end..]) || is_negative => size(&text[..end], ""),
        _ => as_text(text, end),
    }
}

fn digits(text: &str) -> usize {
    text.len() - text.trim_start_matches(|letter: char| letter.is_ascii_digit()).len()
}

fn ends_number(text: &str) -> bool {
    text.chars().next().is_none_or(|next| is_blank(next) || is_end_of_line(next) || ",;}".contains(next))
}

/// Parses a word that turned out to be text. The character that revealed this is always part of the text.
fn as_text(text: &str, end: usize) -> Result<(Word, usize), String> {
    let letter = text[end..].chars().next().expect("something showed it");
    bare(text, end + letter.len_utf8())
}

fn size(digits: &str, unit: &str) -> Result<(Word, usize), String> {
    let factor: i64 = match unit.to_ascii_lowercase().as_str() {
        "" => 1,
        "k" => 1_000,
        "kb" | "ki" | "kib" => 1 << 10,
        "m" => 1_000_000,
        "mb" | "mi" | "mib" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" | "gi" | "gib" => 1 << 30,
        "t" => 1_000_000_000_000,
        "tb" | "ti" | "tib" => 1 << 40,
        "p" => 1_000_000_000_000_000,
        "pb" | "pi" | "pib" => 1 << 50,
        "e" => 1_000_000_000_000_000_000,
        "eb" | "ei" | "eib" => 1 << 60,
        _ => return Err(format!("'{digits}{unit}' is not a size: write 64KB or 1MB")),
    };
    let number = digits.parse::<i64>().ok().and_then(|number| number.checked_mul(factor));
    let number = number.ok_or_else(|| format!("'{digits}{unit}' is too large"))?;
    Ok((Word::Value(Value::Number(number)), digits.len() + unit.len()))
}

/// Digits must follow the dot. A second dot makes the word an address.
fn fraction(text: &str, dot: usize, is_negative: bool) -> Result<(Word, usize), String> {
    let end = dot + 1 + digits(&text[dot + 1..]);
    if end == dot + 1 {
        return Err("a digit is missing after the dot: write other text in quotes".to_owned());
    }
    if text[end..].starts_with('.') && !is_negative {
        let is_address = |letter: char| letter.is_ascii_digit() || ".:-".contains(letter);
        let bytes = text.len() - text.trim_start_matches(is_address).len();
        return Ok((Word::Value(Value::Text(text[..bytes].to_owned())), bytes));
    }
    let number = text[..end].parse().map_err(|_| format!("'{}' is not a number", &text[..end]))?;
    Ok((Word::Value(Value::Float(number)), end))
}

/// `2026-01-31T10:00:00Z`.
fn date(text: &str, year: usize) -> Result<(Word, usize), String> {
    const SHAPE: &str = "0000-00-00T00:00:00Z";
    let is_shaped = |text: &str| {
        text.bytes()
            .zip(SHAPE.bytes())
            .all(|(own, shape)| if shape == b'0' { own.is_ascii_digit() } else { own == shape })
    };
    match text.get(..SHAPE.len()) {
        Some(date) if year == 4 && is_shaped(date) => Ok((Word::Value(Value::Date), SHAPE.len())),
        _ => Err("a number followed by '-' is read as a date: write text in quotes".to_owned()),
    }
}
