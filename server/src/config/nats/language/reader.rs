//! Parses entries, blocks and lists.

use super::value::{Entry, Fault, Node, Place, Value};
use super::word::{Word, is_blank, is_end_of_line, word};
use std::path::Path;

/// Far more than a file needs, and far less than the stack holds.
const NESTING_MAX: usize = 64;

/// The enclosing blocks. They collect the parsed entries, and resolve variables and includes.
pub(super) trait Scopes {
    fn open(&mut self);
    fn add(&mut self, entry: Entry);
    /// Closes the innermost block and returns its entries.
    fn close(&mut self) -> Vec<Entry>;
    /// Adds the entries of a file.
    fn include(&mut self, name: &str, place: &Place) -> Result<(), Fault>;
    fn variable(&mut self, name: &str, place: &Place) -> Result<Value, Fault>;
}

/// The construct that contains an entry or a value. It determines what may follow them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Within {
    File,
    /// Braces around a file or a part of it, as in JSON. The entries belong to the file.
    Braces,
    Block,
    List,
}

pub(super) struct Reader<'t> {
    rest: &'t str,
    line: usize,
    file: &'t Path,
    /// The number of values that enclose the current one.
    nesting: usize,
}

impl<'t> Reader<'t> {
    pub(super) fn new(text: &'t str, file: &'t Path, line: usize) -> Reader<'t> {
        Reader { rest: text, line, file, nesting: 0 }
    }

    /// Parses the rest of the text into the innermost scope.
    pub(super) fn file(&mut self, scopes: &mut dyn Scopes) -> Result<(), Fault> {
        let mut braces = 0;
        loop {
            self.skip();
            match self.rest.chars().next() {
                None if braces > 0 => return Err(self.fault("a '}' is missing")),
                None => return Ok(()),
                Some('{') => braces += 1,
                Some('}') if braces > 0 => braces -= 1,
                Some(_) => {
                    self.entry(if braces > 0 { Within::Braces } else { Within::File }, scopes)?;
                    continue;
                }
            }
            self.advance(1);
        }
    }

    fn place(&self) -> Place {
        Place { file: self.file.to_owned(), line: self.line }
    }

    fn fault(&self, message: impl Into<String>) -> Fault {
        Fault { place: self.place(), message: message.into() }
    }

    /// Only comments may be in another encoding: a name, password or subject would silently change.
    fn check_encoding(&self, text: &str) -> Result<(), Fault> {
        if text.contains(char::REPLACEMENT_CHARACTER) {
            return Err(
                self.fault("this line is not UTF-8 (Latin-1 or Windows-1252?): save the file as UTF-8")
            );
        }
        Ok(())
    }

    fn advance(&mut self, bytes: usize) {
        self.line += self.rest[..bytes].matches('\n').count();
        self.rest = &self.rest[bytes..];
    }

    fn take(&mut self, letter: char) -> bool {
        let there = self.rest.starts_with(letter);
        if there {
            self.advance(letter.len_utf8());
        }
        there
    }

    fn skip_while(&mut self, skipped: impl Fn(char) -> bool) {
        self.advance(self.rest.len() - self.rest.trim_start_matches(skipped).len());
    }

    /// Skips spaces, line endings and comments.
    fn skip(&mut self) {
        self.skip_while(char::is_whitespace);
        while self.comment() {
            self.skip_while(char::is_whitespace);
        }
    }

    /// Skips a comment, which extends to the end of its line.
    fn comment(&mut self) -> bool {
        let is_comment = self.rest.starts_with('#') || self.rest.starts_with("//");
        if is_comment {
            self.skip_while(|letter| !is_end_of_line(letter));
        }
        is_comment
    }

    fn entry(&mut self, within: Within, scopes: &mut dyn Scopes) -> Result<(), Fault> {
        let place = self.place();
        let is_quoted = self.rest.starts_with(['"', '\'']);
        let key = if is_quoted { self.quoted_key()? } else { self.key()? };
        self.check_encoding(&key)?;
        if !is_quoted && key.eq_ignore_ascii_case("include") && self.rest.starts_with(char::is_whitespace) {
            return self.include(within, scopes);
        }
        self.skip_while(char::is_whitespace);
        if self.rest.starts_with(['=', ':']) {
            self.advance(1);
            self.skip_while(is_blank);
            if within == Within::Block {
                self.skip_while(char::is_whitespace);
            } else if self.rest.starts_with(is_end_of_line) {
                return Err(self.fault(format!("the value of '{key}' must be on the same line")));
            }
        } else if self.rest.is_empty() {
            // One extra '}' at the end is ignored.
            let is_over = within != Within::Block && key == "}";
            return if is_over { Ok(()) } else { Err(self.fault(format!("'{key}' has no value"))) };
        }
        if within == Within::Block && self.rest.starts_with([',', '}']) {
            return Err(self.fault(format!("'{key}' has no value")));
        }
        let node = self.value(scopes)?.behind(&key);
        self.end_of_value(within)?;
        scopes.add(Entry { key, place, node, is_named: false });
        Ok(())
    }

    fn key(&mut self) -> Result<String, Fault> {
        let ends = |letter: char| letter.is_whitespace() || matches!(letter, '=' | ':');
        let bytes = self.rest.find(ends).unwrap_or(self.rest.len());
        if bytes == 0 {
            return Err(self.fault("a key is missing"));
        }
        let key = self.rest[..bytes].to_owned();
        self.advance(bytes);
        Ok(key)
    }

    fn quoted_key(&mut self) -> Result<String, Fault> {
        let quote = self.rest.chars().next().expect("the caller saw it");
        let Some(bytes) = self.rest[1..].find(quote) else {
            return Err(self.fault("the closing quote is missing"));
        };
        let key = self.rest[1..1 + bytes].to_owned();
        self.advance(bytes + 2);
        Ok(key)
    }

    fn include(&mut self, within: Within, scopes: &mut dyn Scopes) -> Result<(), Fault> {
        self.skip_while(is_blank);
        let place = self.place();
        let name = if self.rest.starts_with(['"', '\'']) {
            self.quoted_key()?
        } else {
            let ends = |letter: char| is_blank(letter) || is_end_of_line(letter) || ";}'".contains(letter);
            let bytes = self.rest.find(ends).unwrap_or(self.rest.len());
            let name = self.rest[..bytes].to_owned();
            self.advance(bytes);
            name
        };
        if name.is_empty() {
            return Err(self.fault("include needs a file path on the same line"));
        }
        scopes.include(&name, &place)?;
        self.end_of_value(within)
    }

    /// Consumes the separator after a value.
    fn end_of_value(&mut self, within: Within) -> Result<(), Fault> {
        self.skip_while(is_blank);
        self.comment();
        let (separators, closing) = match within {
            Within::File => (",;}", None),
            Within::Braces | Within::Block => (",;", Some('}')),
            Within::List => (",", Some(']')),
        };
        match self.rest.chars().next() {
            Some(letter) if separators.contains(letter) || is_end_of_line(letter) => self.advance(1),
            None if within == Within::File => {}
            letter if letter.is_some() && letter == closing => {}
            None => {
                let closing = closing.expect("only a file ends with the text");
                return Err(self.fault(format!("a '{closing}' is missing")));
            }
            Some(letter) => {
                let message = format!("expected the end of the line or ',' after a value, not '{letter}'");
                return Err(self.fault(message));
            }
        }
        Ok(())
    }

    fn value(&mut self, scopes: &mut dyn Scopes) -> Result<Node, Fault> {
        if self.nesting == NESTING_MAX {
            return Err(self.fault(format!("blocks and lists are nested more than {NESTING_MAX} times")));
        }
        self.nesting += 1;
        let place = self.place();
        let value = match self.rest.chars().next() {
            Some('{') => Value::Block(self.block(scopes)?),
            Some('[') => Value::List(self.list(scopes)?),
            Some('(') => Value::Text(self.lines()?),
            _ => {
                let (word, bytes) = word(self.rest).map_err(|message| self.fault(message))?;
                self.advance(bytes);
                match word {
                    Word::Value(value) => value,
                    Word::Variable(name) => scopes.variable(&name, &place)?,
                }
            }
        };
        if let Value::Text(text) = &value {
            self.check_encoding(text)?;
        }
        self.nesting -= 1;
        Ok(Node { key: String::new(), place, value })
    }

    fn block(&mut self, scopes: &mut dyn Scopes) -> Result<Vec<Entry>, Fault> {
        self.advance(1);
        scopes.open();
        loop {
            self.skip();
            if self.take('}') {
                return Ok(scopes.close());
            }
            if self.rest.is_empty() {
                return Err(self.fault("a '}' is missing"));
            }
            self.entry(Within::Block, scopes)?;
        }
    }

    fn list(&mut self, scopes: &mut dyn Scopes) -> Result<Vec<Node>, Fault> {
        self.advance(1);
        let mut nodes = Vec::new();
        loop {
            self.skip();
            if self.take(']') {
                return Ok(nodes);
            }
            if self.rest.is_empty() || self.rest.starts_with(',') {
                let missing =
                    if self.rest.is_empty() { "a ']' is missing" } else { "a value is missing before ','" };
                return Err(self.fault(missing));
            }
            nodes.push(self.value(scopes)?);
            self.end_of_value(Within::List)?;
        }
    }

    /// Reads multi-line text, from after `(` up to a line that contains only `)`.
    fn lines(&mut self) -> Result<String, Fault> {
        let mut from = 1;
        while let Some(found) = self.rest[from..].find("\n)") {
            let end = from + found + 1;
            let behind = &self.rest[end + 1..];
            if behind.is_empty() || behind.starts_with('\n') {
                let text = self.rest[1..end].to_owned();
                self.advance(end + 1);
                return Ok(text);
            }
            from = end;
        }
        Err(self.fault("a ')' on a line of its own is missing"))
    }
}
