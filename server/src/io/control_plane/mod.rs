//! The control plane: threads that decide logins, serve `$SYS` requests and write the audit log. They may
//! block on disks and other hosts; `channels/control.rs` isolates the shards from that.

mod audit_file;
mod auth_thread;
mod events;
mod fetch;
mod remote_streams;
mod resolver_directory;
mod span_export;

use super::admin::{self, AdminState};
use super::channels::control::{
    ControlChannels, ControlReceivers, EventMessage, RemoteStreamChange, SpanMessage,
};
use super::error::{RunError, failed};
use crate::audit::Event;
use crate::auth::trust::Resolver;
use crate::auth::{AuthService, Input, ServerKeys, Settings, Store};
use crate::config::{Config, Listener};
use audit_file::AuditFile;
use remote_streams::RemoteStreamsFile;
use resolver_directory::ResolverDirectory;
use ringbolt_shard::ShardId;
use ringbolt_shard::auth::Access;
use ringbolt_shard::control::ControlCommand;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// How long shutdown waits for the audit log and the export of spans.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);

/// Dropping this finishes the audit log.
pub struct ControlPlane(Arc<ControlChannels>);

pub fn open(
    config: &Config,
    server: &Arc<ServerKeys>,
    state: &Arc<AdminState>,
    receivers: ControlReceivers,
) -> Result<ControlPlane, RunError> {
    let control = state.control();
    let store: Box<dyn Store + Send> = match &config.trust.resolver {
        Resolver::Directory(settings) => {
            Box::new(ResolverDirectory::open(settings).map_err(|reason| failed("resolver", &reason))?)
        }
        Resolver::Memory | Resolver::Url(_) => Box::new(BTreeMap::new()),
    };
    let audit = config.security.audit.as_ref();
    let file = audit.map(AuditFile::open).transpose().map_err(|reason| failed("audit_file", &reason))?;
    control.is_audited.store(audit.is_some(), Ordering::Relaxed);
    control.refuses_unaudited.store(audit.is_some_and(|audit| audit.refuses_when_full), Ordering::Relaxed);
    control.audit(|| started(config));
    let spawn = |name: &str, work: Work| {
        let (server, state) = (Arc::clone(server), Arc::clone(state));
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            // Without these threads, revocations and auditing would silently stop.
            if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(&server, &state))).is_err() {
                super::telemetry::log::flush();
                std::process::abort();
            }
        });
        thread.map(drop).map_err(|error| failed(&format!("cannot start the {name} thread"), &error))
    };
    let (ControlReceivers { auth, monitors: [system, own], events, spans, remote_streams }, shards) =
        (receivers, control.shards());
    spawn(
        "authority",
        Box::new(move |server, state| {
            auth_thread::run(AuthService::new(Arc::clone(server), store, shards), &auth, state);
        }),
    )?;
    spawn("events", Box::new(move |server, state| events::run(file, &events, server, state)))?;
    spawn("system", Box::new(move |server, state| admin::serve_requests(&system, true, server, state)))?;
    spawn("accounts", Box::new(move |server, state| admin::serve_requests(&own, false, server, state)))?;
    if let Some(otlp) = config.security.otlp.clone() {
        spawn("spans", Box::new(move |_, state| span_export::run(&otlp, &spans, state)))?;
    }
    if state.is_clustered() {
        spawn("load", Box::new(|_, state| admin::report_load(state)))?;
    }
    if config.trust.sync_interval_nanos().is_some() {
        spawn("peers", Box::new(|_, state| admin::report_peers(state)))?;
    }
    if let Some(streams) = state.info.streams.as_ref().filter(|_| config.links.is_enabled) {
        let file = RemoteStreamsFile::open(&streams.directory, streams.keys.clone());
        let patterns = file.patterns.iter().filter(|key| key.is_of_leaf() || config.links.gateway.is_some());
        for shard in 0..shards as ShardId {
            control.send_command(shard, ControlCommand::RemoteStreams(patterns.clone().cloned().collect()));
        }
        spawn("remote streams", Box::new(move |_, _| file.keep_current(&remote_streams)))?;
    }
    apply_settings(control, config, &config.access);
    Ok(ControlPlane(Arc::clone(control)))
}

type Work = Box<dyn FnOnce(&Arc<ServerKeys>, &AdminState) + Send>;

/// Sends settings to the auth service. `access` must have the same account numbers as the shards.
pub fn apply_settings(control: &ControlChannels, config: &Config, access: &Access) {
    control.set_cluster_name(&config.links.settings.cluster_name);
    let (trust, access) = (config.trust.clone(), access.clone());
    control.submit(Input::Settings(Box::new(Settings {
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

impl Drop for ControlPlane {
    fn drop(&mut self) {
        let (done, wait) = mpsc::channel();
        self.0.spans.put(SpanMessage::Flush(done.clone()));
        self.0.remote_streams.put(RemoteStreamChange::Flush(done.clone()));
        self.0.events.put(EventMessage::Stop(done));
        let _dropped = wait.recv_timeout(STOP_TIME_MAX);
    }
}
