//! Account updates from the settings, from a resolver, and from `$SYS.REQ.CLAIMS.*`, which nsc uses.

use super::jwt::account_validation::AccountJwt;
use super::jwt::token::{SECOND, is_key};
use super::output::Output;
use super::pending_logins::{Source, WaitReason};
use super::resolver_sync::FROM_PEER;
use super::trust::{Directory, Resolver};
use super::{AuthService, Keys, Settings};
use ringbolt_shard::AccountId;
use ringbolt_shard::control::{ControlCommand, Request, SystemMessage};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// Limits lookups for unauthenticated clients, which can invent any number of accounts.
const FETCHING_MAX: usize = 128;
/// Accounts looked up on peers at once, the pause after each such batch, and that after the last.
const REFRESHED_AT_ONCE: usize = 8;
const BATCH_NANOS: u64 = SECOND;
const ROUND_NANOS: u64 = 15 * SECOND;

impl AuthService {
    pub(super) fn apply_settings(
        &mut self,
        Settings { trust, access, hello_timeout_nanos }: Settings,
        now: u64,
    ) {
        // The result must arrive before the shard's own login timeout.
        self.timeout_nanos = hello_timeout_nanos / 20 * 19;
        self.system_account = access.system_account.map(AccountId);
        if trust.operators.is_empty() || self.registry.entries.is_empty() {
            self.registry.load_configured(&access);
        }
        let before = std::mem::replace(&mut self.registry.trust, trust.clone());
        if before.oidc.map(|oidc| oidc.jwks) != trust.oidc.map(|oidc| oidc.jwks) {
            self.keys = Keys::default();
        }
        self.start_sync();
        let is_memory = trust.resolver == Resolver::Memory;
        for key in before.preload.keys().filter(|key| is_memory && !trust.preload.contains_key(*key)) {
            self.registry.store.remove(key).unwrap_or_else(|cause| self.registry.warn(key, &cause));
        }
        for (key, jwt) in trust.preload.iter().filter(|(key, jwt)| before.preload.get(*key) != Some(jwt)) {
            let saved = match self.registry.check(Some(key), jwt) {
                Ok(account_jwt) if !is_memory && self.registry.is_outdated(&account_jwt, now) => Ok(()),
                checked => checked.and_then(|_| self.registry.store.save(key, jwt)),
            };
            saved.unwrap_or_else(|cause| self.registry.warn(key, &cause));
        }
        // A preloaded JWT does not undo a deletion, and `allow_delete` may have been switched on.
        self.apply_proofs(now);
        if !trust.operators.is_empty() {
            self.expire_lookups(now);
            self.registry.needed().iter().for_each(|key| self.reload_account(key, now));
        }
        self.refresh = self.shares_accounts().then(|| (now + BATCH_NANOS, 0));
        self.sessions.review(None, &mut self.registry, now);
    }

    pub(super) fn load_stream_account(&mut self, key: &str, now: u64) {
        if !self.registry.trust.operators.is_empty()
            && is_key(key, "A")
            && self.registry.stream_accounts.insert(key.to_owned())
        {
            self.reload_account(key, now);
        }
    }

    /// An unreadable JWT leaves the account unchanged.
    fn reload_account(&mut self, key: &str, now: u64) {
        match self.registry.stored(key) {
            Ok(Some(account_jwt)) => self.activate(account_jwt, now),
            Ok(None) if self.can_fetch() => {}
            Ok(None) => drop(self.registry.withdraw(key, now)),
            Err(cause) => self.registry.warn(key, &cause),
        }
        self.registry.link(key, now);
        self.fetch(key, None, now);
    }

    fn activate(&mut self, account_jwt: AccountJwt, now: u64) {
        let key = account_jwt.token.sub.clone();
        // The active JWT may be newer than the stored one if saving failed. With the memory resolver, the
        // settings always win.
        let is_outdated = || {
            self.registry.trust.resolver != Resolver::Memory && self.registry.is_outdated(&account_jwt, now)
        };
        if self.registry.account_jwt(&key).is_some_and(|known| known.jwt == account_jwt.jwt) || is_outdated()
        {
            return;
        }
        if let Some(before) = self.registry.install(account_jwt, now) {
            self.sessions.review(Some(&before), &mut self.registry, now);
        }
        self.fetch_exporters_of(&key, now);
    }

    /// Stores and applies an account JWT, which must match `key` if given. Returns the account's key.
    pub(super) fn update(&mut self, key: Option<&str>, jwt: &str, now: u64) -> Result<String, String> {
        let account_jwt = self.registry.check(key, jwt)?;
        if self.registry.is_outdated(&account_jwt, now) {
            return Err("the server already has a newer JWT for this account".to_owned());
        }
        let key = account_jwt.token.sub.clone();
        let saved = self.registry.store.save(&key, &account_jwt.jwt);
        // A revocation applies even if the disk is full.
        if self.registry.is_needed(&key) {
            self.activate(account_jwt, now);
        }
        saved.map(|()| key)
    }

    /// An update by an administrator, which also undoes a deletion. Returns the data of the response.
    fn push(&mut self, key: Option<&str>, jwt: &str, now: u64) -> Result<Value, String> {
        let key = self.update(key, jwt, now)?;
        self.undo_deletion(&key, now);
        Ok(json!({ "account": key, "code": 200, "message": "jwt updated" }))
    }

    /// Whether other nodes may have JWTs that this one missed while it was down or cut off.
    pub(super) fn shares_accounts(&self) -> bool {
        self.registry.trust.has_peers && matches!(self.registry.trust.resolver, Resolver::Directory(_))
    }

    /// Asks the other nodes for the next accounts in use, if that is due.
    pub(super) fn refresh_accounts(&mut self, now: u64) {
        let Some((_, done)) = self.refresh.filter(|&(due, _)| due <= now) else { return };
        self.expire_lookups(now);
        let (keys, next) = (self.registry.needed(), done + REFRESHED_AT_ONCE);
        for key in keys.iter().take(next).skip(done) {
            // A peer that missed a deletion must not bring the account back.
            let is_deleted = self
                .registry
                .entries
                .get(key)
                .is_some_and(|entry| entry.account_jwt.is_none() && entry.barrier > 0);
            if !is_deleted {
                self.fetching.remove(key);
                self.fetch(key, None, now);
            }
        }
        self.refresh =
            Some(if next < keys.len() { (now + BATCH_NANOS, next) } else { (now + ROUND_NANOS, 0) });
    }

    pub(super) fn can_fetch(&self) -> bool {
        self.shares_accounts()
            || matches!(
                self.registry.trust.resolver,
                Resolver::Url(_) | Resolver::Directory(Directory { is_cache: true, .. })
            )
    }

    /// Looks up an account for a login. Returns false if too many lookups are in flight.
    pub(super) fn fetch_for(&mut self, key: &str, source: Source, now: u64) -> bool {
        self.expire_lookups(now);
        // The address's own lookups count twice, so it leaves as much capacity as it takes.
        let taken: usize =
            self.fetching.values().filter_map(|(_, of)| *of).map(|of| 1 + usize::from(of == source)).sum();
        let has_capacity = taken < FETCHING_MAX || self.fetching.contains_key(key);
        if has_capacity {
            self.fetch(key, Some(source), now);
        }
        has_capacity
    }

    /// A lookup through the system account may never get a response.
    fn expire_lookups(&mut self, now: u64) {
        if !matches!(self.registry.trust.resolver, Resolver::Url(_)) {
            self.fetching.retain(|_, (since, _)| *since + self.timeout_nanos > now);
        }
    }

    pub(super) fn fetch_exporters_of(&mut self, key: &str, now: u64) {
        let exporters = self
            .registry
            .account_jwt(key)
            .into_iter()
            .flat_map(|account_jwt| &account_jwt.imports)
            .map(|import| &import.exporter);
        let missing: Vec<String> =
            exporters.filter(|exporter| self.registry.account_jwt(exporter).is_none()).cloned().collect();
        missing.iter().for_each(|exporter| self.fetch(exporter, None, now));
    }

    pub(super) fn fetch(&mut self, key: &str, source: Option<Source>, now: u64) {
        debug_assert!(is_key(key, "A"), "the key becomes part of a URL or subject");
        if !self.can_fetch() || self.fetching.contains_key(key) {
            return;
        }
        self.fetching.insert(key.to_owned(), (now, source));
        self.registry.outputs.push(match &self.registry.trust.resolver {
            Resolver::Url(url) => Output::Fetch { account: key.to_owned(), url: format!("{url}{key}") },
            _ => Output::To(
                0,
                ControlCommand::Publish(Box::new(SystemMessage {
                    account: self.system_account.expect("a directory resolver has a system account"),
                    subject: format!("$SYS.REQ.ACCOUNT.{key}.CLAIMS.LOOKUP"),
                    reply: Some(self.server.inbox(key)),
                    ..SystemMessage::default()
                })),
            ),
        });
    }

    pub(super) fn fetched(&mut self, key: &str, jwt: Result<Option<String>, String>, now: u64) {
        self.fetching.remove(key);
        match jwt {
            Ok(Some(jwt)) if self.registry.check(Some(key), &jwt).is_ok_and(|old| self.is_deleted(&old)) => {}
            Ok(Some(jwt)) => {
                if let Err(cause) = self.update(Some(key), &jwt, now) {
                    self.registry.warn(key, &cause);
                }
                if let Ok(Some(account_jwt)) = self.registry.stored(key) {
                    self.activate(account_jwt, now);
                }
            }
            Ok(None)
                if self.registry.account_jwt(key).is_some()
                    && !self.registry.trust.preload.contains_key(key) =>
            {
                self.remove(key, now).unwrap_or_else(|cause| self.registry.warn(key, &cause));
            }
            Ok(None) => {}
            Err(cause) => {
                self.registry.warn(key, &cause);
                self.resume_without_account(key, now);
            }
        }
        self.resume_logins(&WaitReason::Account(key.to_owned()), now);
    }

    pub(super) fn remove(&mut self, key: &str, now: u64) -> Result<(), String> {
        let removed = self.registry.store.remove(key);
        if let Some(before) = self.registry.withdraw(key, now) {
            self.sessions.review(Some(&before), &mut self.registry, now);
        }
        removed
    }

    /// Handles a claims request and returns the replies.
    pub(super) fn serve_claims(
        &mut self,
        Request { message: request, client, .. }: &Request,
        now: u64,
    ) -> Vec<Vec<u8>> {
        let text = &String::from_utf8_lossy(&request.payload);
        let keeps = matches!(self.registry.trust.resolver, Resolver::Directory(_));
        let outcome = match request.subject.split('.').collect::<Vec<&str>>()[2..] {
            ["ACCOUNT", key, _, _] if !is_key(key, "A") => {
                Err("the subject has no valid account key".to_owned())
            }
            ["ACCOUNT", key, _, "UPDATE"]
                if keeps || self.registry.store.load(key).is_ok_and(|jwt| jwt.is_some()) =>
            {
                self.push(Some(key), text, now)
            }
            _ if !keeps => Err("this request needs a resolver of type full or cache".to_owned()),
            ["ACCOUNT", key, _, "LOOKUP"] => {
                return self
                    .registry
                    .store
                    .load(key)
                    .into_iter()
                    .map(|jwt| jwt.unwrap_or_default().into())
                    .collect();
            }
            ["CLAIMS", "UPDATE"] => self.push(None, text, now),
            ["CLAIMS", "LIST"] => self.registry.store.keys().map(|keys| json!(keys)),
            ["CLAIMS", "PACK"] => match self.pack(&request.payload) {
                Ok(all) => return all,
                Err(cause) => Err(cause),
            },
            ["CLAIMS", "PROOF"] => return vec![self.proof(text).into()],
            ["CLAIMS", "DELETE"] => self.delete(text, now).map(|keys| {
                let message = format!("deleted {} accounts", keys.len());
                json!({ "account": keys.join(" "), "code": 200, "message": message })
            }),
            _ => return Vec::new(),
        };
        let is_for_peer = request.subject.ends_with(".LIST") && text == FROM_PEER;
        if !is_for_peer && !outcome.as_ref().is_ok_and(Value::is_array) {
            self.registry.outputs.push(Output::Audit(json!({
                "path": request.subject, "about": outcome.as_ref().ok().map(|data| &data["account"]),
                "status": if outcome.is_ok() { 200 } else { 500 }, "why": outcome.as_ref().err(),
                "account": client.account, "user": client.user, "address": client.peer.map(|peer| peer.ip()),
            })));
        }
        let mut members = match outcome {
            Ok(data) => json!({ "data": data }),
            Err(cause) if is_for_peer => json!({ "error": { "code": 500, "description": cause } }),
            Err(cause) => {
                self.registry
                    .outputs
                    .push(Output::Warning(format!("account claims request refused: {cause}")));
                json!({ "error": { "code": 500, "description": cause } })
            }
        };
        if is_for_peer {
            self.describe_contents(&mut members);
        }
        vec![self.server.encode_message(members, now)]
    }

    /// Returns `KEY|JWT` for each account, then an empty message. If the digest equals `theirs`,
    /// returns only the empty message.
    fn pack(&self, theirs: &[u8]) -> Result<Vec<Vec<u8>>, String> {
        let (store, mut all) = (&self.registry.store, Vec::new());
        if self.digest()? != theirs {
            for key in store.keys()? {
                all.extend(store.load(&key)?.map(|jwt| format!("{key}|{jwt}").into_bytes()));
            }
        }
        all.push(Vec::new());
        Ok(all)
    }

    /// The XOR of the digests of all stored JWTs.
    pub(super) fn digest(&self) -> Result<[u8; 32], String> {
        let (store, mut sum) = (&self.registry.store, [0; 32]);
        for key in store.keys()? {
            let Some(jwt) = store.load(&key)? else { continue };
            sum.iter_mut().zip(Sha256::digest(&jwt)).for_each(|(sum, byte)| *sum ^= byte);
        }
        Ok(sum)
    }
}
