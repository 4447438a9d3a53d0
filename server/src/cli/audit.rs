//! `ringbolt-server audit verify`: detects tampering with an audit log.

use super::file_argument::{self, input_name, is_standard};
use super::words::say;
use crate::audit::{Expected, State, Verifier};
use crate::io::files::named;
use clap::{ArgMatches, Command, arg, value_parser};
use std::io::{BufRead, BufReader};
use std::path::PathBuf;

const FINDINGS_SHOWN_MAX: u64 = 100;

pub fn command() -> Command {
    let paths = [
        arg!(--key <FILE> "Copy of audit_key_file made before the server first used it").required(true),
        arg!(--checkpoints <FILE> "Saved $SYS.AUDIT.CHECKPOINT messages that must all appear in the log"),
        arg!(<LOG>... "Log files, oldest first; - is standard input"),
    ];
    let verify = Command::new("verify")
        .about("Detect changed, removed or inserted lines and truncation in an audit log")
        .after_help("Exit status: 0 if the log is intact, 1 otherwise.")
        .args(paths.map(|path| path.value_parser(value_parser!(PathBuf))))
        .arg(arg!(--part "Accept a log whose oldest files have been deleted"))
        .arg(arg!(--running "Accept a log that the server is still writing"));
    Command::new("audit").about("Verify an audit log").subcommand_required(true).subcommand(verify)
}

pub fn main(matches: &ArgMatches) -> Result<String, String> {
    let (_, matches) = matches.subcommand().expect("clap requires it");
    let paths =
        ["key", "checkpoints", "LOG"].into_iter().filter_map(|name| matches.get_many::<PathBuf>(name));
    if paths.flatten().filter(|path| is_standard(path)).count() > 1 {
        return Err("only one of the files can be - (standard input)".to_owned());
    }
    let read = |path: &PathBuf| file_argument::read_text(path).map_err(named(input_name(path)));
    let key_file = matches.get_one::<PathBuf>("key").expect("clap requires it");
    let key = State::read(&read(key_file)?).map_err(named(input_name(key_file)))?.key;
    let kept = matches.get_one("checkpoints").map(read).transpose()?.unwrap_or_default();
    let checkpoints =
        kept.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect();
    let mut verifier = Verifier::new(
        key,
        Expected { is_part: matches.get_flag("part"), is_running: matches.get_flag("running"), checkpoints },
    );
    let (mut lines, mut findings) = (0, 0);
    for path in matches.get_many::<PathBuf>("LOG").expect("clap requires it") {
        let (file, path) = (file_argument::open(path), input_name(path));
        for (number, line) in (1u64..).zip(BufReader::new(file.map_err(named(path))?).split(b'\n')) {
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
        return Err(format!("the audit log failed verification; findings: {findings}"));
    }
    Ok(format!("{lines} lines verified, up to {until}\n"))
}
