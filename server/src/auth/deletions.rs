//! Remembers deleted accounts, so that a peer that missed a deletion does not bring the account back.

use super::AuthService;
use super::jwt::account_validation::AccountJwt;
use super::jwt::token::{SECOND, is_key};
use super::sync_state::{Deletions, Record};

/// The note in which the store keeps the records.
const NOTE: &str = "deletions.json";
/// The oldest records are forgotten, because all must fit into one message.
const RECORDS_MAX: usize = 1024;

impl AuthService {
    pub(super) fn load_deletions(&mut self) {
        let store = &self.registry.store;
        let renamed = store.renamed().into_iter().map(|(key, at)| (key, Record { at, is_deleted: true }));
        self.deletions = renamed.collect();
        match store.note(NOTE).map(|text| serde_json::from_str::<Deletions>(&text)) {
            Some(Ok(noted)) => self.deletions.extend(noted),
            Some(Err(cause)) => self.warn_of_resolver(&format!("{NOTE} is damaged and is ignored: {cause}")),
            None => {}
        }
        self.forget_old_deletions();
    }

    /// Whether a peer's JWT dates from before the deletion of an account that this node no longer has.
    pub(super) fn is_deleted(&self, AccountJwt { token, .. }: &AccountJwt) -> bool {
        let record = self.deletions.get(&token.sub);
        record.is_some_and(|record| record.is_deleted && token.iat <= (record.at / SECOND) as i64)
            && !self.is_stored(&token.sub)
    }

    pub(super) fn record_deletions(&mut self, keys: &[String], now: u64) {
        if self.sync.is_some() {
            for key in keys {
                self.record(key, true, now);
            }
            self.save_deletions();
        }
    }

    /// Called after a push, which restores an account even with its old JWT.
    pub(super) fn undo_deletion(&mut self, key: &str, now: u64) {
        if self.deletions.get(key).is_some_and(|record| record.is_deleted) {
            self.record(key, false, now);
            self.save_deletions();
        }
    }

    /// Adopts a peer's records. They are not signed by the operator, so they never remove an account.
    pub(super) fn merge_deletions(&mut self, mut theirs: Deletions) {
        theirs.retain(|key, record| {
            is_key(key, "A") && self.deletions.get(key).is_none_or(|own| own.at < record.at)
        });
        for (key, record) in &theirs {
            if record.is_deleted && self.is_stored(key) {
                let warning = "was deleted on another node: delete it here too with `nsc push --all --prune`";
                self.registry.warn(key, warning);
            }
        }
        if !theirs.is_empty() {
            self.deletions.extend(theirs);
            self.save_deletions();
        }
    }

    fn is_stored(&self, key: &str) -> bool {
        self.registry.store.load(key).is_ok_and(|jwt| jwt.is_some())
    }

    fn record(&mut self, key: &str, is_deleted: bool, now: u64) {
        // The previous record may come from a node whose clock is ahead.
        let at = self.deletions.get(key).map_or(now, |before| now.max(before.at.saturating_add(1)));
        self.deletions.insert(key.to_owned(), Record { at, is_deleted });
    }

    fn forget_old_deletions(&mut self) {
        let mut all: Vec<_> = std::mem::take(&mut self.deletions).into_iter().collect();
        all.sort_by_key(|(_, record)| record.at);
        self.deletions = all.into_iter().rev().take(RECORDS_MAX).collect();
    }

    fn save_deletions(&mut self) {
        self.forget_old_deletions();
        let text = serde_json::to_string(&self.deletions).expect("the keys are strings");
        if let Err(cause) = self.registry.store.set_note(NOTE, Some(&text)) {
            self.warn_of_resolver(&cause);
        }
    }
}
