//! Chooses the key with which `streams backup` encrypts and `streams restore` decrypts.
//!
//! By default the server supplies it, so that a backup is as secret as its store without a flag, and a
//! restore needs no more than the key that the server has anyway. A key file stands in where the server has
//! another key or none: after a rotation, on another node, or to decrypt a store.

use super::backup_connection::Connection;
use crate::config::{Config, key_in_file};
use crate::io::admin::RESTORE_PATH;
use clap::ArgMatches;
use ringbolt_streams::Keys;
use ringbolt_streams::backup::{FileKey, Reader, Salt};
use std::path::PathBuf;

const ADVICE: &str = "give the key that it was written with as --key-file";

/// Where the key of a backup comes from.
pub struct KeySource {
    /// The key of `--key-file`.
    given: Option<Keys>,
    is_unencrypted: bool,
    /// The user takes the store for encrypted.
    is_expected: bool,
}

impl KeySource {
    pub fn of(action: &str, matches: &ArgMatches, is_expected: bool) -> Result<KeySource, String> {
        let current = matches.get_one::<PathBuf>("key-file").map(|path| key_in_file(path)).transpose()?;
        let given = current.map(|current| Keys { current, ..Keys::default() });
        let is_unencrypted = action == "backup" && matches.get_flag("unencrypted");
        Ok(KeySource { given, is_unencrypted, is_expected })
    }

    /// The key for a new file, or `None` if it is not to be encrypted.
    pub fn new_key(&self, server: &mut Connection) -> Result<Option<FileKey>, String> {
        let mut salt = Salt::default();
        aws_lc_rs::rand::fill(&mut salt).map_err(|_| "the system random number generator failed")?;
        let keys = match &self.given {
            _ if self.is_unencrypted => Vec::new(),
            Some(keys) => FileKey::derive(keys, salt),
            None => FileKey::fetch(server, salt)
                .map_err(|why| format!("{why}: use --key-file or --unencrypted"))?,
        };
        if !keys.is_empty() {
            seal()?;
        } else if self.is_expected && !self.is_unencrypted {
            return Err(
                "the settings name a key, but the server has no key: use --key-file or --unencrypted"
                    .to_owned(),
            );
        }
        Ok(keys.into_iter().next())
    }

    /// Prepares a file for reading. Fails if it is encrypted and no key fits.
    pub fn unlock(&self, reader: &mut Reader<'_>, config: &Config) -> Result<(), String> {
        let Some(salt) = reader.salt().filter(|_| self.given.is_none()) else {
            return unlock_offline(reader, self.given.as_ref(), self.given.is_some());
        };
        seal()?;
        // The check of a large file takes longer than the server keeps an idle connection.
        let keys = FileKey::fetch(&mut Connection::open(config, RESTORE_PATH)?, salt)
            .map_err(|why| format!("{why}: {ADVICE}"))?;
        match reader.unlock(&keys) {
            true => Ok(()),
            false if keys.is_empty() => {
                Err(format!("the backup is encrypted, and the server has no key: {ADVICE}"))
            }
            false => Err(format!("the backup is encrypted with another key than the server's: {ADVICE}")),
        }
    }
}

/// Prepares a file for reading without a server. `demands_key` refuses one that is not encrypted, because
/// whoever can replace the file could otherwise pass their own for one that the key vouches for.
pub fn unlock_offline(reader: &mut Reader<'_>, keys: Option<&Keys>, demands_key: bool) -> Result<(), String> {
    let Some(salt) = reader.salt() else {
        return if demands_key {
            Err("the backup is not encrypted: omit --key-file".to_owned())
        } else {
            Ok(())
        };
    };
    let keys = keys.ok_or_else(|| format!("the backup is encrypted: {ADVICE}"))?;
    seal()?;
    let fits = reader.unlock(&FileKey::derive(keys, salt));
    fits.then_some(())
        .ok_or_else(|| "the backup is encrypted with another key than that of --key-file".to_owned())
}

fn seal() -> Result<(), String> {
    crate::io::secrets::seal().map_err(|error| format!("cannot disable core dumps: {error}"))
}
