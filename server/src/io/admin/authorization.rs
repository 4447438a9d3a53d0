//! Authentication, roles and rate limits of the admin API. Loopback is not trusted: every local user, browser
//! page and URL-fetching service connects from there.

use super::cluster;
use super::dead_letters;
use super::http::Request;
use super::operations;
use super::overview::{self, tasks};
use super::state::{AdminState, Response, TEXT};
use crate::audit::Event;
use crate::config::Role;
use crate::io::telemetry::log::LogLimiter;
use crate::io::transport::connection_limiter::Activity;
use ringbolt_commands::local_admin::LINK_PATH;
use ringbolt_shard::Nanos;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::net::UnixStream;

/// Load balancer probes use any host name and have no token. These pages reveal nothing.
pub(super) const PUBLIC_PATHS: [&str; 2] = ["/healthz", "/readyz"];
/// The live page has no data, and must load before it can ask for a token.
pub(super) const LIVE_PAGE: &str = "/live";
const REFUSALS_REPORTED_EVERY: Duration = Duration::from_secs(1);
/// The views of tasks poll, so the audit log gets the same read once in this time.
const READS_AUDITED_EVERY: Duration = Duration::from_secs(60);
const RECENT_READS_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Caller {
    /// Root or the server's user, on the local socket.
    Administrator,
    Remote(IpAddr),
}

/// Whether the other end of a local socket is root, or the user of this process.
pub(super) fn is_administrator(stream: &UnixStream) -> bool {
    let peer = rustix::net::sockopt::socket_peercred(stream);
    peer.is_ok_and(|peer| peer.uid.is_root() || peer.uid == rustix::process::geteuid())
}

/// Whether a path changes state or exposes messages.
pub(super) fn is_admin_path(path: &str) -> bool {
    path.starts_with(dead_letters::PATH)
        || [operations::RELOAD, operations::KICK, LINK_PATH].contains(&path)
        || cluster::OPERATIONS.contains(&path)
        || tasks::is_path(path)
}

fn permits(role: Role, path: &str) -> bool {
    match role {
        Role::Operator => true,
        Role::Reader => !is_admin_path(path),
        Role::TaskReader => path == overview::PATH || tasks::is_view(path),
    }
}

/// What a caller has shown. It is judged once per request, so that a reload cannot change it halfway.
#[derive(Debug)]
pub(super) struct Rights {
    roles: Vec<Role>,
    guards_readers: bool,
    has_token: bool,
}

impl Rights {
    pub fn of(state: &AdminState, caller: Caller, request: &Request, names: &[String]) -> Rights {
        let (admission, bearer) = (state.admission(), request.bearer.as_deref());
        let mut roles = admission.credentials.roles(bearer, names);
        if caller == Caller::Administrator || bearer.is_some_and(|shown| admission.own_token.is(shown)) {
            roles = vec![Role::Operator];
        }
        Rights { roles, guards_readers: admission.guards_readers, has_token: bearer.is_some() }
    }

    pub fn viewer(&self) -> tasks::Viewer {
        match &self.roles[..] {
            roles if roles.contains(&Role::Operator) => tasks::Viewer::Administrator,
            [Role::TaskReader] => tasks::Viewer::OnlyTasks,
            roles if roles.contains(&Role::TaskReader) => tasks::Viewer::ReadsAll,
            _ => tasks::Viewer::Stranger,
        }
    }
}

/// Applies rate limits and access rules to callers.
#[derive(Debug)]
pub(super) struct Guard {
    started: Instant,
    refusals: LogLimiter,
    recent_reads: VecDeque<(Instant, Value)>,
}

impl Guard {
    pub fn new() -> Guard {
        Guard {
            started: Instant::now(),
            refusals: LogLimiter::new(REFUSALS_REPORTED_EVERY),
            recent_reads: VecDeque::new(),
        }
    }

    /// Counts a request or handshake. Returns false if the address is over its rate.
    pub fn try_acquire(&mut self, state: &AdminState, address: IpAddr) -> bool {
        let (limiter, now) = (&state.info.limiter, self.now());
        let try_acquire = limiter.allows(address, Activity::AdminRequest, now);
        if try_acquire {
            limiter.count(address, Activity::AdminRequest, now);
        } else {
            self.report(state, address, "address_requests_per_second_max");
        }
        try_acquire
    }

    /// The error response for a request that is not allowed.
    pub fn refusal(
        &mut self,
        state: &AdminState,
        caller: Caller,
        path: &str,
        rights: &Rights,
    ) -> Option<Response> {
        let Caller::Remote(address) = caller else { return None };
        let too_many = || Some((429, TEXT, "too many requests: try again later\n".to_owned()));
        if PUBLIC_PATHS.contains(&path) {
            return None;
        }
        if !self.try_acquire(state, address) {
            return too_many();
        }
        let limiter = &state.info.limiter;
        // The token for tasks has the same reach on every listener.
        let reads_tasks = rights.roles.contains(&Role::TaskReader);
        let is_guarded = is_admin_path(path) || reads_tasks || rights.guards_readers;
        if !is_guarded || path == LIVE_PAGE {
            return None;
        }
        if !limiter.allows(address, Activity::AdminFailure, self.now()) {
            self.report(state, address, "address_failures_per_minute_max");
            return too_many();
        }
        if rights.roles.iter().any(|&role| permits(role, path)) {
            return None;
        }
        let cure = match tasks::is_view(path) {
            true => "admin_tasks_token_file or admin_token_file",
            false if !is_admin_path(path) => "admin_reader_token_file or admin_token_file",
            false => "admin_token_file",
        };
        if !rights.roles.is_empty() {
            let limit = if reads_tasks { "only read tasks" } else { "are read-only" };
            self.report(state, address, &format!("the credentials {limit}"));
            return Some((403, TEXT, format!("these credentials {limit}: use the token in {cure}\n")));
        }
        // A request without a token guesses none, and must not lock out the others behind its proxy.
        if rights.has_token {
            limiter.count(address, Activity::AdminFailure, self.now());
        }
        self.report(state, address, "no valid token");
        let text = format!(
            "authentication required: send the token in {cure} as 'Authorization: Bearer TOKEN', or run the \
             CLI on the server's host as root or as the server's user. There, `ringbolt top --link` prints \
             a link to the live page\n"
        );
        Some((401, TEXT, text))
    }

    /// Whether the audit log has a recent event with this data. If not, the caller must write one.
    pub fn repeats_read(&mut self, data: &Value) -> bool {
        self.recent_reads.retain(|(time, _)| time.elapsed() < READS_AUDITED_EVERY);
        if self.recent_reads.iter().any(|(_, recent)| recent == data) {
            return true;
        }
        self.recent_reads.push_front((Instant::now(), data.clone()));
        self.recent_reads.truncate(RECENT_READS_MAX);
        false
    }

    fn now(&self) -> Nanos {
        Nanos(self.started.elapsed().as_nanos() as u64)
    }

    fn report(&mut self, state: &AdminState, address: IpAddr, reason: &str) {
        state.control().audit(|| Event::by(Some(address), "admin.refused", json!({ "why": reason })));
        state.security.refused.fetch_add(1, Ordering::Relaxed);
        if let Some(times) = self.refusals.record(self.started.elapsed()) {
            tracing::warn!(times, "{address} - admin request refused: {reason}");
        }
    }
}
