//! The loaded accounts, their numbers and the links between them. An account is loaded when a user or an
//! importer first needs it.

use super::jwt::account_validation::{AccountImport, AccountJwt};
use super::jwt::token::SECOND;
use super::output::{Change, Output};
use super::store::Store;
use super::trust::Trust;
use ringbolt_shard::auth::account_policy::AccountPolicy;
use ringbolt_shard::auth::jwt_authority::JwtAuthority;
use ringbolt_shard::auth::{Access, AccountLink, GLOBAL_ACCOUNT, import_mapping};
use ringbolt_shard::control::ControlCommand;
use ringbolt_streams::AccountLimits;
use std::collections::{BTreeMap, BTreeSet};

const CLOCK_SKEW_SECONDS: i64 = 300;

#[derive(Default, Debug)]
pub struct Entry {
    /// Stable for the life of the process.
    pub number: u16,
    /// `None` if the account was deleted or never loaded.
    pub account_jwt: Option<AccountJwt>,
    /// Logins wait until all shards have reached this barrier.
    pub barrier: u64,
    links: Vec<AccountLink>,
    streams: Option<AccountLimits>,
    policy: AccountPolicy,
    authority: Option<JwtAuthority>,
}

pub struct Registry {
    pub trust: Trust,
    pub store: Box<dyn Store>,
    /// By public key in operator mode, otherwise by name.
    pub entries: BTreeMap<String, Entry>,
    /// For each exporter, the accounts that have ever imported from it.
    importers: BTreeMap<String, BTreeSet<String>>,
    /// The times at which an account's activation tokens become valid or expire.
    timers: BTreeSet<(u64, String)>,
    /// Accounts that have changed since the last barrier.
    pub touched: BTreeSet<String>,
    /// Accounts that have had clustered streams.
    pub stream_accounts: BTreeSet<String>,
    pub outputs: Vec<Output>,
}

impl Registry {
    pub fn new(store: Box<dyn Store>) -> Registry {
        let (trust, entries, importers, timers, touched, stream_accounts, outputs) = Default::default();
        Registry { trust, store, entries, importers, timers, touched, stream_accounts, outputs }
    }

    /// Replaces all entries with the accounts in the settings.
    pub fn load_configured(&mut self, access: &Access) {
        let all = access
            .accounts()
            .iter()
            .map(|account| (account.name.clone(), Entry { number: account.number, ..Entry::default() }));
        self.entries = all.collect();
    }

    pub fn account_jwt(&self, key: &str) -> Option<&AccountJwt> {
        self.entries.get(key)?.account_jwt.as_ref()
    }

    /// Validates an account JWT and its operator. If `key` is given, the JWT must be for that account.
    pub fn check(&self, key: Option<&str>, jwt: &str) -> Result<AccountJwt, String> {
        let account_jwt = AccountJwt::read(jwt.trim())?;
        self.trust
            .operator_of(&account_jwt.token.iss)
            .ok_or("the account is not signed by a trusted operator")?;
        if key.is_some_and(|key| key != account_jwt.token.sub) {
            return Err("the JWT is for another account".to_owned());
        }
        Ok(account_jwt)
    }

    pub fn stored(&self, key: &str) -> Result<Option<AccountJwt>, String> {
        self.store.load(key)?.map(|jwt| self.check(Some(key), &jwt)).transpose()
    }

    /// Whether a newer JWT is known, whose revocations this one would undo. JWTs from a retired key or with a
    /// future issue time do not count.
    pub fn is_outdated(&self, account_jwt: &AccountJwt, now: u64) -> bool {
        let (key, latest) = (&account_jwt.token.sub, (now / SECOND) as i64 + CLOCK_SKEW_SECONDS);
        let stored = self.stored(key).ok().flatten();
        let mut known = stored.iter().chain(self.account_jwt(key)).map(|known| &known.token);
        known.any(|known| {
            known.iat > account_jwt.token.iat
                && known.iat <= latest
                && self.trust.operator_of(&known.iss).is_some()
        })
    }

    /// Whether a peer's JWT should replace the stored one. Equal times do not count, or two nodes would keep
    /// exchanging their JWTs.
    pub fn is_newer(&self, account_jwt: &AccountJwt, now: u64) -> bool {
        let (issued, latest) = (account_jwt.token.iat, (now / SECOND) as i64 + CLOCK_SKEW_SECONDS);
        let stored = self.stored(&account_jwt.token.sub).ok().flatten();
        stored.is_none_or(|stored| issued != stored.token.iat && issued <= latest)
            && !self.is_outdated(account_jwt, now)
    }

    /// Whether an account is registered, or an import, a stream or a leaf remote refers to it.
    pub fn is_needed(&self, key: &str) -> bool {
        self.entries.contains_key(key)
            || self.importers.contains_key(key)
            || self.stream_accounts.contains(key)
            || self.trust.remote_accounts.iter().any(|own| own == key)
    }

    /// All accounts for which [`Registry::is_needed`] is true.
    pub fn needed(&self) -> BTreeSet<String> {
        self.entries
            .keys()
            .chain(self.importers.keys())
            .chain(&self.stream_accounts)
            .chain(&self.trust.remote_accounts)
            .filter(|key| *key != GLOBAL_ACCOUNT)
            .cloned()
            .collect()
    }

    /// Activates an account and its exporters. Returns the previous JWT.
    pub fn install(&mut self, account_jwt: AccountJwt, now: u64) -> Option<AccountJwt> {
        let before = self.entries.get_mut(&account_jwt.token.sub).and_then(|entry| entry.account_jwt.take());
        let mut change = if before.is_some() { Change::Updated } else { Change::Loaded };
        let (mut seen, mut next) = (BTreeSet::from([account_jwt.token.sub.clone()]), vec![account_jwt]);
        while let Some(account_jwt) = next.pop() {
            for AccountImport { exporter, .. } in &account_jwt.imports {
                self.importers.entry(exporter.clone()).or_default().insert(account_jwt.token.sub.clone());
                if self.account_jwt(exporter).is_none() && seen.insert(exporter.clone()) {
                    next.extend(self.stored(exporter).ok().flatten());
                }
            }
            self.enter(account_jwt, std::mem::replace(&mut change, Change::Loaded));
        }
        seen.iter().for_each(|key| self.relink_with_importers(key, now));
        before
    }

    fn enter(&mut self, account_jwt: AccountJwt, change: Change) {
        let key = account_jwt.token.sub.clone();
        if !self.entries.contains_key(&key) {
            let Ok(number) = u16::try_from(self.entries.len()) else {
                return self.warn(&key, "out of account numbers: restart the server");
            };
            self.entries.insert(key.clone(), Entry { number, ..Entry::default() });
            self.outputs.push(Output::ToAll(ControlCommand::Account(number, key.clone())));
        }
        self.report_change(&account_jwt, change);
        self.entries.get_mut(&key).expect("inserted above").account_jwt = Some(account_jwt);
    }

    /// Deactivates an account and returns its JWT.
    pub fn withdraw(&mut self, key: &str, now: u64) -> Option<AccountJwt> {
        let account_jwt = self.entries.get_mut(key)?.account_jwt.take()?;
        self.report_change(&account_jwt, Change::Deleted);
        self.relink_with_importers(key, now);
        Some(account_jwt)
    }

    fn report_change(&mut self, account_jwt: &AccountJwt, change: Change) {
        let AccountJwt { token, policy, .. } = account_jwt;
        self.touched.insert(token.sub.clone());
        let entry = self.entries.get_mut(&token.sub).expect("the account is registered");
        // This comes first, so that no schedule of a revoked user fires once the account has streams.
        let authority = account_jwt.authority(&self.trust);
        if entry.authority.as_ref() != Some(&authority) {
            entry.authority = Some(authority.clone());
            self.outputs.push(Output::ToAll(ControlCommand::JwtAuthority(entry.number, Box::new(authority))));
        }
        let streams = token.nats.limits.streams().filter(|_| change != Change::Deleted);
        if std::mem::replace(&mut entry.streams, streams) != streams {
            self.outputs.push(Output::ToAll(ControlCommand::Streams(entry.number, streams)));
        }
        let policy = if change == Change::Deleted { &AccountPolicy::default() } else { policy };
        if entry.policy != *policy {
            entry.policy.clone_from(policy);
            self.outputs.push(Output::ToAll(ControlCommand::Policy(entry.number, Box::new(policy.clone()))));
        }
        self.outputs.push(Output::Account {
            change,
            number: entry.number,
            key: token.sub.clone(),
            name: token.name.clone(),
            issuer: token.iss.clone(),
        });
    }

    pub fn warn(&mut self, key: &str, warning: &str) {
        self.outputs.push(Output::Warning(format!("account {key}: {warning}")));
    }

    pub fn due(&self) -> Option<u64> {
        self.timers.first().map(|&(at, _)| at)
    }

    pub fn run_timers(&mut self, now: u64) {
        while self.due().is_some_and(|due| due <= now)
            && let Some((_, key)) = self.timers.pop_first()
        {
            self.link(&key, now);
        }
    }

    fn relink_with_importers(&mut self, key: &str, now: u64) {
        self.link(key, now);
        self.importers.get(key).cloned().iter().flatten().for_each(|importer| self.link(importer, now));
    }

    /// Recomputes an account's imports, and sends them to the shards if they changed.
    pub fn link(&mut self, key: &str, now: u64) {
        let Some(entry) = self.entries.get(key) else { return };
        let mut links: Vec<AccountLink> = Vec::new();
        for import in entry.account_jwt.iter().flat_map(|account_jwt| &account_jwt.imports) {
            let times = import.activation.iter().flat_map(|token| [token.nbf, token.exp]);
            let times = times.map(|seconds| (seconds.max(0) as u64).saturating_mul(SECOND));
            self.timers.extend(times.filter(|&at| at > now).map(|at| (at, key.to_owned())));
            if let Some(exporter) = self.account_jwt(&import.exporter)
                && exporter.exports(import, key, &self.trust, now)
            {
                let link = import_mapping::link(
                    import.kind,
                    self.entries[&import.exporter].number,
                    &import.subject,
                    entry.number,
                    &import.name,
                );
                if !links.iter().any(|known| known.repeats(&link)) {
                    links.push(AccountLink { allows_trace: exporter.allows_trace(import), ..link });
                }
            }
        }
        if links != entry.links {
            self.outputs.push(Output::ToAll(ControlCommand::Imports(entry.number, links.clone())));
            self.touched.insert(key.to_owned());
            self.entries.get_mut(key).expect("looked up above").links = links;
        }
    }
}
