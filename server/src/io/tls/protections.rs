//! TLS of all listeners: read as a whole, and renewed as a whole or not at all.

use super::layer::TlsLayer;
use super::protection::Protection;
use super::terms::{Terms, stamps};
use crate::config::{ConfigError, Listener, TlsSettings};
use crate::io::layer::Wrap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{io, thread};

/// What was read and checked, and is not in force yet.
#[derive(Debug)]
pub struct Renewal(BTreeMap<Listener, Terms>);

/// Those in force. Clones share them.
#[derive(Clone, Default, Debug)]
pub struct Protections(Arc<Shared>);

#[derive(Default, Debug)]
struct Shared {
    listeners: BTreeMap<Listener, Arc<Protection>>,
    /// One renews at a time: the watch must not put back settings that a reload has replaced.
    renewing: Mutex<()>,
    renewals: AtomicU64,
    failures: AtomicU64,
}

impl Renewal {
    /// Reads the files that the settings name.
    pub fn load(settings: &BTreeMap<Listener, TlsSettings>) -> Result<Renewal, (Listener, ConfigError)> {
        let load = |(&listener, own)| Ok((listener, Terms::load(own).map_err(|error| (listener, error))?));
        settings.iter().map(load).collect::<Result<_, _>>().map(Renewal)
    }

    /// Says what is not wrong, and might be better; once, though listeners share files.
    fn advise(&self) {
        let advice: BTreeSet<&String> = self.0.values().flat_map(|terms| &terms.advice).collect();
        advice.into_iter().for_each(|advice| tracing::warn!("{advice}"));
    }
}

impl Protections {
    pub fn new(first: Renewal) -> Protections {
        first.advise();
        let listeners =
            first.0.into_iter().map(|(listener, terms)| (listener, Arc::new(Protection::new(terms))));
        Protections(Arc::new(Shared { listeners: listeners.collect(), ..Shared::default() }))
    }

    pub fn terms(&self, listener: Listener) -> Option<Arc<Terms>> {
        Some(self.0.listeners.get(&listener)?.terms())
    }

    /// Makes the layers of a listener's connections, if it has TLS.
    pub fn wrap(&self, listener: Listener) -> Option<Wrap> {
        let protection = Arc::clone(self.0.listeners.get(&listener)?);
        Some(Arc::new(move |accepted| Box::new(TlsLayer::new(Arc::clone(&protection), accepted))))
    }

    /// How often they were renewed: each time, clients that are connected may have been revoked.
    pub fn renewals(&self) -> u64 {
        self.0.renewals.load(Ordering::Acquire)
    }

    /// How often files that had changed could not be used.
    pub fn failures(&self) -> u64 {
        self.0.failures.load(Ordering::Relaxed)
    }

    /// Has the library make ready what it needs once in each thread: in the first handshake that would keep
    /// others waiting for a tenth of a second.
    pub fn warm_up(&self) {
        for protection in self.0.listeners.values() {
            // What fails here fails in a handshake too, which says so.
            protection
                .terms()
                .config
                .crypto_provider()
                .kx_groups
                .iter()
                .for_each(|group| drop(group.start()));
        }
    }

    pub fn renew(&self, renewal: Renewal) {
        let alone = self.0.renewing.lock().unwrap_or_else(PoisonError::into_inner);
        self.put_in_force(renewal);
        drop(alone);
        // It was read a while ago, and the watch may have seen newer files since.
        self.renew_if_changed();
    }

    /// Starts a thread that renews them whenever their files have changed.
    pub fn watch(&self, every: Option<Duration>) -> io::Result<()> {
        let Some(every) = every.filter(|_| !self.0.listeners.is_empty()) else { return Ok(()) };
        let protections = self.clone();
        let watch = move || loop {
            thread::sleep(every);
            protections.renew_if_changed();
        };
        thread::Builder::new().name("tls-watch".to_owned()).spawn(watch).map(drop)
    }

    fn renew_if_changed(&self) {
        let _alone = self.0.renewing.lock().unwrap_or_else(PoisonError::into_inner);
        let all = || self.0.listeners.iter().map(|(&listener, protection)| (listener, protection.terms()));
        if all().all(|(_, terms)| terms.stamps == stamps(&terms.settings)) {
            return;
        }
        match Renewal::load(&all().map(|(listener, terms)| (listener, terms.settings.clone())).collect()) {
            Ok(renewal) => {
                self.put_in_force(renewal);
                tracing::info!("Reloaded: TLS files");
            }
            Err((_, error)) => {
                self.0.failures.fetch_add(1, Ordering::Relaxed);
                tracing::error!("Failed to reload TLS files, keeping the previous ones: {error}");
            }
        }
    }

    fn put_in_force(&self, renewal: Renewal) {
        assert!(renewal.0.keys().eq(self.0.listeners.keys()), "a listener has TLS from its start, or never");
        renewal.advise();
        renewal.0.into_iter().for_each(|(listener, terms)| self.0.listeners[&listener].replace(terms));
        self.0.renewals.fetch_add(u64::from(!self.0.listeners.is_empty()), Ordering::Release);
    }
}
