//! What the admin address knows, and the answers that it gives without asking a shard.

use super::facts::ServerFacts;
use super::pages::Requests;
use super::pulse::Pulse;
use super::safety::Safety;
use super::settings::Settings;
use super::usage::Usage;
use crate::config::{AdminCredentials, Listener};
use crate::io::metrics::{ShardCollector, SharedCounters};
use crate::io::post::Post;
use crate::io::shard_loop::Inquiry;
use crate::io::tls::Protections;
use prometheus_client::registry::Registry;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::{Counter, Counters};
use ringbolt_shard::{AccountId, ShardId};
use serde_json::json;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime};

pub(super) const TEXT: &str = "text/plain; charset=utf-8";
pub(super) const JSON: &str = "application/json";

const STREAM_TROUBLES: [(Counter, &str); 3] = [
    (Counter::StreamVolumesFailed, "stream volumes that are damaged or on a failed disk"),
    (Counter::StreamVolumesFull, "stream volumes whose disk is full"),
    (Counter::StreamMessagesLost, "lost stream messages"),
];

/// Status, content type and body.
pub(super) type Answer = (u16, &'static str, String);

/// Asks the shards what only they know.
pub trait Inquire: std::fmt::Debug + Send + Sync {
    /// Begins to ask a shard; the answer comes on `answer`.
    fn ask(&self, shard: ShardId, inquiry: Inquiry);
}

/// What the admin address answers from.
#[derive(Debug)]
pub struct AdminState {
    registry: Registry,
    pub(super) counters: Vec<Arc<SharedCounters>>,
    pub(super) facts: ServerFacts,
    settings: Mutex<Settings>,
    pub(super) started: SystemTime,
    /// The same moment on the monotonic clock, for the uptime.
    pub(super) running_since: Instant,
    pub(super) inquirer: Option<Box<dyn Inquire>>,
    /// All shards serve.
    pub ready: AtomicBool,
    pub draining: AtomicBool,
    pub(super) stop: AtomicBool,
    pub(super) requests: Requests,
    usage: Mutex<Usage>,
    credentials: Mutex<AdminCredentials>,
    /// Who waits to hear how the next reload went.
    reloaders: Mutex<Vec<Sender<Result<(), String>>>>,
    pub(super) safety: Arc<Safety>,
}

impl AdminState {
    pub fn new(
        counters: Vec<Arc<SharedCounters>>,
        facts: ServerFacts,
        access: &Access,
        limits: &Limits,
        digest: String,
        inquirer: Option<Box<dyn Inquire>>,
    ) -> AdminState {
        let mut registry = Registry::with_prefix("ringbolt");
        registry.register_collector(Box::new(ShardCollector::new(counters.clone())));
        let safety = Arc::new(Safety {
            protections: facts.protections.clone(),
            post: Arc::clone(&facts.post),
            ..Safety::default()
        });
        registry.register_collector(Box::new(Arc::clone(&safety)));
        AdminState {
            safety,
            credentials: Mutex::default(),
            reloaders: Mutex::default(),
            registry,
            counters,
            facts,
            settings: Mutex::new(Settings::new(access, limits, digest)),
            started: SystemTime::now(),
            running_since: Instant::now(),
            inquirer,
            ready: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            stop: AtomicBool::new(false),
            requests: Requests::default(),
            usage: Mutex::new(Usage::new(Instant::now())),
        }
    }

    /// Settings were read again.
    pub fn change(&self, access: &Access, limits: &Limits, digest: String) {
        self.settings().take_over(access, limits, digest);
    }

    /// What operators show from now on, and the listeners that are open to anyone.
    pub fn secure(&self, credentials: AdminCredentials, open: &[Listener]) {
        *self.credentials() = credentials;
        for (listener, is_open) in Listener::ALL.iter().zip(&self.safety.open) {
            is_open.store(open.contains(listener), Ordering::Relaxed);
        }
    }

    pub(super) fn credentials(&self) -> MutexGuard<'_, AdminCredentials> {
        self.credentials.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn reloaders(&self) -> MutexGuard<'_, Vec<Sender<Result<(), String>>>> {
        self.reloaders.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn post(&self) -> &Arc<Post> {
        &self.facts.post
    }

    pub fn system_account(&self) -> Option<AccountId> {
        self.settings().system_account.map(AccountId)
    }

    /// What people call an account.
    pub fn account_name(&self, account: &str) -> String {
        self.settings().name_tag(account).to_owned()
    }

    /// An account of an operator is in force by that name, or no more.
    pub fn change_account(&self, number: u16, key: &str, name: Option<&String>) {
        self.settings().change_account(number, key, name);
    }

    pub fn protections(&self) -> &Protections {
        &self.facts.protections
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

    /// Time on cores of late, in hundredths of one.
    pub(super) fn cpu_percent(&self) -> f64 {
        self.usage().percent()
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn pulse(&self) -> Pulse {
        Pulse::new(self.counters.len(), Instant::now())
    }

    /// Takes every shard's pulse. Before they serve they have none.
    pub(super) fn observe(&self, pulse: &mut Pulse) {
        self.usage().observe(Instant::now());
        if self.ready.load(Ordering::Relaxed) {
            pulse.observe(self.counters.iter().map(|counters| counters.published()), Instant::now());
        } else {
            *pulse = self.pulse();
        }
    }

    /// Whether a restart would help. While draining, a shard that is done falls silent before the
    /// others are, and `drain_time_max` bounds the whole.
    pub(super) fn health(&self, pulse: &Pulse) -> (u16, &'static str, String) {
        match pulse.silent(Instant::now()) {
            Some(shard) if !self.draining.load(Ordering::Relaxed) => {
                let error = format!("shard {shard} is not responding");
                (503, JSON, json!({"status": "unavailable", "error": error}).to_string())
            }
            _ => (200, JSON, json!({"status": "ok"}).to_string()),
        }
    }

    /// What keeps streams from being served in full.
    pub(super) fn streams_trouble(&self) -> Option<String> {
        self.facts.streams.as_ref()?;
        if !self.ready.load(Ordering::Relaxed) {
            return Some("streams are being recovered".to_owned());
        }
        let sum = self.sum();
        let (counter, words) = STREAM_TROUBLES.iter().find(|(counter, _)| sum.get(*counter) > 0)?;
        Some(format!("{words}: {}", sum.get(*counter)))
    }

    /// Status, content type and body of a path.
    pub(super) fn answer(&self, path: &str, pulse: &Pulse) -> Answer {
        let accepts = self.ready.load(Ordering::Relaxed) && !self.draining.load(Ordering::Relaxed);
        match path {
            "/healthz" if self.facts.health_is_readiness && !accepts => (
                500,
                JSON,
                json!({"status": "error", "error": "failed to be ready for connections"}).to_string(),
            ),
            "/healthz" => self.health(pulse),
            "/readyz" if self.draining.load(Ordering::Relaxed) => (503, TEXT, "draining\n".to_owned()),
            "/readyz" if self.ready.load(Ordering::Relaxed) => (200, TEXT, "ready\n".to_owned()),
            "/readyz" => (503, TEXT, "starting\n".to_owned()),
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
