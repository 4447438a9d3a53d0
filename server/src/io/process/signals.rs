//! Signal handling: reload, lame duck mode, drain and stop.

use crate::audit::Event;
use crate::config::{Config, Exposure};
use crate::io::admin::AdminState;
use crate::io::channels::commands::{Commands, ReloadedSettings};
use crate::io::channels::control::EventMessage;
use crate::io::control_plane;
use crate::io::os::secrets;
use crate::io::telemetry::log;
use crate::io::transport::connection::{FLUSH_TIME_MAX, LINGER_TIME_MAX};
use crate::io::transport::tls::LoadedTls;
use crate::io::workers::credentials::VerifiedSecrets;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::Signals;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::{Duration, Instant};

pub(super) const SIGNALS: [i32; 5] = [SIGTERM, SIGINT, SIGHUP, SIGUSR1, SIGUSR2];
/// How long shards have to react to a stop.
const STOP_TIME_MAX: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(20);

/// Reloads the settings.
pub type Reload<'r> = dyn Fn() -> Result<Reloaded, String> + 'r;

/// The result of reloading the settings.
#[derive(Debug)]
pub struct Reloaded {
    pub changed: ReloadedSettings,
    pub config: Config,
    pub renewal: LoadedTls,
    /// Settings that changed, and their values.
    pub soon: Vec<(String, String)>,
    /// Settings that changed and need a restart.
    pub later: Vec<String>,
}

/// The progress of shutdown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Serving,
    /// Clients are asked to reconnect elsewhere, then closed gradually.
    LameDuck,
    Draining,
    Stopping,
}

/// Turns signals into commands for the shards. It runs on the main thread.
pub(super) struct Supervisor<'e> {
    /// The settings at startup.
    pub config: &'e Config,
    pub commands: &'e Commands,
    pub admin: &'e AdminState,
    pub verified: &'e VerifiedSecrets,
    pub wake_all: &'e dyn Fn(),
    pub reload: &'e Reload<'e>,
    /// The current users and limits.
    pub access: RefCell<Access>,
    pub limits: RefCell<Limits>,
}

impl Supervisor<'_> {
    /// Serves until told to stop. Each shard reports on `ends` how many connections it had to
    /// disconnect; returns their sum.
    pub fn serve(&self, ends: &mpsc::Receiver<usize>, signals: &mut Signals) -> usize {
        let count = self.config.cores.len();
        let mut stage = Stage::Serving;
        let mut limit = Instant::now();
        let (mut left_open, mut done) = (0, 0);
        let mut pending = VecDeque::new();
        while done < count {
            if stage == Stage::Serving {
                // Block until a signal arrives.
                let signal = pending.pop_front().or_else(|| signals.forever().next());
                match signal.unwrap_or(SIGTERM) {
                    SIGHUP => pending.extend(self.reload(signals)),
                    signal => (stage, limit) = self.handle_signal(signal, stage, limit),
                }
                continue;
            }
            match ends.recv_timeout(POLL) {
                Ok(open) => (left_open, done) = (left_open + open, done + 1),
                Err(_) => {
                    for signal in pending.drain(..).chain(signals.pending()) {
                        (stage, limit) = self.handle_signal(signal, stage, limit);
                    }
                    if Instant::now() > limit {
                        if stage == Stage::Stopping {
                            tracing::warn!(
                                "{} shards did not stop in time: exiting without them",
                                count - done
                            );
                            break;
                        }
                        tracing::warn!("the drain timed out: closing the remaining connections");
                        (stage, limit) = self.stop();
                    }
                }
            }
        }
        left_open
    }

    /// Returns the new stage and its deadline.
    fn handle_signal(&self, signal: i32, stage: Stage, limit: Instant) -> (Stage, Instant) {
        match (signal, stage) {
            (SIGHUP, _) => tracing::info!("SIGHUP ignored: the server is shutting down"),
            (SIGUSR1, _) => {
                log::reopen();
                self.admin.control().events.put(EventMessage::Reopen);
            }
            (SIGUSR2, Stage::Serving) => return self.lame_duck(),
            // Kubernetes and systemd send SIGTERM after the stop command that started lame duck mode.
            (SIGTERM, Stage::LameDuck) => tracing::info!("SIGTERM ignored: the server is in lame duck mode"),
            (SIGTERM | SIGINT, Stage::Serving | Stage::LameDuck) => return self.drain(signal),
            (SIGTERM | SIGINT, Stage::Draining) => return self.stop(),
            _ => {}
        }
        (stage, limit)
    }

    /// Reloads the settings, and returns the signals that arrived meanwhile. A reload can be slow: each
    /// changed password hash takes about 100 ms, and there can be hundreds.
    fn reload(&self, signals: &mut Signals) -> Vec<i32> {
        let (mut pending, reload_waiters) = (Vec::new(), std::mem::take(&mut *self.admin.reload_waiters()));
        let wants_shutdown =
            |pending: &[i32]| pending.iter().any(|signal| [SIGTERM, SIGINT, SIGUSR2].contains(signal));
        let reloaded = (self.reload)().and_then(|mut reloaded| {
            let renewal = self.admin.acceptors().check_renewal(&reloaded.renewal, &reloaded.config.links);
            renewal.map_err(|error| error.to_string())?;
            let mut before = self.access.borrow().clone();
            before.take_over_secrets(&reloaded.changed.access, |before, now| {
                pending.extend(signals.pending());
                !wants_shutdown(&pending) && self.verified.is_same_secret(before, now)
            });
            if wants_shutdown(&pending) {
                return Err("the server is shutting down".to_owned());
            }
            reloaded.changed.access.succeed(&before)?;
            reloaded.changed.access.is_audited = before.is_audited;
            reloaded.changed.access.nats_headers = before.nats_headers;
            reloaded.changed.access.span_percent = before.span_percent;
            let mut limits = self.limits.borrow().clone();
            limits.take_over(&reloaded.changed.limits);
            match limits.fault() {
                Some(rule) => {
                    Err(format!("the new settings conflict with settings that need a restart: {rule}"))
                }
                None => Ok((reloaded, limits)),
            }
        });
        let outcome = reloaded.map(|(reloaded, limits)| self.activate(reloaded, limits));
        if let Err(error) = &outcome {
            tracing::error!("Failed to reload server configuration: {error}");
            // The error is omitted because it may quote the file.
            self.admin.control().audit(|| Event::new("server.reload_failed", json!({})));
        }
        reload_waiters.into_iter().for_each(|waiter| drop(waiter.send(outcome.clone())));
        pending
    }

    fn activate(&self, reloaded: Reloaded, limits: Limits) {
        let changed: Vec<&String> = reloaded.soon.iter().map(|(key, _)| key).collect();
        self.admin.control().audit(|| {
            Event::new("server.reload", json!({ "digest": reloaded.config.file.digest, "changed": changed }))
        });
        self.access.borrow_mut().clone_from(&reloaded.changed.access);
        *self.limits.borrow_mut() = limits;
        self.verified.retain_for(&reloaded.changed.access);
        let digest = reloaded.config.file.digest.clone();
        self.admin.change(&reloaded.changed.access, &reloaded.changed.limits, digest);
        apply_security(&reloaded.config, self.config, self.admin);
        self.admin.acceptors().reload(reloaded.renewal);
        if self.config.links.is_enabled {
            self.admin.acceptors().connectors().configure(&reloaded.config.links);
            self.commands.set_links(self.admin.info.bound.links(&reloaded.config, self.admin.acceptors()));
        }
        reloaded.config.links.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        self.commands.change(reloaded.changed);
        (self.wake_all)();
        control_plane::apply_settings(self.admin.control(), &reloaded.config, &self.access.borrow());
        log::change_filter(&reloaded.config.log);
        for (key, value) in reloaded.soon {
            tracing::info!("Reloaded: {key} = {value}");
        }
        for key in reloaded.later {
            tracing::warn!("Reload: {key} changed, but takes effect only after a restart");
        }
        match reloaded.config.file.digest.as_str() {
            "" => tracing::info!("Reloaded server configuration"),
            digest => tracing::info!("Reloaded server configuration ({digest})"),
        }
    }

    /// Publishes a server event, and waits briefly so that it is queued before the links close.
    fn tell_peers(&self, event: &'static str) {
        if self.config.links.is_enabled {
            let (done, wait) = mpsc::channel();
            self.admin.control().events.put(EventMessage::Server(event, done));
            let _dropped = wait.recv_timeout(STOP_TIME_MAX);
            self.admin.control().await_taken(0, STOP_TIME_MAX);
        }
    }

    fn lame_duck(&self) -> (Stage, Instant) {
        let limits = self.limits.borrow();
        let whole = Duration::from_nanos(limits.lame_duck_grace_nanos + limits.lame_duck_nanos);
        tracing::info!("Entering lame duck mode, stop accepting new clients");
        self.admin.draining.store(true, Ordering::Relaxed);
        self.tell_peers("LAMEDUCK");
        self.commands.lame_duck.store(true, Ordering::Relaxed);
        (self.wake_all)();
        // Remaining input is processed for part of the drain time.
        let closing = Duration::from_nanos(limits.drain_nanos_max) + FLUSH_TIME_MAX + LINGER_TIME_MAX;
        (Stage::LameDuck, Instant::now() + whole + closing + STOP_TIME_MAX)
    }

    fn drain(&self, signal: i32) -> (Stage, Instant) {
        let name = if signal == SIGINT { "SIGINT" } else { "SIGTERM" };
        let limit = Duration::from_nanos(self.limits.borrow().drain_nanos_max);
        tracing::info!("Initiating Shutdown... {name}: draining, for at most {limit:?}");
        self.admin.draining.store(true, Ordering::Relaxed);
        self.tell_peers("SHUTDOWN");
        self.commands.drain.store(true, Ordering::Relaxed);
        (self.wake_all)();
        (Stage::Draining, Instant::now() + limit)
    }

    fn stop(&self) -> (Stage, Instant) {
        self.commands.stop.store(true, Ordering::Relaxed);
        (self.wake_all)();
        (Stage::Stopping, Instant::now() + STOP_TIME_MAX)
    }
}

/// Applies the core dump policy and the admin credentials, and warns about unprotected listeners.
pub(super) fn apply_security(config: &Config, at_start: &Config, admin: &AdminState) {
    if config.has_secrets() && at_start.security.core_dumps {
        tracing::warn!("core_dumps: a core dump of this server contains its keys and passwords");
    } else if config.has_secrets()
        && let Err(error) = secrets::seal()
    {
        tracing::warn!("cannot disable core dumps: {error}");
    }
    let mut open = Vec::new();
    for (listener, address, exposure) in config.exposures(at_start) {
        let key = listener.key();
        match exposure {
            Exposure::Open => tracing::warn!("{key}: {address} is open to anyone who can reach it"),
            Exposure::Clear => tracing::warn!("{key}: {address} accepts credentials without TLS"),
        }
        open.extend((exposure == Exposure::Open).then_some(listener));
    }
    admin.apply_security(config.security.admin.clone(), config.guards_admin_readers(at_start), &open);
}
