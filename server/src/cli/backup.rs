//! `ringbolt-server streams backup` and `streams restore`, which need a running server, and the offline check
//! of a backup.

use super::backup_connection::Connection;
use super::backup_key::{KeySource, unlock_offline};
use super::file_argument::{self, input_name, is_standard};
use super::words::{complain, say};
use crate::config::Config;
use crate::io::admin::{BACKUP_PATH, RESTORE_PATH};
use crate::io::files::{named, sync_folder_of};
use clap::{ArgAction, ArgMatches, Command, arg, value_parser};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use ringbolt_protocol::text;
use ringbolt_streams::Keys;
use ringbolt_streams::backup::{
    self, FileKey, Listed, Observer, Reader, RestoreOptions, Saved, Section, Selection, Writer,
};
use std::fs::{self, File, OpenOptions};
use std::io::{Write, stderr};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Between progress lines, if standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

pub fn commands() -> [Command; 2] {
    let command = |name: &'static str, about: &'static str, file: &'static str| {
        Command::new(name)
            .about(about)
            .after_help("Run on the server's host as root or as the server's user.")
            .arg(arg!(<FILE>).help(file).value_parser(value_parser!(PathBuf)))
            .arg(arg!(--stream <NAME> "Only this stream; may be repeated").action(ArgAction::Append))
            .arg(arg!(--account <NAME> "Only this account; may be repeated").action(ArgAction::Append))
    };
    let key_file =
        |help: &'static str| arg!(--"key-file" <FILE>).help(help).value_parser(value_parser!(PathBuf));
    [
        command(
            "backup",
            "Save the streams of a running server to a file",
            "The backup file, or - for standard output",
        )
        .arg(arg!(--force "Replace FILE if it exists"))
        .arg(key_file("Encrypt with this key [default: the server's, if its store is encrypted]"))
        .arg(arg!(--unencrypted "Do not encrypt, even if the store is encrypted").conflicts_with("key-file")),
        command(
            "restore",
            "Create the streams of a backup on a running server",
            "The backup file, or - for standard input",
        )
        .arg(key_file("Key of an encrypted backup [default: the server's current or previous key]"))
        .arg(
            arg!(--"skip-existing")
                .help("Skip streams that exist, but replace unused TASKS, DEAD_LETTERS and group streams"),
        )
        .arg(
            arg!(--"replace-existing" "Delete streams that exist, with their messages")
                .conflicts_with("skip-existing"),
        )
        .arg(
            arg!(--replicas <N> "Replicas of each stream [default: as saved; 1 on a standalone server]")
                .value_parser(value_parser!(u8).range(1..=5)),
        )
        .arg(
            arg!(--"placement-tag" <TAG> "Replace each stream's placement with this tag; may be repeated")
                .action(ArgAction::Append),
        )
        .arg(arg!(--"no-placement" "Remove each stream's placement").conflicts_with("placement-tag"))
        .arg(
            arg!(--"allow-damaged-tasks" "Restore tasks that may run again, because records were unreadable"),
        ),
    ]
}

/// `expects_key`: the settings that the command was given name a key of the store.
pub fn main(
    (action, matches): (&str, &ArgMatches),
    config: &Config,
    expects_key: bool,
) -> Result<String, String> {
    let path = matches.get_one::<PathBuf>("FILE").expect("clap requires it");
    let names = |flag| matches.get_many::<String>(flag).into_iter().flatten().cloned().collect();
    let selection = Selection { accounts: names("account"), streams: names("stream") };
    let keys = KeySource::of(action, matches, expects_key)?;
    if action == "restore" {
        let replaces_placement = matches.contains_id("placement-tag") || matches.get_flag("no-placement");
        let options = RestoreOptions {
            skips_existing: matches.get_flag("skip-existing"),
            replaces_existing: matches.get_flag("replace-existing"),
            replicas: matches.get_one("replicas").copied(),
            tags: replaces_placement.then(|| names("placement-tag")),
            allows_damaged_tasks: matches.get_flag("allow-damaged-tasks"),
        };
        let sections = restore(path, &selection, &options, &keys, config)?;
        report(&sections, print);
        return Ok(format!("restored {}; streams: {}\n", input_name(path).display(), sections.len()));
    }
    if is_standard(path) {
        if matches.get_flag("force") {
            return Err("--force has no effect on standard output: write ./- for a file named -".to_owned());
        }
        return save_to_standard_output(&selection, &keys, config).map(|()| String::new());
    }
    let sections = save(path, &selection, matches.get_flag("force"), &keys, config)?;
    Ok(format!("saved {}; streams: {}\n", path.display(), sections.len()))
}

fn print(line: &str) {
    say(&format!("{line}\n"));
}

fn print_to_standard_error(line: &str) {
    let _ = writeln!(stderr(), "{}", text::line(line));
}

fn report(sections: &[Section], print: fn(&str)) {
    for section in sections {
        let (label, lost) = (section.label(), section.lost.saturating_add(section.unreadable));
        let messages = section.messages.saturating_sub(section.unreadable);
        print(&format!("{label}: messages: {messages}, consumers: {}", section.consumers));
        if section.replicas() != section.saved_replicas {
            print(&format!(
                "{label}: replicas: {} instead of {}",
                section.replicas(),
                section.saved_replicas
            ));
        }
        if lost > 0 {
            complain(format_args!("{label}: unreadable or lost messages that are not in the backup: {lost}"));
        }
        for id in &section.doubtful_tasks {
            complain(format_args!("{label}: this task may run again or before its time: {id:?}"));
        }
    }
}

/// A backup whose streams and key are known.
struct Backup {
    server: Connection,
    streams: Vec<Listed>,
    key: Option<FileKey>,
}

impl Backup {
    fn begin(selection: &Selection, keys: &KeySource, config: &Config) -> Result<Backup, String> {
        let mut server = Connection::open(config, BACKUP_PATH)?;
        let streams = backup::list(&mut server, selection)?;
        let key = keys.new_key(&mut server)?;
        Ok(Backup { server, streams, key })
    }

    fn write(&mut self, file: &File) -> Result<Saved, String> {
        let writer = Writer::new(file, self.key.as_ref())?;
        backup::save(&mut self.server, &self.streams, writer, &mut Progress::new("saving", "messages"))
    }

    /// Reports what was saved, and fails if streams or messages may be missing.
    fn finish(mut self, saved: &Saved, name: &Path, print: fn(&str)) -> Result<(), String> {
        let Saved { sections, closed } = saved;
        let is_healthy = backup::is_healthy(&mut self.server)?;
        report(sections, print);
        if self.key.is_some() {
            print("the backup is encrypted: keep its key for as long as the backup");
        }
        if !is_healthy {
            return Err(named(name)(
                "written, but a volume is damaged, so messages may be missing: see the log",
            ));
        }
        if sections.iter().any(lacks_messages) {
            return Err(format!("{} was written, but lacks the messages reported above", name.display()));
        }
        if !closed.is_empty() {
            let (name, closed) = (name.display(), closed.join(", "));
            return Err(format!("{name} was written, but lacks {closed}: finish their migration or restore"));
        }
        Ok(())
    }
}

/// A closed pipe is an error here, because it leaves an incomplete backup.
fn save_to_standard_output(selection: &Selection, keys: &KeySource, config: &Config) -> Result<(), String> {
    let name = Path::new("standard output");
    let output = file_argument::standard_output().map_err(named(name))?;
    let mut backup = Backup::begin(selection, keys, config)?;
    let saved = backup.write(&output)?;
    if output.metadata().map_err(named(name))?.is_file() {
        output.sync_all().map_err(named(name))?;
    }
    backup.finish(&saved, name, print_to_standard_error)?;
    print_to_standard_error(&format!("saved to standard output; streams: {}", saved.sections.len()));
    Ok(())
}

fn save(
    path: &Path,
    selection: &Selection,
    replaces: bool,
    keys: &KeySource,
    config: &Config,
) -> Result<Vec<Section>, String> {
    match fs::symlink_metadata(path) {
        Ok(existing) if !existing.is_file() => {
            return Err(named(path)("not a regular file: use - to write to standard output"));
        }
        Ok(_) if !replaces => return Err(named(path)("the file exists: use --force to replace it")),
        _ => {}
    }
    let mut backup = Backup::begin(selection, keys, config)?;
    let partial = path.with_added_extension("partial");
    let _left_by_a_crash = fs::remove_file(&partial);
    let file =
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial).map_err(named(path))?;
    let saved = backup.write(&file);
    let commit = || {
        file.sync_all()?;
        fs::rename(&partial, path)?;
        sync_folder_of(path)
    };
    let saved = saved
        .and_then(|saved| commit().map(|()| saved).map_err(named(path)))
        .inspect_err(|_| drop(fs::remove_file(&partial)))?;
    backup.finish(&saved, path, print)?;
    Ok(saved.sections)
}

fn restore(
    path: &Path,
    selection: &Selection,
    options: &RestoreOptions,
    keys: &KeySource,
    config: &Config,
) -> Result<Vec<Section>, String> {
    let file = file_argument::open_seekable(path).map_err(named(input_name(path)))?;
    let (mut reader, all) =
        verify(&file, |reader| keys.unlock(reader, config)).map_err(named(input_name(path)))?;
    let mut server = Connection::open(config, RESTORE_PATH)?;
    let mut progress = Progress::new("restoring", "messages");
    backup::restore(&mut server, (&mut reader, &all), selection, options, &mut progress)
}

/// Checks a backup as a restore does first. `demands_key` refuses one that is not encrypted.
pub fn check(path: &Path, keys: Option<&Keys>, demands_key: bool) -> Result<String, String> {
    let name = input_name(path);
    let file = file_argument::open_seekable(path).map_err(named(name))?;
    let (_, sections) =
        verify(&file, |reader| unlock_offline(reader, keys, demands_key)).map_err(named(name))?;
    report(&sections, print);
    if sections.iter().any(lacks_messages) {
        return Err(format!("{} can be restored, but lacks the messages reported above", name.display()));
    }
    Ok(format!("{} is a complete backup; streams: {}\n", name.display(), sections.len()))
}

fn lacks_messages(section: &Section) -> bool {
    section.unreadable > 0 || section.lost > 0
}

/// Reads the whole file.
fn verify(
    file: &File,
    unlock: impl FnOnce(&mut Reader<'_>) -> Result<(), String>,
) -> Result<(Reader<'_>, Vec<Section>), String> {
    let length = file.metadata().map_err(|error| error.to_string())?.len();
    let read_at =
        |into: &mut [u8], offset| file.read_exact_at(into, offset).map_err(|error| error.to_string());
    let mut reader = Reader::new(length, Box::new(read_at))?;
    unlock(&mut reader)?;
    let mut progress = Progress::new("checking", "bytes");
    let sections = backup::verify(&mut reader, move |bytes| progress.progress("the file", bytes, length))?;
    Ok((reader, sections))
}

/// A bar on a terminal, and otherwise lines.
struct Progress {
    bar: ProgressBar,
    verb: &'static str,
    unit: &'static str,
    printed: Option<Instant>,
}

impl Progress {
    fn new(verb: &'static str, unit: &'static str) -> Progress {
        let template =
            format!("{verb} {{msg}} {{wide_bar}} {{human_pos}}/{{human_len}} {unit}, {{eta}} left");
        let style = ProgressStyle::with_template(&template).expect("the template is valid");
        let bar = ProgressBar::new(0).with_style(style).with_finish(ProgressFinish::AndClear);
        Progress { bar, verb, unit, printed: None }
    }
}

impl Observer for Progress {
    fn progress(&mut self, label: &str, done: u64, total: u64) {
        if self.bar.message() != label {
            self.bar.set_message(label.to_owned());
            self.bar.reset();
            self.printed = None;
        }
        self.bar.set_length(total);
        self.bar.set_position(done);
        if self.bar.is_hidden() && self.printed.is_none_or(|printed| printed.elapsed() >= LINE_INTERVAL) {
            self.printed = Some(Instant::now());
            let _ = writeln!(stderr(), "{} {label}: {done} of {total} {}", self.verb, self.unit);
        }
    }

    fn skipped(&mut self, label: &str, why: &str) {
        self.bar.suspend(|| complain(format_args!("skipped {label}: {why}")));
    }
}
