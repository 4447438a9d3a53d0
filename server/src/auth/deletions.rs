//! Remembers deleted accounts, so that a peer that missed a deletion learns of it and does not bring the
//! account back.
//!
//! Peers exchange [`Record`]s, which are not signed and only keep a JWT from being copied. An account is
//! removed only with the record's *proof*: the operator's request, which each node verifies and keeps.

use super::AuthService;
use super::jwt::account_validation::AccountJwt;
use super::jwt::claims::Deletion;
use super::jwt::token::{SECOND, Token, is_key};
use super::sync_state::{Deletions, Record, order_of};
use super::trust::{Directory, Resolver};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// The note in which the store keeps the records.
const NOTE: &str = "deletions.json";
/// The oldest records are forgotten, because all must fit into one message.
const RECORDS_MAX: usize = 1024;

fn proof_note(id: u64) -> String {
    format!("{id}.deletion")
}

impl AuthService {
    pub(super) fn load_deletions(&mut self) {
        let store = &self.registry.store;
        let record = |(key, at)| (key, Record { at, is_deleted: true, ..Record::default() });
        self.deletions = store.renamed().into_iter().map(record).collect();
        match store.note(NOTE).map(|text| serde_json::from_str::<Deletions>(&text)) {
            Some(Ok(noted)) => self.deletions.extend(noted.into_iter().filter(|(key, _)| is_key(key, "A"))),
            Some(Err(cause)) => self.warn_of_resolver(&format!("{NOTE} is damaged and is ignored: {cause}")),
            None => {}
        }
        self.forget_old_deletions();
        self.proofs = self.needed_proofs();
        self.proofs.retain(|&id| self.registry.store.note(&proof_note(id)).is_some());
    }

    /// Serves an administrator's request. Returns the keys of the accounts.
    pub(super) fn delete(&mut self, jwt: &str, now: u64) -> Result<Vec<String>, String> {
        self.check_allow_delete()?;
        let deletion = self.verify_deletion(jwt, now)?;
        let keys = deletion.nats.accounts;
        for key in &keys {
            self.check_not_undone(key, deletion.iat)?;
            self.check_not_outdated(key, deletion.iat)?;
        }
        if self.sync.is_some() {
            let proof = self.save_proof(jwt);
            for key in &keys {
                let before = self.deletions.get(key).copied().unwrap_or_default();
                let order = order_of(self.issue_time(key).unwrap_or(0).max(deletion.iat));
                let requested = before.requested.max(Some(deletion.iat));
                self.deletions
                    .insert(key.clone(), Record { proof, requested, ..before.next(true, order, now) });
            }
            self.save_deletions();
        }
        keys.iter().try_for_each(|key| self.remove(key, now))?;
        Ok(keys)
    }

    fn check_allow_delete(&self) -> Result<(), &'static str> {
        match self.registry.trust.resolver {
            Resolver::Directory(Directory { allow_delete: true, .. }) => Ok(()),
            _ => Err("delete must be enabled in server config"),
        }
    }

    fn check_not_undone(&self, key: &str, issued: i64) -> Result<(), String> {
        let is_undone = self.deletions.get(key).is_some_and(|record| record.undone >= Some(issued));
        if is_undone { Err(restored(key)) } else { Ok(()) }
    }

    /// A newer JWT restores an account without a record, if its node had missed the deletion.
    fn check_not_outdated(&self, key: &str, issued: i64) -> Result<(), String> {
        let earlier = self.deletions.get(key).filter(|record| record.requested >= Some(issued));
        match earlier.zip(self.issue_time(key)) {
            Some((record, stored)) if !record.deletes(stored) => Err(restored(key)),
            _ => Ok(()),
        }
    }

    fn verify_deletion(&self, jwt: &str, now: u64) -> Result<Token<Deletion>, &'static str> {
        let deletion = Token::<Deletion>::decode(jwt)?;
        let keys = &deletion.nats.accounts;
        let is_trusted = deletion.sub == deletion.iss
            && deletion.is_current(now)
            && self.registry.trust.operator_of(&deletion.iss).is_some();
        if !is_trusted {
            Err("not trusted")
        } else if keys.is_empty() || !keys.iter().all(|key| is_key(key, "A")) {
            Err("malformed request")
        } else if keys.iter().any(|key| self.is_system_account(key)) {
            Err("not allowed to delete system account")
        } else {
            Ok(deletion)
        }
    }

    /// Whether a peer's JWT dates from before the deletion of an account that this node no longer has.
    pub(super) fn is_deleted(&self, AccountJwt { token, .. }: &AccountJwt) -> bool {
        self.deletions.get(&token.sub).is_some_and(|record| record.deletes(token.iat))
            && !self.is_stored(&token.sub)
    }

    /// Called after a push, which restores an account even with its old JWT.
    pub(super) fn undo_deletion(&mut self, key: &str, now: u64) {
        let Some(&before) = self.deletions.get(key).filter(|record| record.is_deleted) else { return };
        let mut record = before.next(false, order_of(self.issue_time(key).unwrap_or(0)) + 1, now);
        if before.order == 0 {
            // Another node may know the order of this deletion, and it would be higher.
            record.order = 0;
        }
        self.deletions.insert(key.to_owned(), record);
        self.save_deletions();
    }

    /// The records for a peer, which name only the proofs that it can get from this node.
    pub(super) fn offered_deletions(&self) -> Deletions {
        let mut offered = self.deletions.clone();
        for record in offered.values_mut() {
            record.proof = record.proof.filter(|id| self.proofs.contains(id));
        }
        offered
    }

    /// Adopts a peer's records. Returns the proofs to request from it.
    pub(super) fn merge_deletions(&mut self, theirs: Deletions, now: u64) -> BTreeSet<u64> {
        let offered: BTreeSet<u64> = theirs.values().filter_map(|record| record.proof).collect();
        let mut has_changed = false;
        // A peer's time in the future would block all deletions until then.
        let present = Some((now / SECOND) as i64);
        for (key, record) in theirs.into_iter().filter(|(key, _)| is_key(key, "A")) {
            let record = Record {
                requested: record.requested.min(present),
                undone: record.undone.min(present),
                ..record
            };
            let record = self.deletions.get(&key).map_or(record, |own| own.merged(record));
            if self.deletions.insert(key.clone(), record) == Some(record) {
                continue;
            }
            has_changed = true;
            if record.is_deleted && record.proof.is_none() && self.is_stored(&key) {
                let warning = "was deleted on another node: delete it here too with `nsc push --all --prune`";
                self.registry.warn(&key, warning);
            }
        }
        if has_changed {
            self.save_deletions();
        }
        self.apply_proofs(now);
        &(&offered & &self.needed_proofs()) - &self.proofs
    }

    /// The answer to a peer's request. It is empty if this node lacks the proof.
    pub(super) fn proof(&self, id: &str) -> String {
        let id = id.parse().ok().filter(|id| self.proofs.contains(id));
        id.and_then(|id| self.registry.store.note(&proof_note(id))).unwrap_or_default()
    }

    /// Takes a peer's proof. A node that may not delete keeps it too, and passes it on.
    pub(super) fn add_proof(&mut self, jwt: &str, now: u64) {
        let id = proof_id(jwt);
        match self.verify_deletion(jwt, now) {
            Ok(_) if self.proofs.contains(&id) || !self.needed_proofs().contains(&id) => {}
            Ok(_) => {
                // The deletion applies even if the disk is full.
                self.save_proof(jwt);
                self.apply_proof(id, Some(jwt), now);
            }
            Err(cause) => self.warn_of_resolver(&format!("a peer's deletion is refused: {cause}")),
        }
    }

    /// Removes the accounts whose deletion is proven.
    pub(super) fn apply_proofs(&mut self, now: u64) {
        for id in self.proofs.clone() {
            self.apply_proof(id, None, now);
        }
    }

    /// Without `jwt`, the proof is read from the store if an account needs it.
    fn apply_proof(&mut self, id: u64, jwt: Option<&str>, now: u64) {
        let is_due = |(key, record): &(&String, &Record)| {
            record.proof == Some(id) && self.issue_time(key).is_some_and(|issued| record.deletes(issued))
        };
        let keys: Vec<String> = self.deletions.iter().filter(is_due).map(|(key, _)| key.clone()).collect();
        if keys.is_empty() {
            return;
        }
        let jwt = jwt.map(str::to_owned).or_else(|| self.registry.store.note(&proof_note(id)));
        let deletion =
            self.check_allow_delete().and_then(|()| self.verify_deletion(&jwt.unwrap_or_default(), now));
        for key in keys {
            let removed = match &deletion {
                Ok(deletion) if deletion.nats.accounts.contains(&key) => {
                    self.check_not_undone(&key, deletion.iat).and_then(|()| self.remove(&key, now))
                }
                Ok(_) => Err("the request does not name it".to_owned()),
                Err(cause) => Err((*cause).to_owned()),
            };
            let warning = match removed {
                Ok(()) => "is removed, because the operator has deleted it: a push restores it".to_owned(),
                Err(cause) => format!("was deleted on another node, but stays on this one: {cause}"),
            };
            self.registry.warn(&key, &warning);
        }
    }

    fn is_stored(&self, key: &str) -> bool {
        self.registry.store.load(key).is_ok_and(|jwt| jwt.is_some())
    }

    /// When the newest JWT was issued that this node has of an account. 0 if it has only an invalid one.
    fn issue_time(&self, key: &str) -> Option<i64> {
        let stored = self.registry.stored(key).map_or(Some(0), |stored| stored.map(|own| own.token.iat));
        stored.max(self.registry.account_jwt(key).map(|active| active.token.iat))
    }

    fn needed_proofs(&self) -> BTreeSet<u64> {
        self.deletions.values().filter_map(|record| record.proof).collect()
    }

    /// Returns the proof's id, unless it cannot be stored.
    fn save_proof(&mut self, jwt: &str) -> Option<u64> {
        let id = proof_id(jwt);
        if let Err(cause) = self.registry.store.set_note(&proof_note(id), Some(jwt)) {
            self.warn_of_resolver(&cause);
            return None;
        }
        self.proofs.insert(id);
        Some(id)
    }

    fn forget_old_deletions(&mut self) {
        let mut all: Vec<_> = std::mem::take(&mut self.deletions).into_iter().collect();
        all.sort_by_key(|(_, record)| record.at);
        self.deletions = all.into_iter().rev().take(RECORDS_MAX).collect();
    }

    /// Stores the records, and removes the proofs that none of them names.
    fn save_deletions(&mut self) {
        self.forget_old_deletions();
        let text = serde_json::to_string(&self.deletions).expect("the keys are strings");
        let mut saved = self.registry.store.set_note(NOTE, Some(&text));
        for id in &self.proofs - &self.needed_proofs() {
            self.proofs.remove(&id);
            saved = saved.and(self.registry.store.set_note(&proof_note(id), None));
        }
        if let Err(cause) = saved {
            self.warn_of_resolver(&cause);
        }
    }
}

fn restored(key: &str) -> String {
    format!("account {key} was restored after this request: issue a new one")
}

fn proof_id(jwt: &str) -> u64 {
    u64::from_be_bytes(Sha256::digest(jwt)[..8].try_into().expect("eight bytes"))
}
