//! `ringbolt-server streams`: offline checks and repair of stream storage, and a disk benchmark.

use super::words::say;
use crate::io::files::named;
use crate::io::storage::{Directory, locate, measure, recover_all};
use clap::{ArgMatches, Command, arg, value_parser};
use ringbolt_streams::Mode;
use std::path::{Path, PathBuf};

pub fn command() -> Command {
    let action = |name: &'static str, about: &'static str| {
        let directory = arg!(<DIR> "The server's streams_directory, or store_dir from nats.conf");
        Command::new(name).about(about).arg(directory.value_parser(value_parser!(PathBuf)))
    };
    Command::new("streams")
        .about("Back up, restore, check or repair streams, or measure their disk")
        .after_help("Stop the server before check or repair, and copy its directory before repair.")
        .subcommand_required(true)
        .subcommands([
            action("check", "Verify all files without changing them; exit with 1 on any problem"),
            action("repair", "Discard unreadable data so that damaged volumes accept writes again"),
            action("measure", "Time fdatasync and RWF_DSYNC writes, with idle and with busy cores"),
        ])
}

pub fn main(matches: &ArgMatches) -> Result<String, String> {
    let (action, matches) = matches.subcommand().expect("clap requires it");
    let given = matches.get_one::<PathBuf>("DIR").expect("clap requires it");
    let below = given.join("jetstream");
    let path = &locate(if below.is_dir() { &below } else { given });
    match action {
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
            "volume {} is damaged: copy the directory, then run `streams repair` to discard unreadable data",
            damaged.volume()
        ));
    }
    if mode == Mode::Check && volumes.iter().any(|volume| !volume.findings.is_empty()) {
        return Err("the store is usable, but has the problems listed above".to_owned());
    }
    let streams: usize = volumes.iter().map(|volume| volume.listings().len()).sum();
    Ok(format!("{} is usable; volumes: {}, streams: {streams}\n", path.display(), volumes.len()))
}
