//! Which builds made a figure. The demo build compiles quickly and runs slowly, so its figures are marked.

use crate::dialect::greetings::{SERVERS_OF_COMMAND, SERVERS_OF_RUN};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::atomic::{AtomicU8, Ordering};

/// The build of this program.
pub const OWN: &str = if ringbolt_commands::IS_DEMO_BUILD { DEMO } else { RELEASE };
const DEMO: &str = "demo";
const RELEASE: &str = "release";
const UNKNOWN: &str = "unknown";
/// What greetings can show.
const SERVER_BUILDS: [&str; 3] = [UNKNOWN, RELEASE, DEMO];
const COMMENT_PREFIX: &str = "#[Builds: ";

/// Both are `unknown` in the files of 0.4.0 and earlier, and in those of other tools.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Builds {
    /// `demo` or `release`.
    pub generator: String,
    /// The same, or `unknown` for another server than ringbolt and for a dialect without a version.
    pub server: String,
}

impl Default for Builds {
    fn default() -> Builds {
        Builds { generator: UNKNOWN.to_owned(), server: UNKNOWN.to_owned() }
    }
}

impl Builds {
    /// This program and the servers that it has reached in this run.
    pub(crate) fn of_run() -> Builds {
        Builds::with(&SERVERS_OF_RUN)
    }

    /// This program and all servers that it has reached.
    pub(crate) fn of_command() -> Builds {
        Builds::with(&SERVERS_OF_COMMAND)
    }

    fn with(servers: &AtomicU8) -> Builds {
        let server = SERVER_BUILDS[usize::from(servers.load(Ordering::Relaxed))];
        Builds { generator: OWN.to_owned(), server: server.to_owned() }
    }

    /// The builds of figures that are shown together. One demo build among them marks all.
    pub(crate) fn of_all<'b>(parts: impl IntoIterator<Item = &'b Builds>) -> Builds {
        let mut all = Builds::default();
        for part in parts {
            for (into, from) in [(&mut all.generator, &part.generator), (&mut all.server, &part.server)] {
                if into == UNKNOWN || from == DEMO {
                    into.clone_from(from);
                }
            }
        }
        all
    }

    /// An unknown build differs only from the demo build, which no earlier version had.
    pub(crate) fn differ(&self, other: &Builds) -> bool {
        let demos = |builds: &Builds| [builds.generator == DEMO, builds.server == DEMO];
        demos(self) != demos(other)
    }

    /// The mark of figures from the demo build.
    pub(crate) fn note(&self) -> Option<String> {
        let programs = match (self.server == DEMO, self.generator == DEMO) {
            (true, true) => "the server and the generator",
            (true, false) => "the server",
            (false, true) => "the generator",
            (false, false) => return None,
        };
        Some(format!("measured with the demo build of {programs}; a release build is faster"))
    }

    /// The mark as a line for a terminal, or nothing.
    pub(crate) fn line(&self, indent: &str) -> String {
        self.note().map_or(String::new(), |note| format!("{indent}note: {note}\n"))
    }

    /// A line for both kinds of histogram files, or nothing.
    pub(crate) fn comment(&self) -> String {
        if *self == Builds::default() { String::new() } else { format!("{COMMENT_PREFIX}{self}]\n") }
    }

    /// Takes the builds from a line that [`Builds::comment`] wrote, and ignores any other line.
    pub(crate) fn read_comment(&mut self, line: &str) {
        let Some(rest) = line.strip_prefix(COMMENT_PREFIX) else { return };
        let words: Vec<&str> = rest.split([' ', ',', ']']).filter(|word| !word.is_empty()).collect();
        if let ["generator", generator, "server", server] = words[..] {
            let read = Builds { generator: generator.to_owned(), server: server.to_owned() };
            *self = Builds::of_all([&*self, &read]);
        }
    }
}

impl fmt::Display for Builds {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "generator {}, server {}", self.generator, self.server)
    }
}
