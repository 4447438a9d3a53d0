//! The admin API's shared state, and the responses that need no shard query.

use super::admission::Admission;
use super::cpu_usage::CpuUsage;
use super::history::History;
use super::liveness::Liveness;
use super::pages::Requests;
use super::queues::QueueMonitor;
use super::replica_wait::{ReplicaWait, Replicas};
use super::security_metrics::SecurityMetrics;
use super::server_info::ServerInfo;
use super::settings::Settings;
use crate::config::Links;
use crate::config::{AdminCredentials, Listener};
use crate::io::channels::commands::ShardQuery;
use crate::io::channels::control::ControlChannels;
use crate::io::telemetry::metrics::{ShardCollector, SharedCounters};
use crate::io::transport::tls::TlsAcceptors;
use prometheus_client::registry::Registry;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::{Counter, Counters};
use ringbolt_shard::{AccountId, PROBLEM_GAUGES, ShardId};
use ringbolt_streams::{Problem, Problems};
use serde_json::json;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime};

pub(super) const TEXT: &str = "text/plain; charset=utf-8";
pub(super) const JSON: &str = "application/json";

const STREAM_PROBLEMS: [(Counter, &str); 7] = [
    (Counter::StreamVolumesFailed, "stream volumes that are damaged or on a failed disk"),
    (Counter::StreamVolumesFull, "stream volumes whose disk is full"),
    (Counter::StreamMessagesLost, "lost stream messages"),
    (Counter::ClusterUnsupported, "records and frames of other nodes that this version cannot decode"),
    (Counter::ClusterLeaderless, "stream replicas without a leader"),
    (Counter::ClusterCatchingUp, "stream replicas that are catching up"),
    (Counter::StreamTaskMemoryFull, "shards that refuse new tasks, because their memory is nearly full"),
];

/// Status, content type and body.
pub(super) type Response = (u16, &'static str, String);

/// Sends queries to shards.
pub trait QueryShards: std::fmt::Debug + Send + Sync {
    /// Does not block. The reply arrives on the query's channel.
    fn query(&self, shard: ShardId, shard_query: ShardQuery);

    /// The link settings that the shards have, if the server has links.
    fn links(&self) -> Option<Arc<Links>> {
        None
    }
}

/// The state shared by the admin API and the control plane.
#[derive(Debug)]
pub struct AdminState {
    registry: Registry,
    pub(super) counters: Vec<Arc<SharedCounters>>,
    pub info: ServerInfo,
    settings: Mutex<Settings>,
    pub(super) started: SystemTime,
    /// The same moment on the monotonic clock, for the uptime.
    pub(super) running_since: Instant,
    pub(super) query_sender: Option<Box<dyn QueryShards>>,
    /// All shards have started.
    pub ready: AtomicBool,
    pub draining: AtomicBool,
    replica_wait: Mutex<ReplicaWait>,
    pub(super) stop: AtomicBool,
    pub(super) requests: Requests,
    usage: Mutex<CpuUsage>,
    history: Mutex<History>,
    admission: Mutex<Admission>,
    /// Requests that wait for the result of the next reload.
    reload_waiters: Mutex<Vec<Sender<Result<(), String>>>>,
    pub(super) security: Arc<SecurityMetrics>,
    pub(super) queues: Arc<QueueMonitor>,
}

impl AdminState {
    pub fn new(
        counters: Vec<Arc<SharedCounters>>,
        info: ServerInfo,
        access: &Access,
        limits: &Limits,
        digest: String,
        query_sender: Option<Box<dyn QueryShards>>,
    ) -> AdminState {
        let mut registry = Registry::with_prefix("ringbolt");
        registry.register_collector(Box::new(ShardCollector::new(counters.clone())));
        let security = Arc::new(SecurityMetrics {
            acceptors: info.acceptors.clone(),
            control: Arc::clone(&info.control),
            ..SecurityMetrics::default()
        });
        registry.register_collector(Box::new(Arc::clone(&security)));
        let queues = Arc::<QueueMonitor>::default();
        registry.register_collector(Box::new(Arc::clone(&queues)));
        AdminState {
            security,
            queues,
            admission: Mutex::new(Admission::new()),
            reload_waiters: Mutex::default(),
            registry,
            history: Mutex::new(History::new(counters.len())),
            counters,
            info,
            settings: Mutex::new(Settings::new(access, limits, digest)),
            started: SystemTime::now(),
            running_since: Instant::now(),
            query_sender,
            ready: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            replica_wait: Mutex::default(),
            stop: AtomicBool::new(false),
            requests: Requests::default(),
            usage: Mutex::new(CpuUsage::new(Instant::now())),
        }
    }

    /// Applies reloaded settings.
    pub fn change(&self, access: &Access, limits: &Limits, digest: String) {
        self.settings().take_over(access, limits, digest);
    }

    /// Sets the admin credentials, whether readers need them, and which listeners accept unauthenticated
    /// clients.
    pub fn apply_security(&self, credentials: AdminCredentials, guards_readers: bool, open: &[Listener]) {
        self.admission().change(credentials, guards_readers);
        for (listener, is_open) in Listener::ALL.iter().zip(&self.security.open) {
            is_open.store(open.contains(listener), Ordering::Relaxed);
        }
    }

    pub(super) fn admission(&self) -> MutexGuard<'_, Admission> {
        self.admission.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn reload_waiters(&self) -> MutexGuard<'_, Vec<Sender<Result<(), String>>>> {
        self.reload_waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn control(&self) -> &Arc<ControlChannels> {
        &self.info.control
    }

    pub fn system_account(&self) -> Option<AccountId> {
        self.settings().system_account.map(AccountId)
    }

    /// An account's display name.
    pub fn account_name(&self, account: &str) -> String {
        self.settings().name_tag(account).to_owned()
    }

    /// Records that an operator's account was loaded, or removed if `name` is `None`.
    pub fn change_account(&self, number: u16, key: &str, name: Option<&String>) {
        self.settings().change_account(number, key, name);
    }

    pub(super) fn links(&self) -> Option<Arc<Links>> {
        self.query_sender.as_ref()?.links()
    }

    pub fn acceptors(&self) -> &TlsAcceptors {
        &self.info.acceptors
    }

    pub(super) fn settings(&self) -> MutexGuard<'_, Settings> {
        self.settings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn shards(&self) -> Range<ShardId> {
        0..self.counters.len() as ShardId
    }

    /// Counters of all shards together.
    pub(super) fn sum(&self) -> Counters {
        let mut sum = Counters::default();
        for shared in &self.counters {
            let counters = shared.load();
            Counter::ALL.iter().for_each(|&counter| sum.add(counter, counters.get(counter)));
        }
        sum
    }

    /// Recent CPU use, in percent of one CPU.
    pub(super) fn cpu_percent(&self) -> f64 {
        self.usage().percent()
    }

    fn usage(&self) -> MutexGuard<'_, CpuUsage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn liveness(&self) -> Liveness {
        Liveness::new(self.counters.len(), Instant::now())
    }

    /// Samples CPU use, the history and, once they have started, the liveness of the shards.
    pub(super) fn observe(&self, liveness: &mut Liveness) {
        self.usage().observe(Instant::now());
        self.history().collect(self.running_since.elapsed().as_secs_f64(), &self.counters);
        if self.ready.load(Ordering::Relaxed) {
            liveness.observe(self.counters.iter().map(|counters| counters.published()), Instant::now());
        } else {
            *liveness = self.liveness();
        }
    }

    /// Fails only if a restart would help. During a drain, finished shards stop updating, and
    /// `drain_time_max` bounds the wait.
    pub(super) fn health(&self, liveness: &Liveness) -> (u16, &'static str, String) {
        match liveness.unresponsive(Instant::now()) {
            Some(shard) if !self.draining.load(Ordering::Relaxed) => {
                let error = format!("shard {shard} is not responding");
                (503, JSON, json!({"status": "unavailable", "error": error}).to_string())
            }
            _ => (200, JSON, json!({"status": "ok"}).to_string()),
        }
    }

    pub fn is_clustered(&self) -> bool {
        self.info.streams.as_ref().is_some_and(|streams| streams.cluster.is_some())
    }

    /// Whether all shards accept clients.
    fn has_started(&self) -> bool {
        self.ready.load(Ordering::Relaxed)
            && (!self.is_clustered() || self.sum().get(Counter::ClusterStarted) == self.counters.len() as u64)
    }

    pub(super) fn metadata_problem(&self) -> Option<String> {
        let is_behind = self.is_clustered() && self.sum().get(Counter::ClusterMetadataCurrent) == 0;
        is_behind.then(|| "JetStream is not current with the meta leader".to_owned())
    }

    /// Why streams are not fully available, if they are not.
    pub(super) fn streams_problem(&self) -> Option<String> {
        self.info.streams.as_ref()?;
        if !self.ready.load(Ordering::Relaxed) {
            return Some("streams are being recovered".to_owned());
        }
        let sum = self.sum();
        let found = STREAM_PROBLEMS.iter().find(|(counter, _)| sum.get(*counter) > 0);
        let of_streams = found.map(|(counter, text)| format!("{text}: {}", sum.get(*counter)));
        let of_streams = of_streams.or_else(|| self.replicas_problem());
        let of_node = Problems::of(PROBLEM_GAUGES.map(|(problem, counter)| (problem, sum.get(counter) > 0)));
        let node_text = format!("this node is unhealthy: {}", of_node.description());
        match of_streams {
            Some(text) if of_node.is_empty() => Some(text),
            Some(text) => Some(format!("{text}; {node_text}")),
            None => of_node.iter().any(Problem::fails_health_check).then_some(node_text),
        }
    }

    /// Why this node's copy of the metadata, or one of its replicas, is not current.
    fn replicas_problem(&self) -> Option<String> {
        let missing = self.sum().get(Counter::ClusterReplicasMissing);
        self.metadata_problem()
            .or_else(|| (missing > 0).then(|| format!("replicas that are absent or behind: {missing}")))
    }

    fn has_awaited_replicas(&self) -> bool {
        let sum = self.sum();
        let replicas = match self.replicas_problem() {
            None => Replicas::Current,
            Some(_) if sum.get(Counter::ClusterCatchingUp) > 0 => Replicas::Copying,
            Some(_) => Replicas::Missing(sum.get(Counter::ClusterReplicasMissing)),
        };
        self.replica_wait.lock().unwrap_or_else(PoisonError::into_inner).observe(replicas, Instant::now())
    }

    /// Answers `/readyz`. With `replicas=current`, a node that has started also waits for its replicas.
    pub(super) fn readiness(&self, replicas: Option<&str>, liveness: &Liveness) -> Response {
        let awaits_replicas = match replicas {
            None => false,
            Some("current") => true,
            Some(_) => return (400, TEXT, "the only value of 'replicas' is 'current'\n".to_owned()),
        };
        let problem = if self.draining.load(Ordering::Relaxed) {
            "draining"
        } else if self.sum().get(Counter::ClusterUnsupported) > 0 {
            "incompatible"
        } else if self.info.acceptors.is_out_of_date() {
            "certificate out of date"
        } else if !self.has_started() {
            "starting"
        } else if liveness.unresponsive(Instant::now()).is_some() {
            "stalled"
        } else if self.is_clustered() && self.sum().get(Counter::ClusterNodes) == 0 {
            // Only members get the metadata. They keep it, so a lost majority leaves them ready.
            "joining"
        } else if awaits_replicas && !self.has_awaited_replicas() {
            "catching up"
        } else {
            return (200, TEXT, "ready\n".to_owned());
        };
        (503, TEXT, format!("{problem}\n"))
    }

    /// Status, content type and body of a path.
    pub(super) fn answer(&self, path: &str, liveness: &Liveness) -> Response {
        let accepts = self.ready.load(Ordering::Relaxed) && !self.draining.load(Ordering::Relaxed);
        match path {
            "/healthz" if self.info.health_is_readiness && !accepts => (
                500,
                JSON,
                json!({"status": "error", "error": "failed to be ready for connections"}).to_string(),
            ),
            "/healthz" => self.health(liveness),
            "/metrics" => {
                let mut body = String::new();
                // Writing to a String fails only if a metric is misdeclared, which a test would see.
                match prometheus_client::encoding::text::encode(&mut body, &self.registry) {
                    Ok(()) => (200, "application/openmetrics-text; version=1.0.0; charset=utf-8", body),
                    Err(error) => (500, TEXT, format!("{error}\n")),
                }
            }
            _ => (404, TEXT, "not found: GET / lists the endpoints\n".to_owned()),
        }
    }
}
