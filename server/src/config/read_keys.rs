//! Reads the settings of encryption at rest.

use super::parse::Reader;
use ringbolt_streams::{Cipher, Keys};
use std::path::Path;

/// Reads a file with one line of text. Whitespace around the key is not part of it.
pub fn key_in_file(path: &Path) -> Result<Vec<u8>, String> {
    let text = super::text::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    match text.trim() {
        key if key.lines().count() == 1 => Ok(key.into()),
        _ => Err(format!("{} must hold the key as one line of text", path.display())),
    }
}

impl Reader<'_> {
    fn key(&mut self, setting: &'static str, file_setting: &'static str) -> Option<Vec<u8>> {
        let text = Some(self.text(setting).into_bytes()).filter(|text| !text.is_empty());
        let Some(path) = self.path(file_setting) else { return text };
        if text.is_some() {
            self.fail(file_setting, format!("cannot be combined with {setting}: unset one"));
        }
        Some(key_in_file(&path).map_err(|why| self.fail(file_setting, why)).unwrap_or_default())
    }

    pub(super) fn stream_keys(&mut self) -> Option<Keys> {
        let previous = self.key("streams_previous_key", "streams_previous_key_file");
        let cipher = self.choice("streams_cipher", &[("aes", Cipher::Aes), ("chacha", Cipher::ChaCha)]);
        for setting in ["streams_key", "streams_key_file"] {
            if self.is_said(setting) && self.text(setting).is_empty() {
                self.fail(setting, "is empty: give a key, or unset it to store plain text".to_owned());
            }
        }
        let Some(current) = self.key("streams_key", "streams_key_file") else {
            if previous.is_some() || cipher != Cipher::Aes {
                let setting = if previous.is_some() { "streams_previous_key" } else { "streams_cipher" };
                self.fail(setting, "needs a key: set streams_key_file (key in nats.conf)".to_owned());
            }
            return None;
        };
        Some(Keys { current, previous, cipher })
    }
}
