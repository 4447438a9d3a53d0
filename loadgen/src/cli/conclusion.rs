//! The end of a single run: its table, its files and its exit status.

use crate::output;
use crate::result::RunResult;
use crate::words::say;
use std::path::Path;
use std::process::ExitCode;

/// Prints a result of any kind, and writes its files.
pub fn conclude(run: &RunResult, out: Option<&Path>) -> Result<ExitCode, String> {
    run.particulars
        .iter()
        .filter(|own| !own.text.is_empty())
        .for_each(|own| say(format_args!("{}\n", own.text)));
    say(output::table(run));
    if let Some(directory) = out {
        output::write_all(directory, run)
            .and_then(|()| crate::tasks::write(directory, run))
            .map_err(|error| format!("cannot write to {}: {error}", directory.display()))?;
        say(format_args!("written to {}\n", directory.display()));
    }
    Ok(if run.verdict.pass { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
