//! The one rule for showing text from clients in terminals, logs, monitoring pages and MCP results.
//!
//! Characters that control a terminal, reorder text or cannot be seen are spelled out, as is invalid UTF-8.
//! Backslashes are left alone, so escaping text again does not change it. `docs/reference/clients.md` states
//! the rule for users.

use std::borrow::Cow;

/// The emoji that need tag characters: the flags of England, Scotland and Wales.
const FLAGS: [&str; 3] = [
    "\u{1f3f4}\u{e0067}\u{e0062}\u{e0065}\u{e006e}\u{e0067}\u{e007f}",
    "\u{1f3f4}\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
    "\u{1f3f4}\u{e0067}\u{e0062}\u{e0077}\u{e006c}\u{e0073}\u{e007f}",
];
/// The end of an emoji that shows a digit on a key.
const KEYCAP: &str = "\u{fe0f}\u{20e3}";

/// Escapes text that must stay on one line.
pub fn line(text: impl AsRef<[u8]>) -> String {
    escape(text.as_ref(), "")
}

/// Escapes text, but keeps its newlines and tabs.
pub fn lines(text: impl AsRef<[u8]>) -> String {
    escape(text.as_ref(), "\n\t")
}

/// Escapes text and puts it in double quotes, which it cannot close.
pub fn quoted(text: impl AsRef<[u8]>) -> String {
    let mut inner = Vec::new();
    for &byte in text.as_ref() {
        if matches!(byte, b'"' | b'\\') {
            inner.push(b'\\');
        }
        inner.push(byte);
    }
    format!("\"{}\"", line(inner))
}

/// Escapes serialized JSON with JSON's own notation, so that a parser reads the same values.
pub fn json(document: &str) -> Cow<'_, str> {
    if document.is_ascii() && !document.contains('\x7f') {
        return Cow::Borrowed(document);
    }
    let mut shown = String::with_capacity(document.len());
    for (character, is_escaped) in classify(document) {
        // Strings contain no character below a space, so these are part of the layout.
        if !is_escaped || character < ' ' {
            shown.push(character);
            continue;
        }
        for unit in character.encode_utf16(&mut [0; 2]) {
            shown += &format!("\\u{unit:04x}");
        }
    }
    Cow::Owned(shown)
}

fn escape(bytes: &[u8], kept: &str) -> String {
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for (character, is_escaped) in classify(chunk.valid()) {
            if is_escaped && !kept.contains(character) {
                shown.extend(character.escape_default());
            } else {
                shown.push(character);
            }
        }
        shown.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    shown
}

/// Each character, and whether it must be escaped.
fn classify(text: &str) -> impl Iterator<Item = (char, bool)> {
    let mut previous = ' ';
    let mut flag_end = 0;
    text.char_indices().map(move |(offset, character)| {
        let rest = &text[offset..];
        if character == '\u{1f3f4}'
            && let Some(flag) = FLAGS.iter().find(|flag| rest.starts_with(**flag))
        {
            flag_end = offset + flag.len();
        }
        let is_escaped = is_invisible(character) && offset >= flag_end && !shapes(previous, character, rest);
        previous = if is_escaped { ' ' } else { character };
        (character, is_escaped)
    })
}

/// Controls, line separators, annotation marks, and Unicode's default-ignorable code points.
fn is_invisible(character: char) -> bool {
    character.is_control()
        || matches!(character,
            '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}'..='\u{1160}' | '\u{17b4}'..='\u{17b5}'
            | '\u{180b}'..='\u{180f}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{3164}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{ffa0}'
            | '\u{fff0}'..='\u{fffb}' | '\u{1bca0}'..='\u{1bca3}' | '\u{1d173}'..='\u{1d17a}'
            | '\u{e0000}'..='\u{e0fff}')
}

/// Whether `character`, which begins `rest`, gives `previous` its shape, as in emoji and in Persian, Indic or
/// Mongolian words. A run of such characters could hide data, so it never counts.
fn shapes(previous: char, character: char, rest: &str) -> bool {
    let follows_glyph = !previous.is_ascii() && !is_invisible(previous);
    match character {
        '\u{200c}' | '\u{200d}' => follows_glyph || previous == '\u{fe0f}',
        '\u{fe0e}' | '\u{fe0f}' => {
            follows_glyph || matches!(previous, '0'..='9' | '#' | '*') && rest.starts_with(KEYCAP)
        }
        '\u{180b}'..='\u{180f}' => matches!(previous, '\u{1820}'..='\u{18aa}'),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn scripts_and_emoji_stay_readable() {
        for text in [
            "plain \\ \"text\", e\u{301}, 日本語, עברית, ภาษาไทย",
            "می\u{200c}خواهم क्\u{200d}ष ᠠ\u{180b}",
            "👩\u{200d}🚀 ❤\u{fe0f}\u{200d}🔥 1\u{fe0f}\u{20e3} 👍🏽",
            &FLAGS.concat(),
        ] {
            assert_eq!(line(text), text);
        }
    }

    #[test]
    fn invisible_characters_and_invalid_bytes_are_spelled_out() {
        for (text, shown) in [
            ("\x1b[2J\x7f\u{9b}\r\n\t", r"\u{1b}[2J\u{7f}\u{9b}\r\n\t"),
            ("\u{202e}\u{2066}\u{200f}\u{61c}\u{2028}", r"\u{202e}\u{2066}\u{200f}\u{61c}\u{2028}"),
            ("a\u{200d}b\u{fe0f}\u{feff}\u{3164}", r"a\u{200d}b\u{fe0f}\u{feff}\u{3164}"),
            ("é\u{200d}\u{200c}\u{200d}", "é\u{200d}\\u{200c}\\u{200d}"),
            ("🏴\u{e0068}\u{e0069}\u{e007f}😀\u{e0100}", r"🏴\u{e0068}\u{e0069}\u{e007f}😀\u{e0100}"),
        ] {
            assert_eq!(line(text), shown);
        }
        assert_eq!(lines(b"a\xff\r\n\tb"), "a\\xff\\r\n\tb");
        assert_eq!(quoted(b"\"\\\n"), r#""\"\\\n""#);
    }

    proptest! {
        #[test]
        fn escaping_is_idempotent_and_keeps_json_values(
            text in "[a1\\\\\"\n\x1b\x7f\u{9b}é\u{200d}\u{fe0f}\u{20e3}\u{202e}🏴\u{e0067}]{0,12}"
        ) {
            prop_assert_eq!(line(line(&text)), line(&text));
            let document = serde_json::to_string(&text).expect("a string");
            let escaped = json(&document);
            prop_assert_eq!(line(&*escaped), &*escaped);
            prop_assert_eq!(serde_json::from_str::<String>(&escaped).expect("JSON"), text);
        }
    }
}
