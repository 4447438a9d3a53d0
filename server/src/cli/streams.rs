//! `ringbolt-server streams`: offline checks and repair of stream storage, and a disk benchmark.

use super::backup;
use super::file_argument::is_standard;
use super::words::say;
use crate::config::key_in_file;
use crate::io::files::named;
use crate::io::storage::{Directory, locate, measure, recover_all};
use clap::parser::ValueSource;
use clap::{ArgMatches, Command, arg, value_parser};
use ringbolt_streams::{Keys, Mode};
use std::path::{Path, PathBuf};

const CHECKED: &str =
    "The streams_directory or store_dir, a backup file, or - for a backup on standard input";

pub fn command() -> Command {
    let action = |name: &'static str, about: &'static str| {
        let directory = arg!(<DIR> "The server's streams_directory, or store_dir from nats.conf");
        Command::new(name).about(about).arg(directory.value_parser(value_parser!(PathBuf)))
    };
    let keys = [
        arg!(--"key-file" <FILE> "Key of an encrypted store or backup; RINGBOLT_STREAMS_KEY works too")
            .env("RINGBOLT_STREAMS_KEY_FILE"),
        arg!(--"previous-key-file" <FILE> "Old key, if a rotation was interrupted"),
    ];
    Command::new("streams")
        .about("Back up, restore, check or repair streams, or measure their disk")
        .after_help("Stop the server before you check or repair its store, and copy that before repair.")
        .subcommand_required(true)
        .subcommands([
            action("check", "Verify a store or a backup without changing it; exit with 1 on any problem")
                .mut_arg("DIR", |path| path.value_name("PATH").help(CHECKED))
                .args(&keys),
            action("repair", "Discard unreadable data so that damaged volumes accept writes again")
                .args(&keys),
            action("measure", "Time fdatasync and RWF_DSYNC writes, with idle and with busy cores"),
        ])
}

pub fn main(matches: &ArgMatches) -> Result<String, String> {
    let (action, matches) = matches.subcommand().expect("clap requires it");
    let given = matches.get_one::<PathBuf>("DIR").expect("clap requires it");
    if is_standard(given) || given.metadata().is_ok_and(|found| !found.is_dir()) {
        if action != "check" {
            return Err(named(given)("not a directory: name the server's streams_directory"));
        }
        let demands_key = matches.value_source("key-file") == Some(ValueSource::CommandLine);
        return backup::check(given, keys(matches)?.as_ref(), demands_key);
    }
    let below = given.join("jetstream");
    let path = &locate(if below.is_dir() { &below } else { given });
    match action {
        "check" => examine(path, Mode::Check, keys(matches)?),
        "repair" => examine(path, Mode::Repair, keys(matches)?),
        _ => measure(path).map_err(|error| error.to_string()),
    }
    .map_err(named(path))
}

fn keys(matches: &ArgMatches) -> Result<Option<Keys>, String> {
    let read = |flag| matches.get_one::<String>(flag).map(|path| key_in_file(path.as_ref())).transpose();
    let current = read("key-file")?.or(std::env::var("RINGBOLT_STREAMS_KEY").ok().map(String::into_bytes));
    let mut given = current.into_iter().chain(read("previous-key-file")?);
    let Some(current) = given.next() else { return Ok(None) };
    crate::io::secrets::seal().map_err(|error| format!("cannot disable core dumps: {error}"))?;
    Ok(Some(Keys { current, previous: given.next(), ..Keys::default() }))
}

fn examine(path: &Path, mode: Mode, keys: Option<Keys>) -> Result<String, String> {
    let volumes =
        recover_all(&Directory::lock(path).map_err(|error| error.to_string())?, &[], mode, keys.as_ref())?;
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
