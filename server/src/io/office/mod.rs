//! The office: threads beside the shards that decide on logins, answer the system account, and keep the audit
//! log. They may wait for disks and other hosts; `post.rs` keeps that from the shards.

mod audit_file;
mod authority;
mod directory;
mod events;
mod fetch;

use super::admin::{self, AdminState};
use super::post::{Post, Told, Trays};
use super::run_error::{RunError, failed};
use crate::audit::Event;
use crate::authority::trust::Resolver;
use crate::authority::{Authority, Input, Server, Settings, Store};
use crate::config::{Config, Listener};
use audit_file::AuditFile;
use directory::Folder;
use ringbolt_shard::auth::Access;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// How long an orderly end waits for the audit log.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);

/// When it is dropped, the audit log is ended.
pub struct Office(Arc<Post>);

pub fn open(
    config: &Config,
    server: &Arc<Server>,
    state: &Arc<AdminState>,
    trays: Trays,
) -> Result<Office, RunError> {
    let post = state.post();
    let store: Box<dyn Store + Send> = match &config.trust.resolver {
        Resolver::Directory(settings) => {
            Box::new(Folder::open(settings).map_err(|why| failed("resolver", &why))?)
        }
        Resolver::Memory | Resolver::Url(_) => Box::new(BTreeMap::new()),
    };
    let audit = config.security.audit.as_ref();
    let file = audit.map(AuditFile::open).transpose().map_err(|why| failed("audit_file", &why))?;
    post.is_audited.store(audit.is_some(), Ordering::Relaxed);
    post.refuses_unaudited.store(audit.is_some_and(|audit| audit.refuses_when_full), Ordering::Relaxed);
    post.audit(|| started(config));
    let spawn = |name: &str, work: Work| {
        let (server, state) = (Arc::clone(server), Arc::clone(state));
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            // Without one of them nobody would be revoked, or recorded.
            if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(&server, &state))).is_err() {
                super::log::flush();
                std::process::abort();
            }
        });
        thread.map(drop).map_err(|error| failed(&format!("cannot start the {name} thread"), &error))
    };
    let (Trays { authority, monitors: [system, own], events }, shards) = (trays, post.shards());
    spawn(
        "authority",
        Box::new(move |server, state| {
            authority::run(Authority::new(Arc::clone(server), store, shards), &authority, state);
        }),
    )?;
    spawn("events", Box::new(move |server, state| events::run(file, &events, server, state)))?;
    spawn("system", Box::new(move |server, state| admin::serve_requests(&system, true, server, state)))?;
    spawn("accounts", Box::new(move |server, state| admin::serve_requests(&own, false, server, state)))?;
    instruct(post, config, &config.access);
    Ok(Office(Arc::clone(post)))
}

type Work = Box<dyn FnOnce(&Arc<Server>, &AdminState) + Send>;

/// Has the authority take these settings. `access` is numbered as the shards have it.
pub fn instruct(post: &Post, config: &Config, access: &Access) {
    let (trust, access) = (config.trust.clone(), access.clone());
    post.submit(Input::Settings(Box::new(Settings {
        trust,
        access,
        hello_timeout_nanos: config.hello_timeout_nanos,
    })));
}

fn started(config: &Config) -> Event {
    let listener = |which: Listener| {
        Some((
            which.key(),
            json!({ "address": config.address_of(which)?, "tls": config.tls.contains_key(&which) }),
        ))
    };
    let listeners: BTreeMap<_, _> = Listener::ALL.into_iter().filter_map(listener).collect();
    let version = env!("CARGO_PKG_VERSION");
    Event::new(
        "server.start",
        json!({ "version": version, "digest": config.file.digest, "listeners": listeners }),
    )
}

impl Drop for Office {
    fn drop(&mut self) {
        let (done, wait) = mpsc::channel();
        self.0.events.put(Told::Stop(done));
        let _dropped = wait.recv_timeout(STOP_TIME_MAX);
    }
}
