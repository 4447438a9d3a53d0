//! The life of a running server: signals, and the stages of its end.

use super::admin::AdminState;
use super::connection::{FLUSH_TIME_MAX, LINGER_TIME_MAX};
use super::log;
use super::office;
use super::post::Told;
use super::secrets;
use super::shard_loop::{Changed, Orders};
use super::tls::Renewal;
use super::verifier::Proven;
use crate::audit::Event;
use crate::config::{Config, Exposure};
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

/// What the server listens to.
pub(super) const SIGNALS: [i32; 5] = [SIGTERM, SIGINT, SIGHUP, SIGUSR1, SIGUSR2];
/// How long after a limit a shard may take to notice that it must stop.
const STOP_TIME_MAX: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(20);

/// Reads the settings again.
pub type Reload<'r> = dyn Fn() -> Result<Reloaded, String> + 'r;

/// What was read.
#[derive(Debug)]
pub struct Reloaded {
    pub changed: Changed,
    pub config: Config,
    pub renewal: Renewal,
    /// Settings that changed, and their values.
    pub soon: Vec<(String, String)>,
    /// Settings that changed and need a restart.
    pub later: Vec<String>,
}

/// How far the end has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Serving,
    /// Clients are told to leave, then closed one after the other.
    LameDuck,
    Draining,
    Stopping,
}

/// What it takes to end.
pub(super) struct Ending<'e> {
    /// What the server began with.
    pub config: &'e Config,
    pub orders: &'e Orders,
    pub admin: &'e AdminState,
    pub proven: &'e Proven,
    pub wake_all: &'e dyn Fn(),
    pub reload: &'e Reload<'e>,
    /// Who may connect now, and the limits.
    pub access: RefCell<Access>,
    pub limits: RefCell<Limits>,
}

impl Ending<'_> {
    /// Serves until told to stop. Each shard reports on `ends` how many connections it had to
    /// disconnect; returns their sum.
    pub fn serve(&self, ends: &mpsc::Receiver<usize>, signals: &mut Signals) -> usize {
        let count = self.config.cores.len();
        let mut stage = Stage::Serving;
        let mut limit = Instant::now();
        let (mut left_open, mut done) = (0, 0);
        let mut heard = VecDeque::new();
        while done < count {
            if stage == Stage::Serving {
                // Nothing to do but to listen.
                let signal = heard.pop_front().or_else(|| signals.forever().next());
                match signal.unwrap_or(SIGTERM) {
                    SIGHUP => heard.extend(self.reload(signals)),
                    signal => (stage, limit) = self.hear(signal, stage, limit),
                }
                continue;
            }
            match ends.recv_timeout(POLL) {
                Ok(open) => (left_open, done) = (left_open + open, done + 1),
                Err(_) => {
                    for signal in heard.drain(..).chain(signals.pending()) {
                        (stage, limit) = self.hear(signal, stage, limit);
                    }
                    if Instant::now() > limit {
                        if stage == Stage::Stopping {
                            tracing::warn!("{} shards do not stop: leaving them", count - done);
                            break;
                        }
                        tracing::warn!("not drained in time: cutting what is left");
                        (stage, limit) = self.stop();
                    }
                }
            }
        }
        left_open
    }

    /// Does what a signal asks for. Returns the stage and the time it may take.
    fn hear(&self, signal: i32, stage: Stage, limit: Instant) -> (Stage, Instant) {
        match (signal, stage) {
            (SIGHUP, _) => tracing::info!("SIGHUP: ending already, settings stay as they are"),
            (SIGUSR1, _) => {
                log::reopen();
                self.admin.post().events.put(Told::Reopen);
            }
            (SIGUSR2, Stage::Serving) => return self.lame_duck(),
            // Kubernetes and systemd send it after the command that began this.
            (SIGTERM, Stage::LameDuck) => tracing::info!("SIGTERM: ending already, in lame duck mode"),
            (SIGTERM | SIGINT, Stage::Serving | Stage::LameDuck) => return self.drain(signal),
            (SIGTERM | SIGINT, Stage::Draining) => return self.stop(),
            _ => {}
        }
        (stage, limit)
    }

    /// Takes the settings as they are now. Returns the signals that came meanwhile: a password whose hash
    /// changed takes a tenth of a second, and there may be hundreds.
    fn reload(&self, signals: &mut Signals) -> Vec<i32> {
        let (mut heard, reloaders) = (Vec::new(), std::mem::take(&mut *self.admin.reloaders()));
        let is_to_end =
            |heard: &[i32]| heard.iter().any(|signal| [SIGTERM, SIGINT, SIGUSR2].contains(signal));
        let reloaded = (self.reload)().and_then(|mut reloaded| {
            let mut before = self.access.borrow().clone();
            before.take_over_secrets(&reloaded.changed.access, |before, now| {
                heard.extend(signals.pending());
                !is_to_end(&heard) && self.proven.says_same(before, now)
            });
            if is_to_end(&heard) {
                return Err("the server is to end".to_owned());
            }
            reloaded.changed.access.succeed(&before)?;
            reloaded.changed.access.is_audited = before.is_audited;
            let mut limits = self.limits.borrow().clone();
            limits.take_over(&reloaded.changed.limits);
            match limits.fault() {
                Some(rule) => Err(format!(
                    "with what only a restart changes as it is, this would no longer hold: {rule}"
                )),
                None => Ok((reloaded, limits)),
            }
        });
        let outcome = reloaded.map(|(reloaded, limits)| self.put_in_force(reloaded, limits));
        if let Err(error) = &outcome {
            tracing::error!("Failed to reload server configuration: {error}");
            // Its words may quote the file.
            self.admin.post().audit(|| Event::new("server.reload_failed", json!({})));
        }
        reloaders.into_iter().for_each(|reloader| drop(reloader.send(outcome.clone())));
        heard
    }

    fn put_in_force(&self, reloaded: Reloaded, limits: Limits) {
        let changed: Vec<&String> = reloaded.soon.iter().map(|(key, _)| key).collect();
        self.admin.post().audit(|| {
            Event::new("server.reload", json!({ "digest": reloaded.config.file.digest, "changed": changed }))
        });
        self.access.borrow_mut().clone_from(&reloaded.changed.access);
        *self.limits.borrow_mut() = limits;
        self.proven.keep_for(&reloaded.changed.access);
        let digest = reloaded.config.file.digest.clone();
        self.admin.change(&reloaded.changed.access, &reloaded.changed.limits, digest);
        secure(&reloaded.config, self.config, self.admin);
        self.admin.protections().renew(reloaded.renewal);
        self.orders.change(reloaded.changed);
        (self.wake_all)();
        office::instruct(self.admin.post(), &reloaded.config, &self.access.borrow());
        log::change_filter(&reloaded.config.log);
        for (key, value) in reloaded.soon {
            tracing::info!("Reloaded: {key} = {value}");
        }
        for key in reloaded.later {
            tracing::warn!("Reload: {key} changed, and takes effect at the next start only");
        }
        match reloaded.config.file.digest.as_str() {
            "" => tracing::info!("Reloaded server configuration"),
            digest => tracing::info!("Reloaded server configuration ({digest})"),
        }
    }

    fn lame_duck(&self) -> (Stage, Instant) {
        let limits = self.limits.borrow();
        let whole = Duration::from_nanos(limits.lame_duck_grace_nanos + limits.lame_duck_nanos);
        tracing::info!("Entering lame duck mode, stop accepting new clients");
        self.admin.draining.store(true, Ordering::Relaxed);
        self.orders.lame_duck.store(true, Ordering::Relaxed);
        (self.wake_all)();
        // What clients said by then is heard, for part of the time that a drain has.
        let ending = Duration::from_nanos(limits.drain_nanos_max) + FLUSH_TIME_MAX + LINGER_TIME_MAX;
        (Stage::LameDuck, Instant::now() + whole + ending + STOP_TIME_MAX)
    }

    fn drain(&self, signal: i32) -> (Stage, Instant) {
        let name = if signal == SIGINT { "SIGINT" } else { "SIGTERM" };
        let limit = Duration::from_nanos(self.limits.borrow().drain_nanos_max);
        tracing::info!("Initiating Shutdown... {name}: draining, for at most {limit:?}");
        self.admin.draining.store(true, Ordering::Relaxed);
        self.orders.drain.store(true, Ordering::Relaxed);
        (self.wake_all)();
        (Stage::Draining, Instant::now() + limit)
    }

    fn stop(&self) -> (Stage, Instant) {
        self.orders.stop.store(true, Ordering::Relaxed);
        (self.wake_all)();
        (Stage::Stopping, Instant::now() + STOP_TIME_MAX)
    }
}

/// Puts in force what settings say of secrets and operators, and warns of what they leave unsafe.
pub(super) fn secure(config: &Config, listening: &Config, admin: &AdminState) {
    if config.has_secrets() && listening.security.core_dumps {
        tracing::warn!("core_dumps: a core dump of this server holds its keys and passwords");
    } else if config.has_secrets()
        && let Err(error) = secrets::seal()
    {
        tracing::warn!("core dumps cannot be switched off: {error}");
    }
    let mut open = Vec::new();
    for (listener, address, exposure) in config.exposures(listening) {
        let key = listener.key();
        match exposure {
            Exposure::Open => tracing::warn!("{key}: {address} is open to anyone who can reach it"),
            Exposure::Clear => tracing::warn!("{key}: {address} takes credentials without TLS"),
        }
        open.extend((exposure == Exposure::Open).then_some(listener));
    }
    admin.secure(config.security.admin.clone(), &open);
}
