//! Storage for account JWTs, by public key. Loaded JWTs are untrusted and are validated again.

use std::collections::BTreeMap;

/// Errors are messages for the administrator.
pub trait Store {
    fn load(&self, key: &str) -> Result<Option<String>, String>;
    /// A persistent store must be durable when this returns.
    fn save(&mut self, key: &str, jwt: &str) -> Result<(), String>;
    fn remove(&mut self, key: &str) -> Result<(), String>;
    fn keys(&self) -> Result<Vec<String>, String>;

    /// The deleted accounts whose JWTs were kept under another name, with the Unix time in nanoseconds.
    fn renamed(&self) -> Vec<(String, u64)> {
        Vec::new()
    }

    /// A text that a persistent store keeps beside the JWTs.
    fn note(&self, _name: &str) -> Option<String> {
        None
    }

    /// `None` removes the note.
    fn set_note(&mut self, _name: &str, _text: Option<&str>) -> Result<(), String> {
        Ok(())
    }
}

impl Store for BTreeMap<String, String> {
    fn load(&self, key: &str) -> Result<Option<String>, String> {
        Ok(self.get(key).cloned())
    }

    fn save(&mut self, key: &str, jwt: &str) -> Result<(), String> {
        self.insert(key.to_owned(), jwt.to_owned());
        Ok(())
    }

    fn remove(&mut self, key: &str) -> Result<(), String> {
        BTreeMap::remove(self, key);
        Ok(())
    }

    fn keys(&self) -> Result<Vec<String>, String> {
        Ok(BTreeMap::keys(self).cloned().collect())
    }
}
