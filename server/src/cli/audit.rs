//! `ringbolt-server audit verify`: whether an audit log is as the server wrote it.

use super::words::say;
use crate::audit::{Expected, State, Verifier};
use crate::io::files::named;
use clap::{ArgMatches, Command, arg, value_parser};
use std::fs::{File, read_to_string};
use std::io::{BufRead, BufReader};
use std::path::PathBuf;

const FINDINGS_SHOWN_MAX: u64 = 100;

const HELP: &str = "\
Finds lines of an audit log that were changed, removed or inserted, and a tail that was cut

{usage-heading} ringbolt-server audit verify --key FILE [OPTIONS] LOG...

  LOG...               The files of the log, the oldest first
  --key FILE           The copy of audit_key_file that was made before the server first used it
  --checkpoints FILE   Lines from $SYS.AUDIT.CHECKPOINT that were kept elsewhere: each must be there
  --part               Older files were thrown away: the log need not begin with its first line
  --running            The server still writes: the log need not end with its stop

Exits with 0 if it finds nothing, and with 1 otherwise.
";

pub fn command() -> Command {
    let paths = [arg!(--key <FILE>).required(true), arg!(--checkpoints <FILE>), arg!(<LOG>...)];
    let verify = Command::new("verify")
        .help_template(HELP)
        .args(paths.map(|path| path.value_parser(value_parser!(PathBuf))))
        .args([arg!(--part), arg!(--running)]);
    Command::new("audit")
        .about("Checks an audit log")
        .help_template(HELP)
        .subcommand_required(true)
        .subcommand(verify)
}

pub fn main(matches: &ArgMatches) -> Result<String, String> {
    let (_, matches) = matches.subcommand().expect("clap requires it");
    let read = |path: &PathBuf| read_to_string(path).map_err(named(path));
    let key_file = matches.get_one::<PathBuf>("key").expect("clap requires it");
    let key = State::read(&read(key_file)?).map_err(named(key_file))?.key;
    let kept = matches.get_one("checkpoints").map(read).transpose()?.unwrap_or_default();
    let checkpoints =
        kept.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect();
    let mut verifier = Verifier::new(
        key,
        Expected { is_part: matches.get_flag("part"), is_running: matches.get_flag("running"), checkpoints },
    );
    let (mut lines, mut findings) = (0, 0);
    for path in matches.get_many::<PathBuf>("LOG").expect("clap requires it") {
        for (number, line) in
            (1u64..).zip(BufReader::new(File::open(path).map_err(named(path))?).split(b'\n'))
        {
            lines += 1u64;
            let text = String::from_utf8(line.map_err(named(path))?).unwrap_or_default();
            if let Err(finding) = verifier.line(&text) {
                findings += 1;
                if findings <= FINDINGS_SHOWN_MAX {
                    say(&format!("{}:{number}: {finding}\n", path.display()));
                }
            }
        }
    }
    let until = verifier.end()?;
    if findings > 0 {
        return Err(format!("the log is not as it was written; findings: {findings}"));
    }
    Ok(format!("{lines} lines are as they were written, until {until}\n"))
}
