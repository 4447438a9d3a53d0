//! The resolver directory: one `KEY.jwt` per account, as in nats-server.

use crate::auth::jwt::token::{SECOND, is_key};
use crate::auth::trust::Directory;
use crate::auth::{AccountJwt, Store};
use crate::config::text;
use crate::io::os::clock::agreed_unix_nanos;
use crate::io::os::files::{self, named};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

pub(super) struct ResolverDirectory(Directory);

impl ResolverDirectory {
    pub fn open(settings: &Directory) -> Result<ResolverDirectory, String> {
        std::fs::create_dir_all(&settings.path).map_err(named(&settings.path))?;
        Ok(ResolverDirectory(settings.clone()))
    }

    fn path(&self, key: &str) -> PathBuf {
        assert!(is_key(key, "A"), "only account keys may become paths");
        self.0.path.join(format!("{key}.jwt"))
    }

    fn age(&self, key: &str) -> Duration {
        let written = self.path(key).metadata().and_then(|file| file.modified());
        written.ok().and_then(|written| written.elapsed().ok()).unwrap_or_default()
    }

    /// At the limit, a cache evicts its oldest JWT and a full resolver evicts an expired one.
    fn evict_if_full(&self) -> Result<(), String> {
        let keys = self.keys()?;
        if keys.len() < self.0.limit {
            return Ok(());
        }
        let has_expired = |key: &&String| {
            let account_jwt = self.load(key).ok().flatten().and_then(|jwt| AccountJwt::read(jwt.trim()).ok());
            account_jwt.is_some_and(|account_jwt| account_jwt.token.has_expired(agreed_unix_nanos()))
        };
        let pruned = if self.0.is_cache {
            keys.iter().max_by_key(|key| self.age(key))
        } else {
            keys.iter().find(has_expired)
        };
        let path = self.path(pruned.ok_or("jwt store is full")?);
        std::fs::remove_file(&path).map_err(named(&path))
    }
}

impl Store for ResolverDirectory {
    fn load(&self, key: &str) -> Result<Option<String>, String> {
        match text::read(&self.path(key)) {
            Ok(_) if self.0.ttl_nanos > 0 && self.age(key) > Duration::from_nanos(self.0.ttl_nanos) => {
                Ok(None)
            }
            Ok(jwt) => Ok(Some(jwt)),
            Err(error) if error.kind() == ErrorKind::NotFound && self.0.path.is_dir() => Ok(None),
            Err(error) => Err(named(&self.path(key))(error)),
        }
    }

    fn save(&mut self, key: &str, jwt: &str) -> Result<(), String> {
        let path = self.path(key);
        if self.0.limit > 0 && !path.exists() {
            self.evict_if_full()?;
        }
        files::replace(&path, jwt).map_err(named(&path))
    }

    fn remove(&mut self, key: &str) -> Result<(), String> {
        let path = self.path(key);
        let removed = if self.0.hard_delete {
            std::fs::remove_file(&path)
        } else {
            std::fs::rename(&path, path.with_added_extension("deleted"))
        };
        match removed {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| files::sync_folder_of(&path)).map_err(named(&path)),
        }
    }

    fn keys(&self) -> Result<Vec<String>, String> {
        let files = std::fs::read_dir(&self.0.path).map_err(named(&self.0.path))?.flatten();
        let keys = files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".jwt")?.to_owned()));
        Ok(keys.filter(|key| is_key(key, "A")).collect())
    }

    fn renamed(&self) -> Vec<(String, u64)> {
        let files = std::fs::read_dir(&self.0.path).into_iter().flatten().flatten();
        let deletions = files.filter_map(|file| {
            let key = file.file_name().to_str()?.strip_suffix(".jwt.deleted")?.to_owned();
            // A rename sets the change time.
            let seconds = u64::try_from(file.metadata().ok()?.ctime()).ok()?;
            Some((key, seconds.saturating_mul(SECOND)))
        });
        deletions.filter(|(key, _)| is_key(key, "A") && !self.path(key).exists()).collect()
    }

    /// A note that cannot be read counts as empty.
    fn note(&self, name: &str) -> Option<String> {
        match text::read(&self.0.path.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            read => Some(read.unwrap_or_default()),
        }
    }

    fn set_note(&mut self, name: &str, text: Option<&str>) -> Result<(), String> {
        let path = self.0.path.join(name);
        let changed = match text {
            Some(text) => files::replace(&path, text),
            None if path.exists() => std::fs::remove_file(&path).and_then(|()| files::sync_folder_of(&path)),
            None => Ok(()),
        };
        changed.map_err(named(&path))
    }
}
