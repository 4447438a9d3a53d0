//! The content of a context file. The format is that of the `nats` command, with a few more keys.

use crate::failure::{Result, Status};
use ringbolt_cli::secret_files::{inline, is_inline, token};
use serde_json::{Map, Value};
use std::path::{Path, PathBuf};

pub const LOGIN: [&str; 7] = ["user", "password", "token", "creds", "nkey", "user_jwt", "user_seed"];
pub const ADMIN: [&str; 5] = ["admin", "admin_token_file", "admin_ca", "admin_cert", "admin_key"];
pub const FILES: [&str; 9] =
    ["creds", "nkey", "ca", "cert", "key", "admin_token_file", "admin_ca", "admin_cert", "admin_key"];
/// The files that may also be given inline.
pub const CREDENTIALS: [&str; 2] = ["creds", "nkey"];
const SECRETS: [&str; 4] = ["password", "token", "user_jwt", "user_seed"];
const TEXTS: [&str; 7] =
    ["description", "url", "inbox_prefix", "jetstream_domain", "jetstream_api_prefix", "timeout", "admin"];
const SWITCHES: [&str; 2] = ["tls", "tls_first"];
/// Keys of the `nats` command that affect nothing that this command does.
const UNUSED: [&str; 3] = ["name", "color_scheme", "jetstream_event_prefix"];
/// The `nats` command can fetch a secret from these places.
const SECRET_STORES: [&str; 2] = ["nsc://", "op://"];
const HIDDEN: &str = "(hidden)";

/// The keys that have a value.
#[derive(Clone, Default)]
pub struct Settings(pub Map<String, Value>);

impl Settings {
    /// Errors never quote a value, which may be a secret.
    pub fn parse(text: &str) -> Result<Settings> {
        let Value::Object(mut members) =
            serde_json::from_str(text).map_err(|error| Status::Usage.because(error))?
        else {
            return Err(Status::Usage.because("expected a JSON object"));
        };
        let is_unset = |value: &Value| {
            value.is_null() || value == "" || value == false || value.as_array().is_some_and(Vec::is_empty)
        };
        members.retain(|key, value| !is_unset(value) && !UNUSED.contains(&key.as_str()));
        for (key, value) in &members {
            let is_text = LOGIN.iter().chain(&FILES).chain(&TEXTS).any(|known| known == key);
            let is_switch = SWITCHES.contains(&key.as_str());
            let problem = match value {
                Value::String(_) if is_text => continue,
                Value::Bool(_) if is_switch => continue,
                _ if is_text => "must be a string in quotes",
                _ if is_switch => "must be true or false",
                _ => "is not supported",
            };
            return Err(Status::Usage.because(format!("the key {key:?} {problem}")));
        }
        Ok(Settings(members))
    }

    /// For the `nats` command, every address is a NATS port, even without `nats://`.
    pub fn mark_nats_ports(&mut self) {
        let urls = self.text("url").unwrap_or_else(|| "127.0.0.1".into());
        let mut marked = Vec::new();
        for url in urls.split(',').map(str::trim).filter(|url| !url.is_empty()) {
            let (scheme, rest) = url.split_once("://").unwrap_or(("nats", url));
            let mut scheme = scheme.to_ascii_lowercase();
            if scheme == "tls" {
                self.set("tls", true);
                scheme = "nats".into();
            }
            marked.push(format!("{scheme}://{rest}"));
        }
        self.set("url", marked.join(","));
    }

    /// The `nats` command ignores a password without a user, and sends a user without a password as a token.
    pub fn adapt_nats_login(&mut self, is_password_given: bool) {
        if !self.has("user") {
            self.0.remove("password");
        }
        if !is_password_given
            && !self.has("password")
            && !self.has("token")
            && let Some(token) = self.0.remove("user")
        {
            self.set("token", token);
        }
    }

    pub fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.0.insert(key.to_owned(), value.into());
    }

    pub fn has(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    pub fn text(&self, key: &str) -> Option<String> {
        self.0.get(key)?.as_str().map(str::to_owned)
    }

    /// A literal value, or the content of `file://PATH` or of an [`inline`] reference.
    pub fn secret(&self, key: &str) -> Result<Option<String>> {
        let Some(text) = self.supported(key)? else { return Ok(None) };
        Ok(Some(match text.strip_prefix("file://") {
            Some(path) => token(Path::new(path))?,
            None => inline(&text).map_err(|failure| failure.about(key))?.unwrap_or(text),
        }))
    }

    /// The path of a token that is saved as `file://PATH`, if that is the only login.
    pub fn token_file(&self) -> Option<PathBuf> {
        let is_alone = LOGIN.iter().all(|&key| key == "token" || !self.has(key));
        self.text("token")?.strip_prefix("file://").filter(|_| is_alone).map(PathBuf::from)
    }

    /// Expands `~` and the variables that are set.
    pub fn path(&self, key: &str) -> Result<Option<PathBuf>> {
        let Some(text) = self.supported(key)? else { return Ok(None) };
        if is_inline(&text) && !CREDENTIALS.contains(&key) {
            return Err(Status::Usage.because(format!("{key} must be the path of a file")));
        }
        let home = || std::env::home_dir()?.into_os_string().into_string().ok();
        let path = text.strip_prefix("file://").unwrap_or(&text);
        let path = shellexpand::full_with_context_no_errors(path, home, |name| std::env::var(name).ok());
        Ok(Some(path.into_owned().into()))
    }

    pub fn without_secrets(&self) -> Value {
        let mut shown = self.clone();
        for (key, value) in &mut shown.0 {
            if SECRETS.contains(&key.as_str()) || value.as_str().is_some_and(|text| text.starts_with("data:"))
            {
                *value = HIDDEN.into();
            }
        }
        // A password may contain commas, so everything up to the last login is hidden.
        if let Some((start, rest)) = self.text("url").unwrap_or_default().rsplit_once('@') {
            let scheme = ["nats://", "tls://"].into_iter().find(|scheme| start.starts_with(scheme));
            shown.set("url", format!("{}{HIDDEN}@{rest}", scheme.unwrap_or_default()));
        }
        shown.0.into()
    }

    fn supported(&self, key: &str) -> Result<Option<String>> {
        let Some(text) = self.text(key) else { return Ok(None) };
        match SECRET_STORES.iter().find(|store| text.starts_with(**store)) {
            Some(store) => {
                Err(Status::Usage.because(format!("{key}: {store} is not supported; use file://PATH")))
            }
            None => Ok(Some(text)),
        }
    }
}
