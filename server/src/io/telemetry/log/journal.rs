//! Levels for journald.
//!
//! journald gives all lines of a service one level, unless they start with `<LEVEL>`. That prefix needs no
//! second way to log, and journald removes it. Other readers would see it, so it is written only if standard
//! error is the stream that systemd has named: a shell or a wrapper inherits the variable, too.

use tracing::Level;

/// Standard error, if journald reads it.
#[derive(Clone, Copy, Debug)]
pub struct Journal(());

impl Journal {
    pub fn at_standard_error() -> Option<Journal> {
        let named = std::env::var("JOURNAL_STREAM").ok()?;
        let own = rustix::fs::fstat(std::io::stderr()).ok()?;
        (named == format!("{}:{}", own.st_dev, own.st_ino)).then_some(Journal(()))
    }

    /// What each line of this level starts with, as in sd-daemon(3).
    pub fn prefix(self, level: Level) -> &'static str {
        match level {
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "<6>",
            Level::DEBUG | Level::TRACE => "<7>",
        }
    }
}
