//! The language of `nats.conf`: keys and values, blocks, lists, comments, variables and includes. The syntax
//! and its meaning follow nats-server 2.15.

mod digest;
mod reader;
mod value;
mod word;

pub use digest::digest;
use reader::{Reader, Scopes};
use ringbolt_protocol::text_file::Invalid;
use std::path::Path;
use value::last_of_each;
pub use value::{Entry, Fault, Node, Place, Value};

/// The deepest nesting of includes, and of variables that refer to variables.
const DEPTH_MAX: usize = 16;

/// Access to included files and environment variables.
pub trait Surroundings {
    fn file(&self, path: &Path) -> std::io::Result<String>;
    fn variable(&self, name: &str) -> Option<String>;
}

/// Files and the environment of this process.
pub struct ThisProcess;

impl Surroundings for ThisProcess {
    fn file(&self, path: &Path) -> std::io::Result<String> {
        crate::config::text::decode(std::fs::read(path)?, Invalid::Replace)
    }

    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }
}

/// Reads a file and everything it includes.
pub fn read(path: &Path, surroundings: &dyn Surroundings) -> Result<Vec<Entry>, Fault> {
    read_file(path, surroundings, 0)
}

/// An included file is read on its own. It cannot see the including file's variables, but exports its own.
fn read_file(path: &Path, surroundings: &dyn Surroundings, depth: usize) -> Result<Vec<Entry>, Fault> {
    let text = surroundings.file(path).map_err(|error| Fault {
        place: Place { file: path.to_owned(), line: 0 },
        message: format!("cannot be read: {error}"),
    })?;
    let mut scopes = Blocks { surroundings, depth, open: vec![Vec::new()] };
    Reader::new(&text, path, 1).file(&mut scopes)?;
    Ok(last_of_each(scopes.open.swap_remove(0)))
}

/// The open blocks with their entries so far. The innermost block is last.
struct Blocks<'s> {
    surroundings: &'s dyn Surroundings,
    depth: usize,
    open: Vec<Vec<Entry>>,
}

impl Scopes for Blocks<'_> {
    fn open(&mut self) {
        self.open.push(Vec::new());
    }

    fn add(&mut self, entry: Entry) {
        self.open.last_mut().expect("the file itself is open").push(entry);
    }

    fn close(&mut self) -> Vec<Entry> {
        last_of_each(self.open.pop().expect("it was opened"))
    }

    fn include(&mut self, name: &str, place: &Place) -> Result<(), Fault> {
        if self.depth == DEPTH_MAX {
            let message = format!("more than {DEPTH_MAX} nested includes: check for a cycle");
            return Err(Fault { place: place.clone(), message });
        }
        let path = place.file.parent().unwrap_or(Path::new("")).join(name);
        let entries = read_file(&path, self.surroundings, self.depth + 1)?;
        self.open.last_mut().expect("the file itself is open").extend(entries);
        Ok(())
    }

    /// The value of a variable: the last entry of that name in this block or an enclosing one, or else the
    /// environment variable, parsed as if it were written here.
    fn variable(&mut self, name: &str, place: &Place) -> Result<Value, Fault> {
        let own = |scope: &mut Vec<Entry>| scope.iter().rposition(|entry| entry.key == name);
        for scope in self.open.iter_mut().rev() {
            if let Some(found) = own(scope) {
                scope[found].is_named = true;
                return Ok(scope[found].node.value.clone());
            }
        }
        let fault = |message| Err(Fault { place: place.clone(), message });
        let Some(text) = self.surroundings.variable(name) else {
            return fault(format!(
                "the variable ${name} is set neither before this line nor in the environment"
            ));
        };
        if self.depth == DEPTH_MAX {
            return fault(format!("${name}: more than {DEPTH_MAX} nested variables: check for a cycle"));
        }
        let mut scopes =
            Blocks { surroundings: self.surroundings, depth: self.depth + 1, open: vec![Vec::new()] };
        let text = format!("value={text}");
        Reader::new(&text, &place.file, place.line)
            .file(&mut scopes)
            .map_err(|fault| Fault { message: format!("in ${name}: {}", fault.message), ..fault })?;
        let value = scopes.open.swap_remove(0).into_iter().rev().find(|entry| entry.key == "value");
        Ok(value.expect("it is there, if only as empty text").node.value)
    }
}

#[cfg(test)]
mod tests;
