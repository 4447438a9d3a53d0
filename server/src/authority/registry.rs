//! The accounts of an operator that are in force, their numbers, and the links between them. One is loaded
//! when a user or an importer first needs it.

use super::account::{Charter, Wish};
use super::output::{Change, Output};
use super::store::Store;
use super::token::SECOND;
use super::trust::Trust;
use ringbolt_shard::auth::{Access, AccountLink, GLOBAL_ACCOUNT, import_mapping};
use ringbolt_shard::control::ControlCommand;
use ringbolt_streams::AccountLimits;
use std::collections::{BTreeMap, BTreeSet};

const CLOCK_SKEW_SECONDS: i64 = 300;

#[derive(Default, Debug)]
pub struct Entry {
    /// It stays the same as long as the server runs.
    pub number: u16,
    /// Nothing, if it was deleted or never read.
    pub charter: Option<Charter>,
    /// Nothing is granted in it before all shards have reached this.
    pub barrier: u64,
    links: Vec<AccountLink>,
    streams: Option<AccountLimits>,
}

pub struct Registry {
    pub trust: Trust,
    pub store: Box<dyn Store>,
    /// By key; by name, without an operator.
    pub entries: BTreeMap<String, Entry>,
    /// Who has ever wished for something of an account.
    importers: BTreeMap<String, BTreeSet<String>>,
    /// When an activation of an account begins or ends.
    alarms: BTreeSet<(u64, String)>,
    /// Accounts that have changed since the last barrier.
    pub touched: BTreeSet<String>,
    pub outputs: Vec<Output>,
}

impl Registry {
    pub fn new(store: Box<dyn Store>) -> Registry {
        let (trust, entries, importers, alarms, touched, outputs) = Default::default();
        Registry { trust, store, entries, importers, alarms, touched, outputs }
    }

    /// Knows the accounts of the settings, and no others.
    pub fn number_as(&mut self, access: &Access) {
        let all = access
            .accounts()
            .iter()
            .map(|account| (account.name.clone(), Entry { number: account.number, ..Entry::default() }));
        self.entries = all.collect();
    }

    pub fn charter(&self, key: &str) -> Option<&Charter> {
        self.entries.get(key)?.charter.as_ref()
    }

    /// The charter that a JWT is, if a trusted operator has signed it for that account, or for any.
    pub fn check(&self, key: Option<&str>, jwt: &str) -> Result<Charter, String> {
        let charter = Charter::read(jwt.trim())?;
        self.trust
            .operator_of(&charter.token.iss)
            .ok_or("the account is not signed by a trusted operator")?;
        if key.is_some_and(|key| key != charter.token.sub) {
            return Err("the JWT is for another account".to_owned());
        }
        Ok(charter)
    }

    pub fn stored(&self, key: &str) -> Result<Option<Charter>, String> {
        self.store.load(key)?.map(|jwt| self.check(Some(key), &jwt)).transpose()
    }

    /// Whether one that was issued later is known: to take this would undo its revocations. One of a retired
    /// key or a wrong clock must not stand in the way.
    pub fn is_outdated(&self, charter: &Charter, now: u64) -> bool {
        let (key, latest) = (&charter.token.sub, (now / SECOND) as i64 + CLOCK_SKEW_SECONDS);
        let stored = self.stored(key).ok().flatten();
        let mut known = stored.iter().chain(self.charter(key)).map(|known| &known.token);
        known.any(|known| {
            known.iat > charter.token.iat
                && known.iat <= latest
                && self.trust.operator_of(&known.iss).is_some()
        })
    }

    /// Whether an account is in force, or would be if it were there.
    pub fn is_needed(&self, key: &str) -> bool {
        self.entries.contains_key(key) || self.importers.contains_key(key)
    }

    /// All such.
    pub fn needed(&self) -> BTreeSet<String> {
        self.entries
            .keys()
            .chain(self.importers.keys())
            .filter(|key| *key != GLOBAL_ACCOUNT)
            .cloned()
            .collect()
    }

    /// Puts an account in force, and those that it imports from. Returns what was in force before.
    pub fn install(&mut self, charter: Charter, now: u64) -> Option<Charter> {
        let before = self.entries.get_mut(&charter.token.sub).and_then(|entry| entry.charter.take());
        let mut change = if before.is_some() { Change::Updated } else { Change::Loaded };
        let (mut seen, mut next) = (BTreeSet::from([charter.token.sub.clone()]), vec![charter]);
        while let Some(charter) = next.pop() {
            for Wish { exporter, .. } in &charter.imports {
                self.importers.entry(exporter.clone()).or_default().insert(charter.token.sub.clone());
                if self.charter(exporter).is_none() && seen.insert(exporter.clone()) {
                    next.extend(self.stored(exporter).ok().flatten());
                }
            }
            self.enter(charter, std::mem::replace(&mut change, Change::Loaded));
        }
        seen.iter().for_each(|key| self.link_around(key, now));
        before
    }

    fn enter(&mut self, charter: Charter, change: Change) {
        let key = charter.token.sub.clone();
        if !self.entries.contains_key(&key) {
            let Ok(number) = u16::try_from(self.entries.len()) else {
                return self.warn(&key, "out of account numbers: restart the server");
            };
            self.entries.insert(key.clone(), Entry { number, ..Entry::default() });
            self.outputs.push(Output::ToAll(ControlCommand::Account(number, key.clone())));
        }
        if !charter.token.nats.mappings.is_empty() {
            self.warn(&key, "its mappings are not supported yet, and have no effect");
        }
        self.tell_of(&charter, change);
        self.entries.get_mut(&key).expect("it is there by now").charter = Some(charter);
    }

    /// An account is not in force any more. Returns what was.
    pub fn withdraw(&mut self, key: &str, now: u64) -> Option<Charter> {
        let charter = self.entries.get_mut(key)?.charter.take()?;
        self.tell_of(&charter, Change::Deleted);
        self.link_around(key, now);
        Some(charter)
    }

    fn tell_of(&mut self, Charter { token, .. }: &Charter, change: Change) {
        self.touched.insert(token.sub.clone());
        let entry = self.entries.get_mut(&token.sub).expect("it has a number");
        let streams = token.nats.limits.streams().filter(|_| change != Change::Deleted);
        if std::mem::replace(&mut entry.streams, streams) != streams {
            self.outputs.push(Output::ToAll(ControlCommand::Streams(entry.number, streams)));
        }
        self.outputs.push(Output::Account {
            change,
            number: entry.number,
            key: token.sub.clone(),
            name: token.name.clone(),
            issuer: token.iss.clone(),
        });
    }

    pub fn warn(&mut self, key: &str, words: &str) {
        self.outputs.push(Output::Warning(format!("account {key}: {words}")));
    }

    pub fn due(&self) -> Option<u64> {
        self.alarms.first().map(|&(at, _)| at)
    }

    pub fn pass_time(&mut self, now: u64) {
        while self.due().is_some_and(|due| due <= now)
            && let Some((_, key)) = self.alarms.pop_first()
        {
            self.link(&key, now);
        }
    }

    fn link_around(&mut self, key: &str, now: u64) {
        self.link(key, now);
        self.importers.get(key).cloned().iter().flatten().for_each(|importer| self.link(importer, now));
    }

    /// Tells the shards what an account has of others, if that has changed.
    pub fn link(&mut self, key: &str, now: u64) {
        let Some(entry) = self.entries.get(key) else { return };
        let mut links: Vec<AccountLink> = Vec::new();
        for wish in entry.charter.iter().flat_map(|charter| &charter.imports) {
            let times = wish.activation.iter().flat_map(|token| [token.nbf, token.exp]);
            let times = times.map(|seconds| (seconds.max(0) as u64).saturating_mul(SECOND));
            self.alarms.extend(times.filter(|&at| at > now).map(|at| (at, key.to_owned())));
            if self
                .charter(&wish.exporter)
                .is_some_and(|exporter| exporter.exports(wish, key, &self.trust, now))
            {
                let link = import_mapping::link(
                    wish.kind,
                    self.entries[&wish.exporter].number,
                    &wish.subject,
                    entry.number,
                    &wish.name,
                );
                if !links.iter().any(|known| known.repeats(&link)) {
                    links.push(link);
                }
            }
        }
        if links != entry.links {
            self.outputs.push(Output::ToAll(ControlCommand::Imports(entry.number, links.clone())));
            self.touched.insert(key.to_owned());
            self.entries.get_mut(key).expect("it was found").links = links;
        }
    }
}
