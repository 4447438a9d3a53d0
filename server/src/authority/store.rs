//! Where the JWTs of accounts are kept, by key. Nothing that comes from there is trusted for that.

use std::collections::BTreeMap;

/// An error says what failed, for whoever runs the server.
pub trait Store {
    fn load(&self, key: &str) -> Result<Option<String>, String>;
    /// It outlasts a crash once this returns, if anything does.
    fn save(&mut self, key: &str, jwt: &str) -> Result<(), String>;
    fn remove(&mut self, key: &str) -> Result<(), String>;
    fn keys(&self) -> Result<Vec<String>, String>;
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
