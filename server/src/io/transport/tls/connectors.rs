//! The last good TLS config of each link that this server dials.
//!
//! A dial reads its files afresh, so that a renewal needs no reload. Without a config to fall back on, an
//! expired or half-written file would then cut off a node whose listeners have refused that file. Configs are
//! kept from the start, because a node may not dial until long after the files have changed.

use super::config::stamps;
use super::connector::Connector;
use crate::config::{ConfigError, DialOptions, Links, Listener};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// No file is read while the lock is held.
#[derive(Default, Debug)]
pub struct Connectors(Mutex<Vec<Kept>>);

#[derive(Clone, Debug)]
struct Kept {
    /// The listener for links of this kind.
    kind: Listener,
    options: DialOptions,
    connector: Connector,
    /// Why the files were refused, if they still are.
    fault: Option<String>,
}

impl Connectors {
    /// Keeps a config for each of these links, and forgets the others.
    pub fn configure(&self, links: &Links) {
        let mut all: Vec<Kept> = Vec::new();
        for (kind, options) in dials(links) {
            if all.iter().any(|kept| kept.kind == kind && kept.is_for(options)) {
                continue;
            }
            // The dial reports an error.
            let Ok(connector) = self.load(options) else { continue };
            let mut listeners = links.routes.iter().chain(&links.gateways);
            if !listeners.any(|own| own.tls.files().eq(options.tls.files())) {
                connector.lifetimes.warnings().for_each(|warning| tracing::warn!("{warning}"));
            }
            all.push(Kept { kind, options: options.clone(), connector, fault: None });
        }
        *self.lock() = all;
    }

    /// The config in the files, or the last good one.
    pub fn load(&self, options: &DialOptions) -> Result<Connector, ConfigError> {
        let mut result = Connector::load(options);
        for kept in self.lock().iter_mut().filter(|kept| kept.is_for(options)) {
            match result.and_then(|next| kept.check_successor(&next).map(|()| next)) {
                Ok(next) => (kept.connector, kept.fault) = (next, None),
                Err(error) => {
                    if kept.fault.replace(error.to_string()) != kept.fault {
                        tracing::error!(
                            "Failed to reload TLS files of a link, keeping the previous ones: {error}"
                        );
                    }
                }
            }
            result = Ok(kept.connector.clone());
        }
        result
    }

    /// Fails if a reload would make a link use a worse certificate than it has.
    pub(super) fn check_renewal(&self, links: &Links) -> Result<(), ConfigError> {
        for (_, options) in dials(links) {
            let Ok(next) = Connector::load(options) else { continue };
            let all = self.lock();
            let mut before = all.iter().filter(|kept| kept.options.tls.files().eq(options.tls.files()));
            before.try_for_each(|kept| kept.check_successor(&next))?;
        }
        Ok(())
    }

    /// Describes a certificate in the files of these links that is out of date.
    pub(super) fn defect(links: &Links) -> Option<String> {
        dials(links).find_map(|(_, options)| Connector::load(options).ok()?.lifetimes.defect())
    }

    /// Reads the files that have changed. Returns whether all are good.
    pub(super) fn refresh(&self) -> bool {
        let all = self.lock().clone();
        let is_due =
            |kept: &&Kept| kept.fault.is_some() || kept.connector.stamps != stamps(&kept.options.tls);
        for kept in all.iter().filter(is_due) {
            let _is_logged = self.load(&kept.options);
        }
        self.lock().iter().all(|kept| kept.fault.is_none())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// The earliest expiry in the files of this kind of link.
    pub(super) fn not_after(&self, kind: Listener) -> Option<i64> {
        let all = self.lock();
        all.iter()
            .filter(|kept| kept.kind == kind)
            .filter_map(|kept| kept.connector.lifetimes.not_after())
            .min()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Kept>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Kept {
    /// Only the other end knows which names and CAs it accepts from a leaf node or a gateway.
    fn check_successor(&self, next: &Connector) -> Result<(), ConfigError> {
        self.connector.lifetimes.check_successor(&next.lifetimes)?;
        match self.kind {
            Listener::Cluster => self.connector.identity.check_successor_of_node(&next.identity),
            _ => Ok(()),
        }
    }

    fn is_for(&self, options: &DialOptions) -> bool {
        self.options.tls == options.tls && self.options.is_insecure == options.is_insecure
    }
}

fn dials(links: &Links) -> impl Iterator<Item = (Listener, &DialOptions)> {
    let routes = links.routes.iter().map(|options| (Listener::Cluster, options));
    let gateways = links.gateways.iter().chain(&links.remote_gateways).map(|it| (Listener::Gateway, it));
    let leaves = links.remotes.iter().map(|options| (Listener::Leaf, options));
    routes.chain(gateways).chain(leaves).filter(|(_, options)| options.requires_tls)
}
