//! `ringbolt-server streams`: offline checks and repair of stream storage, and a disk benchmark.

use super::words::say;
use crate::io::files::named;
use crate::io::storage::{Directory, locate, measure, recover_all};
use clap::{ArgMatches, Command, arg, value_parser};
use ringbolt_streams::Mode;
use std::path::{Path, PathBuf};

const HELP: &str = "\
Actions:
  check    Verify all files without changing them; exit with 1 on any problem
  repair   Discard unreadable data so that damaged volumes accept writes again
  measure  Time fdatasync and RWF_DSYNC writes, with idle and with busy cores

Stop the server before check or repair, and back up DIR before repair.";

pub fn command() -> Command {
    Command::new("streams")
        .about("Check or repair stream storage, or measure its disk")
        .after_help(HELP)
        .arg(arg!(<ACTION> "Action to perform").value_parser(["check", "repair", "measure"]))
        .arg(
            arg!(<DIR> "The server's streams_directory, or store_dir from nats.conf")
                .value_parser(value_parser!(PathBuf)),
        )
}

pub fn main(matches: &ArgMatches) -> Result<String, String> {
    let given = matches.get_one::<PathBuf>("DIR").expect("clap requires it");
    let below = given.join("jetstream");
    let path = &locate(if below.is_dir() { &below } else { given });
    match matches.get_one::<String>("ACTION").expect("clap requires it").as_str() {
        "check" => examine(path, Mode::Check),
        "repair" => examine(path, Mode::Repair),
        _ => measure(path).map_err(|error| error.to_string()),
    }
    .map_err(named(path))
}

fn examine(path: &Path, mode: Mode) -> Result<String, String> {
    let volumes = recover_all(&Directory::lock(path).map_err(|error| error.to_string())?, 0, mode)?;
    if volumes.is_empty() {
        return Err("the directory contains no stream files".to_owned());
    }
    for finding in volumes.iter().flat_map(|volume| &volume.findings) {
        say(&format!("{finding}\n"));
    }
    if let Some(damaged) = volumes.iter().find(|volume| volume.is_damaged()) {
        return Err(format!(
            "volume {} is damaged: make a backup, then run `streams repair` to discard unreadable data",
            damaged.volume()
        ));
    }
    if mode == Mode::Check && volumes.iter().any(|volume| !volume.findings.is_empty()) {
        return Err("the store is usable, but has the problems listed above".to_owned());
    }
    let streams: usize = volumes.iter().map(|volume| volume.listings().len()).sum();
    Ok(format!("{} is usable; volumes: {}, streams: {streams}\n", path.display(), volumes.len()))
}
