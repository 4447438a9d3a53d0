//! Properties derived from a setting's row: its flag and variable, and whether it is secret or reloadable.

use super::settings::{AppliedBy, SETTINGS, Secrecy, Setting};

impl Setting {
    /// `--outbox-bytes-max`, without the leading dashes.
    pub fn flag(&self) -> String {
        self.key.replace('_', "-")
    }

    /// `RINGBOLT_OUTBOX_BYTES_MAX`.
    pub fn environment(&self) -> String {
        format!("RINGBOLT_{}", self.key.to_uppercase())
    }

    pub fn find(key: &str) -> Option<&'static Setting> {
        SETTINGS.iter().find(|setting| setting.key == key)
    }

    /// Whether this value contains a password, token or seed.
    pub fn is_secret(&self, value: &str) -> bool {
        match self.secrecy {
            Secrecy::Public => false,
            Secrecy::Secret => !value.is_empty(),
            Secrecy::UrlLogin => value.contains('@'),
        }
    }

    /// Whether a reload applies a new value. Other settings need a restart.
    pub fn is_reloadable(&self) -> bool {
        self.applied_by == AppliedBy::Reload
    }
}
