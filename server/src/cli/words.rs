//! Exit statuses, and output that is escaped and tolerates a closed pipe.

use crate::io::log::Journal;
use ringbolt_protocol::text;
use std::fmt::Display;
use std::io::{self, ErrorKind, Write, stderr, stdout};
use std::process::ExitCode;
use std::sync::mpsc;
use std::time::Duration;
use tracing::Level;

/// The host cannot run the server, or the server failed.
pub(super) const EXIT_HOST: u8 = 1;
/// The configuration or the command line is wrong.
pub(super) const EXIT_CONFIG: u8 = 2;

/// How long writing an error message may block.
const COMPLAINT_TIME_MAX: Duration = Duration::from_secs(1);

/// Writes escaped text to standard output. A closed pipe is not an error.
pub(super) fn say(text: &str) -> ExitCode {
    write_exactly(text::lines(text).as_bytes())
}

/// Like [`say`], without escaping.
pub(super) fn write_exactly(bytes: &[u8]) -> ExitCode {
    let mut output = stdout().lock();
    printed(output.write_all(bytes).and_then(|()| output.flush()), ExitCode::SUCCESS)
}

/// Returns `status`, unless printing failed.
pub(super) fn printed(result: io::Result<()>, status: ExitCode) -> ExitCode {
    match result {
        Ok(()) => status,
        Err(error) if error.kind() == ErrorKind::BrokenPipe => status,
        Err(error) => {
            complain(format_args!("standard output: {error}"));
            ExitCode::from(EXIT_HOST)
        }
    }
}

/// Writes an error to standard error.
pub(super) fn complain(message: impl Display) {
    report(Level::ERROR, message);
}

/// Like [`complain`], for what does not stop the command.
pub(super) fn warn(message: impl Display) {
    report(Level::WARN, message);
}

/// Like [`complain`], for what needs no action.
pub(super) fn remark(message: impl Display) {
    report(Level::INFO, message);
}

/// Gives up if the write blocks, so that the program can still exit.
fn report(level: Level, message: impl Display) {
    let prefix = Journal::at_standard_error().map_or("", |journal| journal.prefix(level));
    let lines = text::lines(format!("ringbolt-server: {message}\n"));
    let line: String = lines.split_inclusive('\n').flat_map(|line| [prefix, line]).collect();
    let (written, end) = mpsc::channel();
    let write = move || {
        let _ = stderr().write_all(line.as_bytes());
        let _ = written.send(());
    };
    if std::thread::Builder::new().spawn(write.clone()).is_err() {
        write();
    }
    let _ = end.recv_timeout(COMPLAINT_TIME_MAX);
}

/// Prints a command's output or its error.
pub(super) fn told(outcome: Result<String, String>) -> ExitCode {
    outcome.map(|text| say(&text)).unwrap_or_else(|why| {
        complain(why);
        ExitCode::from(EXIT_HOST)
    })
}
