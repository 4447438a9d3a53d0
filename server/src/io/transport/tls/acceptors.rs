//! The TLS configs of all listeners, which are loaded and reloaded together or not at all.

use super::acceptor::TlsAcceptor;
use super::config::{TlsConfig, stamps};
use super::connectors::Connectors;
use super::layer::TlsLayer;
use crate::config::{ConfigError, Links, Listener, TlsSettings};
use crate::io::transport::layer::LayerFactory;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{io, thread};

/// Configs that are loaded and validated but not active yet.
#[derive(Debug)]
pub struct LoadedTls(BTreeMap<Listener, TlsConfig>);

/// The active configs, shared between clones.
#[derive(Clone, Default, Debug)]
pub struct TlsAcceptors(Arc<Shared>);

#[derive(Default, Debug)]
struct Shared {
    listeners: BTreeMap<Listener, Arc<TlsAcceptor>>,
    connectors: Connectors,
    /// The hosts at which others have been told to verify each listener.
    announced: Mutex<BTreeMap<Listener, Vec<String>>>,
    /// Serialises reloads, so that the file watcher cannot restore settings that a reload has replaced.
    reloading: Mutex<()>,
    reloads: AtomicU64,
    failures: AtomicU64,
    /// The certificates of all listeners have been valid together at some time since the start.
    has_been_valid: AtomicBool,
}

impl LoadedTls {
    /// Reads the files that the settings name.
    pub fn load(settings: &BTreeMap<Listener, TlsSettings>) -> Result<LoadedTls, (Listener, ConfigError)> {
        let load =
            |(&listener, own)| Ok((listener, TlsConfig::load(own).map_err(|error| (listener, error))?));
        settings.iter().map(load).collect::<Result<_, _>>().map(LoadedTls)
    }

    /// Fails if a listener or a dialled link depends on a certificate that is out of date.
    pub fn check_dates(&self, links: &Links) -> Result<(), ConfigError> {
        let mut defects = self.0.values().filter_map(|tls_config| tls_config.lifetimes.defect());
        let defect = defects.next().or_else(|| Connectors::defect(links));
        defect.map_or(Ok(()), |message| Err(ConfigError { key: "tls".to_owned(), message }))
    }

    /// Logs each warning once, even if listeners share files.
    fn warn(&self) {
        let warnings: BTreeSet<&String> =
            self.0.values().flat_map(|tls_config| &tls_config.warnings).collect();
        warnings.into_iter().for_each(|warnings| tracing::warn!("{warnings}"));
    }
}

impl TlsAcceptors {
    pub fn new(first: LoadedTls) -> TlsAcceptors {
        first.warn();
        let has_been_valid = first.0.values().all(|own| own.lifetimes.defect().is_none()).into();
        let listeners = first
            .0
            .into_iter()
            .map(|(listener, tls_config)| (listener, Arc::new(TlsAcceptor::new(tls_config))));
        TlsAcceptors(Arc::new(Shared { listeners: listeners.collect(), has_been_valid, ..Shared::default() }))
    }

    pub fn tls_config(&self, listener: Listener) -> Option<Arc<TlsConfig>> {
        Some(self.0.listeners.get(&listener)?.tls_config())
    }

    /// The configs of dialled links, whose files are watched with those of the listeners.
    pub(crate) fn connectors(&self) -> &Connectors {
        &self.0.connectors
    }

    /// When the first certificate expires that a listener, or a dialled link of its kind, depends on.
    pub fn not_after_seconds(&self, listener: Listener) -> Option<i64> {
        let own = self.tls_config(listener).and_then(|tls_config| tls_config.lifetimes.not_after());
        own.into_iter().chain(self.0.connectors.not_after(listener)).min()
    }

    /// Whether a certificate has been out of date ever since the start. An expiry while the server runs does
    /// not count, because it would take all nodes out of service at once, also for their other listeners.
    pub fn is_out_of_date(&self) -> bool {
        let is_valid = self.0.listeners.values().all(|own| own.tls_config().lifetimes.defect().is_none());
        !(self.0.has_been_valid.fetch_or(is_valid, Ordering::Relaxed) || is_valid)
    }

    /// The layer factory of a listener, if it uses TLS.
    pub fn wrap(&self, listener: Listener) -> Option<LayerFactory> {
        let acceptor = Arc::clone(self.0.listeners.get(&listener)?);
        Some(Arc::new(move |accepted| Box::new(TlsLayer::new(Arc::clone(&acceptor), accepted))))
    }

    /// The number of reloads. Each may have revoked connected clients.
    pub fn reloads(&self) -> u64 {
        self.0.reloads.load(Ordering::Acquire)
    }

    /// How often changed files could not be loaded.
    pub fn failures(&self) -> u64 {
        self.0.failures.load(Ordering::Relaxed)
    }

    /// Initialises the crypto library's per-thread state, which would otherwise stall the first handshake,
    /// and its thread, for 100 ms.
    pub fn warm_up(&self) {
        for acceptor in self.0.listeners.values() {
            // Any error recurs in a handshake, which reports it.
            acceptor
                .tls_config()
                .config
                .crypto_provider()
                .kx_groups
                .iter()
                .for_each(|group| drop(group.start()));
        }
    }

    /// Notes the hosts that a renewed certificate of this listener must still be valid for.
    pub fn set_announced(&self, listener: Listener, hosts: Vec<String>) {
        self.0.announced.lock().unwrap_or_else(PoisonError::into_inner).insert(listener, hosts);
    }

    /// Fails if a reload would replace a certificate with one that is out of date, or that its peers refuse.
    pub fn check_renewal(&self, loaded: &LoadedTls, links: &Links) -> Result<(), ConfigError> {
        self.check_successors(loaded)?;
        self.0.connectors.check_renewal(links)
    }

    pub fn reload(&self, loaded: LoadedTls) {
        let alone = self.0.reloading.lock().unwrap_or_else(PoisonError::into_inner);
        self.activate(loaded);
        drop(alone);
        // The watcher may have loaded newer files since these were read.
        self.reload_if_changed();
    }

    /// Starts a thread that reloads the configs when their files change.
    pub fn watch(&self, every: Option<Duration>) -> io::Result<()> {
        let has_files = !self.0.listeners.is_empty() || !self.0.connectors.is_empty();
        let Some(every) = every.filter(|_| has_files) else { return Ok(()) };
        let acceptors = self.clone();
        let watch = move || loop {
            thread::sleep(every);
            acceptors.reload_if_changed();
            acceptors.0.failures.fetch_add(u64::from(!acceptors.0.connectors.refresh()), Ordering::Relaxed);
        };
        thread::Builder::new().name("tls-watch".to_owned()).spawn(watch).map(drop)
    }

    fn reload_if_changed(&self) {
        let _alone = self.0.reloading.lock().unwrap_or_else(PoisonError::into_inner);
        let all = || self.0.listeners.iter().map(|(&listener, acceptor)| (listener, acceptor.tls_config()));
        let is_current = |tls_config: &TlsConfig| tls_config.stamps == stamps(&tls_config.settings);
        if all().all(|(_, tls_config)| is_current(&tls_config)) {
            return;
        }
        let settings = all().map(|(listener, tls_config)| (listener, tls_config.settings.clone())).collect();
        let loaded = LoadedTls::load(&settings).map_err(|(_, error)| error);
        // Listeners may have read different versions of a changing file, so leave it to the next look.
        if loaded.as_ref().is_ok_and(|loaded| !loaded.0.values().all(is_current)) {
            return;
        }
        match loaded.and_then(|loaded| self.check_successors(&loaded).map(|()| loaded)) {
            Ok(loaded) => {
                self.activate(loaded);
                tracing::info!("Reloaded: TLS files");
            }
            Err(error) => {
                self.0.failures.fetch_add(1, Ordering::Relaxed);
                tracing::error!("Failed to reload TLS files, keeping the previous ones: {error}");
            }
        }
    }

    fn check_successors(&self, loaded: &LoadedTls) -> Result<(), ConfigError> {
        let announced = self.0.announced.lock().unwrap_or_else(PoisonError::into_inner);
        for (&listener, next) in &loaded.0 {
            let Some(active) = self.tls_config(listener) else { continue };
            active.lifetimes.check_successor(&next.lifetimes)?;
            let hosts = announced.get(&listener).map_or(&[][..], Vec::as_slice);
            match listener {
                Listener::Cluster => active.identity.check_successor_of_node(&next.identity)?,
                _ => active.identity.check_successor(&next.identity, hosts)?,
            }
        }
        Ok(())
    }

    fn activate(&self, loaded: LoadedTls) {
        assert!(loaded.0.keys().eq(self.0.listeners.keys()), "a reload cannot add or remove TLS");
        loaded.warn();
        loaded
            .0
            .into_iter()
            .for_each(|(listener, tls_config)| self.0.listeners[&listener].replace(tls_config));
        self.0.reloads.fetch_add(u64::from(!self.0.listeners.is_empty()), Ordering::Release);
    }
}
