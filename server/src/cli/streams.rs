//! `ringbolt-server streams`: the files of streams while no server runs, and the disk below them.

use super::words::say;
use crate::io::files::named;
use crate::io::storage::{Directory, measure, recover_all};
use clap::{ArgMatches, Command, arg, value_parser};
use ringbolt_streams::Mode;
use std::path::{Path, PathBuf};

const HELP: &str = "\
Checks or repairs the files of streams while no server uses them, or measures a disk

{usage-heading} ringbolt-server streams check|repair|measure DIR

  check     Reads everything, and writes nothing. Exits with 1 if anything is wrong
  repair    Gives up what cannot be read, so that a damaged volume takes writes again. Copy DIR first
  measure   Times both forms of a flush, also while cores are kept busy; takes some seconds
  DIR       streams_directory, or store_dir
";

pub fn command() -> Command {
    Command::new("streams")
        .about("Checks or repairs the files of streams, or measures their disk")
        .help_template(HELP)
        .arg(arg!(<ACTION>).value_parser(["check", "repair", "measure"]))
        .arg(arg!(<DIR>).value_parser(value_parser!(PathBuf)))
}

pub fn main(matches: &ArgMatches) -> Result<String, String> {
    let given = matches.get_one::<PathBuf>("DIR").expect("clap requires it");
    let below = given.join("jetstream");
    let path = if below.is_dir() { &below } else { given };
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
        return Err("there are no files of streams in it".to_owned());
    }
    for finding in volumes.iter().flat_map(|volume| &volume.findings) {
        say(&format!("{finding}\n"));
    }
    if let Some(damaged) = volumes.iter().find(|volume| volume.is_damaged()) {
        return Err(format!(
            "volume {} is damaged: `streams repair` gives up what is lost",
            damaged.volume()
        ));
    }
    if mode == Mode::Check && volumes.iter().any(|volume| !volume.findings.is_empty()) {
        return Err("it can be served, but it is not whole".to_owned());
    }
    let streams: usize = volumes.iter().map(|volume| volume.listings().len()).sum();
    Ok(format!("{} can be served; volumes: {}, streams: {streams}\n", path.display(), volumes.len()))
}
