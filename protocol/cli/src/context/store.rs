//! The context files in the user's configuration directory. Those of the `nats` command are only read.

use super::settings::Settings;
use crate::failure::{Failure, Result, Status};
use ringbolt_protocol::text_file::{self, Invalid};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const OWN: &str = "ringbolt";
/// The programs whose contexts are read, in order of precedence.
const OWNERS: [&str; 2] = [OWN, "nats"];
const SELECTION: &str = "context.txt";

pub struct Context {
    pub name: String,
    pub owner: &'static str,
    pub file: PathBuf,
    pub settings: Settings,
}

pub fn load(name: &str) -> Result<Context> {
    load_for_login(name, false)
}

/// `is_password_given` says that a flag or a variable adds a password to the context.
pub fn load_for_login(name: &str, is_password_given: bool) -> Result<Context> {
    let (owner, file) = find(name)?;
    let mut settings = Settings::parse(&read(&file)?).map_err(|failure| failure.about(file.display()))?;
    if owner != OWN {
        settings.mark_nats_ports();
        settings.adapt_nats_login(is_password_given);
    }
    Ok(Context { name: name.to_owned(), owner, file, settings })
}

pub fn names() -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for owner in OWNERS {
        let directory = directory(owner)?.join("context");
        let entries = match directory.read_dir() {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries.map_err(failed(&directory))?.flatten(),
        };
        names.extend(
            entries.filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(".json")?.to_owned())),
        );
    }
    Ok(names)
}

/// A user without a home directory, or without access to it, has no selection.
pub fn selected() -> Result<Option<String>> {
    match directory(OWN).map(|directory| directory.join(SELECTION)) {
        Ok(file) if file.exists() => Ok(Some(read(&file)?.trim().to_owned()).filter(|name| !name.is_empty())),
        _ => Ok(None),
    }
}

/// The empty name selects no context.
pub fn select(name: &str) -> Result {
    write(&directory(OWN)?.join(SELECTION), name)
}

pub fn is_saved(name: &str) -> Result<bool> {
    Ok(file(OWN, name)?.exists())
}

pub fn save(name: &str, settings: Settings) -> Result {
    write(&file(OWN, name)?, &format!("{:#}", Value::from(settings.0)))
}

pub fn remove(name: &str) -> Result {
    let (OWN, file) = find(name)? else {
        return Err(Status::Usage.because(format!("{name} is a context of `nats`: use `nats context rm`")));
    };
    fs::remove_file(&file).map_err(failed(&file))?;
    if selected()?.as_deref() == Some(name) { select("") } else { Ok(()) }
}

fn find(name: &str) -> Result<(&'static str, PathBuf)> {
    for owner in OWNERS {
        let file = file(owner, name)?;
        if file.try_exists().map_err(failed(&file))? {
            return Ok((owner, file));
        }
    }
    Err(Status::Usage.because(format!("there is no context {name}: see `ringbolt context list`")))
}

fn directory(owner: &str) -> Result<PathBuf> {
    let given = std::env::var_os("XDG_CONFIG_HOME").filter(|path| !path.is_empty()).map(PathBuf::from);
    let root = given.or_else(|| Some(std::env::home_dir()?.join(".config")));
    Ok(root.ok_or_else(|| Status::Usage.because("contexts need HOME or XDG_CONFIG_HOME"))?.join(owner))
}

fn file(owner: &str, name: &str) -> Result<PathBuf> {
    if name.is_empty() || name != name.trim() || name.contains('/') || name.contains(char::is_control) {
        return Err(Status::Usage.because(format!("invalid context name {name:?}: use a word without '/'")));
    }
    Ok(directory(owner)?.join(format!("context/{name}.json")))
}

fn read(file: &Path) -> Result<String> {
    text_file::decode(&fs::read(file).map_err(failed(file))?, Invalid::Refuse)
        .map_err(|error| Status::Usage.because(error).about(file.display()))
}

/// Replaces the file atomically with one that only the user can read.
fn write(file: &Path, text: &str) -> Result {
    let directory = file.parent().expect("it is in the configuration directory");
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed(directory))?;
    let mut new = tempfile::NamedTempFile::new_in(directory).map_err(failed(directory))?;
    writeln!(new, "{text}").and_then(|()| new.as_file().sync_all()).map_err(failed(file))?;
    new.persist(file).map(drop).map_err(|refusal| failed(file)(refusal.error))
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Status::Failed.because(error).about(path.display())
}
