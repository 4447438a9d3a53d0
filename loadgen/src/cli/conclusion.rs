//! A single run and its end: its table, its files and its exit status.

use crate::output::{self, Destination};
use crate::trial::Trial;
use crate::words::{say, verdict};
use std::process::ExitCode;

/// Measures a run of any kind, prints its result, and writes its files.
pub fn measure_and_conclude(trial: &Trial, destination: &Destination) -> Result<ExitCode, String> {
    let run = &trial.measure(&mut destination.reporter())?;
    if let Some(own) = run.particulars.as_ref().filter(|own| !own.text.is_empty()) {
        say(format_args!("{}\n", own.text));
    }
    say(output::table(run));
    destination.write(|directory| {
        output::write_all(directory, run).and_then(|()| crate::tasks::write(directory, run))
    })?;
    destination.announce("");
    Ok(verdict(run.verdict.pass))
}
