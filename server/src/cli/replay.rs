//! `ringbolt-server replay`: runs the capture of a shard again, and compares what it answers.

use super::file_argument::{self, input_name};
use super::words::{complain, say};
use crate::capture::{Capture, Outcome, Payloads, describe, replay};
use clap::{Arg, ArgAction, ArgMatches, Command};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The output differs from the capture.
const EXIT_DIFFERENT: u8 = 1;
/// The file is damaged or is not a capture.
const EXIT_DAMAGED: u8 = 2;

const HELP: &str = "\
Exit status: 0 if the output matches the capture, 1 if it differs, 2 if the file is damaged. The first \
difference or damage is reported with its position in the file.";

pub fn command() -> Command {
    let flag = |name: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue);
    Command::new("replay")
        .about("Replay a shard's capture offline and compare the output")
        .after_help(HELP)
        .arg(
            Arg::new("file")
                .value_name("FILE")
                .required(true)
                .help("A shard-N.ringbolt-capture file, or - for standard input"),
        )
        .arg(flag("verbose").help("Print each record before replaying it"))
        .arg(flag("partial").help("Replay the intact part of a truncated or damaged file"))
}

pub fn main(matches: &ArgMatches) -> ExitCode {
    let path = Path::new(matches.get_one::<String>("file").expect("clap requires it"));
    let read = file_argument::read(path).map_err(|error| error.to_string());
    let path = input_name(path);
    let run = read.as_deref().map_err(Clone::clone).and_then(|file| {
        let capture = Capture::read(file).map_err(|damage| damage.to_string())?;
        Ok(run(path, &capture, matches))
    });
    run.unwrap_or_else(|error| {
        complain(format_args!("{}: {error}", path.display()));
        ExitCode::from(EXIT_DAMAGED)
    })
}

fn run(path: &Path, capture: &Capture<'_>, matches: &ArgMatches) -> ExitCode {
    let told = say(&about(path, capture));
    if told != ExitCode::SUCCESS {
        return told;
    }
    let own = env!("CARGO_PKG_VERSION");
    if capture.header.version != own {
        complain(format_args!(
            "the capture is from version {} and this is {own}, so the replay may differ",
            capture.header.version
        ));
    }
    if let Some(damage) = &capture.damage {
        complain(format_args!("{}: {damage}", path.display()));
        if !matches.get_flag("partial") {
            complain("use --partial to replay the records before the damage");
            return ExitCode::from(EXIT_DAMAGED);
        }
    }
    let verbose = matches.get_flag("verbose");
    let began = Instant::now();
    let outcome = replay(capture, |place, at, entry| {
        if verbose {
            let at = Duration::from_nanos(at.0).as_secs_f64();
            // The exit status reports the comparison, even if the output is closed.
            let _ = say(&format!("{} byte {} {at:.9} {}\n", place.record, place.offset, describe(entry)));
        }
    });
    match outcome {
        Outcome::Same { events } => {
            let seconds = began.elapsed().as_secs_f64();
            say(&format!("replayed {events} events with identical output in {seconds:.1} s\n"))
        }
        Outcome::Panicked { events } => say(&format!("replayed {events} events and reproduced the panic\n")),
        Outcome::Differs(difference) => {
            let at = Duration::from_nanos(difference.at.0).as_secs_f64();
            complain(format_args!(
                "record {} (byte {} of the file, {at:.9} s): {}",
                difference.place.record, difference.place.offset, difference.what
            ));
            ExitCode::from(EXIT_DIFFERENT)
        }
    }
}

fn about(path: &Path, capture: &Capture<'_>) -> String {
    let header = &capture.header;
    let payloads = match header.payloads {
        Payloads::Lengths => "lengths only",
        Payloads::Kept => "kept",
    };
    let end = capture.end.map_or("not recorded".to_owned(), |end| end.to_string());
    format!(
        "capture   {}\nserver    {} {}\nshard     {} of {}\npayloads  {payloads}\nrecords   {}\n\
         duration  {:.1} s\nend       {end}\n",
        path.display(),
        header.identity.server_name,
        header.version,
        header.shard,
        header.limits.shards,
        capture.records,
        Duration::from_nanos(capture.nanos).as_secs_f64(),
    )
}
