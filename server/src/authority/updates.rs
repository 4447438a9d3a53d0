//! How accounts change: by the settings, by a resolver, or by `$SYS.REQ.CLAIMS.*`, which nsc speaks.

use super::account::Charter;
use super::attempts::{Awaited, Source};
use super::claims::Deletion;
use super::output::Output;
use super::token::{Token, is_key};
use super::trust::{Directory, Resolver};
use super::{Authority, Keys, Settings};
use ringbolt_shard::AccountId;
use ringbolt_shard::control::{ControlCommand, Request, SystemMessage};
use ringbolt_shard::internal::reserved::SERVER_INBOX;
use serde_json::json;
use sha2::{Digest, Sha256};

/// Accounts that are asked for on behalf of strangers, who can make up any number.
const FETCHING_MAX: usize = 128;

impl Authority {
    pub(super) fn take_settings(
        &mut self,
        Settings { trust, access, hello_timeout_nanos }: Settings,
        now: u64,
    ) {
        // The verdict is to come before the shard gives up.
        self.patience_nanos = hello_timeout_nanos / 20 * 19;
        self.system_account = access.system_account.map(AccountId);
        if trust.operators.is_empty() || self.registry.entries.is_empty() {
            self.registry.number_as(&access);
        }
        let before = std::mem::replace(&mut self.registry.trust, trust.clone());
        if before.oidc.map(|oidc| oidc.jwks) != trust.oidc.map(|oidc| oidc.jwks) {
            self.keys = Keys::default();
        }
        let is_memory = trust.resolver == Resolver::Memory;
        for key in before.preload.keys().filter(|key| is_memory && !trust.preload.contains_key(*key)) {
            self.registry.store.remove(key).unwrap_or_else(|why| self.registry.warn(key, &why));
        }
        for (key, jwt) in trust.preload.iter().filter(|(key, jwt)| before.preload.get(*key) != Some(jwt)) {
            let saved = match self.registry.check(Some(key), jwt) {
                Ok(charter) if !is_memory && self.registry.is_outdated(&charter, now) => Ok(()),
                checked => checked.and_then(|_| self.registry.store.save(key, jwt)),
            };
            saved.unwrap_or_else(|why| self.registry.warn(key, &why));
        }
        if !trust.operators.is_empty() {
            self.forget_lookups(now);
            self.registry.needed().iter().for_each(|key| self.read_again(key, now));
        }
        self.sessions.review(None, &mut self.registry, now);
    }

    /// What cannot be read changes nothing.
    fn read_again(&mut self, key: &str, now: u64) {
        match self.registry.stored(key) {
            Ok(Some(charter)) => self.put_in_force(charter, now),
            Ok(None) if self.can_fetch() => {}
            Ok(None) => drop(self.registry.withdraw(key, now)),
            Err(why) => self.registry.warn(key, &why),
        }
        self.registry.link(key, now);
        self.fetch(key, None, now);
    }

    fn put_in_force(&mut self, charter: Charter, now: u64) {
        let key = charter.token.sub.clone();
        // What is in force may not have been saved. The file of settings says what it says.
        let is_outdated =
            || self.registry.trust.resolver != Resolver::Memory && self.registry.is_outdated(&charter, now);
        if self.registry.charter(&key).is_some_and(|known| known.jwt == charter.jwt) || is_outdated() {
            return;
        }
        if let Some(before) = self.registry.install(charter, now) {
            self.sessions.review(Some(&before), &mut self.registry, now);
        }
        self.fetch_exporters_of(&key, now);
    }

    /// Takes the JWT of that account, or of any. Returns its key.
    fn update(&mut self, key: Option<&str>, jwt: &str, now: u64) -> Result<String, String> {
        let charter = self.registry.check(key, jwt)?;
        if self.registry.is_outdated(&charter, now) {
            return Err("the server already has a newer JWT for this account".to_owned());
        }
        let key = charter.token.sub.clone();
        let saved = self.registry.store.save(&key, &charter.jwt);
        // A revocation does not wait for room on the disk.
        if self.registry.is_needed(&key) {
            self.put_in_force(charter, now);
        }
        saved.map(|()| key)
    }

    pub(super) fn can_fetch(&self) -> bool {
        matches!(
            self.registry.trust.resolver,
            Resolver::Url(_) | Resolver::Directory(Directory { is_cache: true, .. })
        )
    }

    /// Asks for an account on behalf of a stranger. Returns whether there was room for that.
    pub(super) fn fetch_for(&mut self, key: &str, source: Source, now: u64) -> bool {
        self.forget_lookups(now);
        // Its own count twice: it leaves as many as it has.
        let taken: usize =
            self.fetching.values().filter_map(|(_, of)| *of).map(|of| 1 + usize::from(of == source)).sum();
        let has_room = taken < FETCHING_MAX || self.fetching.contains_key(key);
        if has_room {
            self.fetch(key, Some(source), now);
        }
        has_room
    }

    /// In the system account nobody need answer.
    fn forget_lookups(&mut self, now: u64) {
        if !matches!(self.registry.trust.resolver, Resolver::Url(_)) {
            self.fetching.retain(|_, (since, _)| *since + self.patience_nanos > now);
        }
    }

    pub(super) fn fetch_exporters_of(&mut self, key: &str, now: u64) {
        let exporters = self
            .registry
            .charter(key)
            .into_iter()
            .flat_map(|charter| &charter.imports)
            .map(|wish| &wish.exporter);
        let lacking: Vec<String> =
            exporters.filter(|exporter| self.registry.charter(exporter).is_none()).cloned().collect();
        lacking.iter().for_each(|exporter| self.fetch(exporter, None, now));
    }

    fn fetch(&mut self, key: &str, source: Option<Source>, now: u64) {
        debug_assert!(is_key(key, "A"), "it becomes a part of a URL or a subject");
        if !self.can_fetch() || self.fetching.contains_key(key) {
            return;
        }
        self.fetching.insert(key.to_owned(), (now, source));
        self.registry.outputs.push(match &self.registry.trust.resolver {
            Resolver::Url(url) => Output::Fetch { account: key.to_owned(), url: format!("{url}{key}") },
            _ => Output::To(
                0,
                ControlCommand::Publish(Box::new(SystemMessage {
                    account: self.system_account.expect("a directory needs one"),
                    subject: format!("$SYS.REQ.ACCOUNT.{key}.CLAIMS.LOOKUP"),
                    reply: Some(format!("{SERVER_INBOX}{key}")),
                    ..SystemMessage::default()
                })),
            ),
        });
    }

    pub(super) fn fetched(&mut self, key: &str, jwt: Result<Option<String>, String>, now: u64) {
        self.fetching.remove(key);
        match jwt {
            Ok(Some(jwt)) => {
                if let Err(why) = self.update(Some(key), &jwt, now) {
                    self.registry.warn(key, &why);
                }
                if let Ok(Some(charter)) = self.registry.stored(key) {
                    self.put_in_force(charter, now);
                }
            }
            Ok(None)
                if self.registry.charter(key).is_some() && !self.registry.trust.preload.contains_key(key) =>
            {
                self.remove(key, now).unwrap_or_else(|why| self.registry.warn(key, &why));
            }
            Ok(None) => {}
            Err(why) => {
                self.registry.warn(key, &why);
                self.go_on_without(key, now);
            }
        }
        self.go_on_with(&Awaited::Account(key.to_owned()), now);
    }

    fn remove(&mut self, key: &str, now: u64) -> Result<(), String> {
        let removed = self.registry.store.remove(key);
        if let Some(before) = self.registry.withdraw(key, now) {
            self.sessions.review(Some(&before), &mut self.registry, now);
        }
        removed
    }

    /// Returns what is answered.
    pub(super) fn serve_claims(
        &mut self,
        Request { message: request, client, .. }: &Request,
        now: u64,
    ) -> Vec<Vec<u8>> {
        let text = &String::from_utf8_lossy(&request.payload);
        let updated = |account| json!({ "account": account, "code": 200, "message": "jwt updated" });
        let keeps = matches!(self.registry.trust.resolver, Resolver::Directory(_));
        let outcome = match request.subject.split('.').collect::<Vec<&str>>()[2..] {
            ["ACCOUNT", key, _, _] if !is_key(key, "A") => {
                Err("the subject has no valid account key".to_owned())
            }
            ["ACCOUNT", key, _, "UPDATE"]
                if keeps || self.registry.store.load(key).is_ok_and(|jwt| jwt.is_some()) =>
            {
                self.update(Some(key), text, now).map(updated)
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
            ["CLAIMS", "UPDATE"] => self.update(None, text, now).map(updated),
            ["CLAIMS", "LIST"] => self.registry.store.keys().map(|keys| json!(keys)),
            ["CLAIMS", "PACK"] => match self.pack(&request.payload) {
                Ok(all) => return all,
                Err(why) => Err(why),
            },
            ["CLAIMS", "DELETE"] => self.delete(text, now).map(|keys| {
                let words = format!("deleted {} accounts", keys.len());
                json!({ "account": keys.join(" "), "code": 200, "message": words })
            }),
            _ => return Vec::new(),
        };
        if !outcome.as_ref().is_ok_and(serde_json::Value::is_array) {
            self.registry.outputs.push(Output::Asked(json!({
                "path": request.subject, "about": outcome.as_ref().ok().map(|data| &data["account"]),
                "status": if outcome.is_ok() { 200 } else { 500 }, "why": outcome.as_ref().err(),
                "account": client.account, "user": client.user, "address": client.peer.map(|peer| peer.ip()),
            })));
        }
        let members = match outcome {
            Ok(data) => json!({ "data": data }),
            Err(why) => {
                self.registry.outputs.push(Output::Warning(format!("account claims request refused: {why}")));
                json!({ "error": { "code": 500, "description": why } })
            }
        };
        vec![self.server.says(members, now)]
    }

    /// `KEY|JWT` of each account and an empty message; only that to who has the same, by the XOR of their
    /// digests.
    fn pack(&self, theirs: &[u8]) -> Result<Vec<Vec<u8>>, String> {
        let (store, mut ours, mut all) = (&self.registry.store, [0; 32], Vec::new());
        for key in store.keys()? {
            let Some(jwt) = store.load(&key)? else { continue };
            ours.iter_mut().zip(Sha256::digest(&jwt)).for_each(|(sum, byte)| *sum ^= byte);
            all.push(format!("{key}|{jwt}").into_bytes());
        }
        Ok(all.into_iter().filter(|_| ours != theirs).chain([Vec::new()]).collect())
    }

    fn delete(&mut self, jwt: &str, now: u64) -> Result<Vec<String>, String> {
        let (order, trust) = (Token::<Deletion>::decode(jwt)?, &self.registry.trust);
        let is_system = |key: &String| {
            self.registry.entries.get(key).map(|entry| AccountId(entry.number)) == self.system_account
        };
        let keys = &order.nats.accounts;
        let rules = [
            (
                matches!(trust.resolver, Resolver::Directory(Directory { allow_delete: true, .. })),
                "delete must be enabled in server config",
            ),
            (
                order.sub == order.iss && order.is_current(now) && trust.operator_of(&order.iss).is_some(),
                "not trusted",
            ),
            (!keys.is_empty() && keys.iter().all(|key| is_key(key, "A")), "malformed request"),
            (!keys.iter().any(is_system), "not allowed to delete system account"),
        ];
        if let Some((_, words)) = rules.iter().find(|(holds, _)| !holds) {
            return Err((*words).to_owned());
        }
        keys.iter().try_for_each(|key| self.remove(key, now))?;
        Ok(order.nats.accounts)
    }
}
