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
use ringbolt_shard::Nanos;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixStream};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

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

/// The local socket that belongs to an admin address. It is abstract (unix(7)), so it shares the port's
/// network namespace and needs no directory.
pub fn local_socket(admin: SocketAddr) -> io::Result<unix::SocketAddr> {
    unix::SocketAddr::from_abstract_name(format!("ringbolt-admin-{admin}"))
}

/// Whether the other end of a local socket is root, or the user of this process.
pub(super) fn is_administrator(stream: &UnixStream) -> bool {
    let peer = rustix::net::sockopt::socket_peercred(stream);
    peer.is_ok_and(|peer| peer.uid.is_root() || peer.uid == rustix::process::geteuid())
}

/// Whether a path changes state or exposes messages.
pub(super) fn is_admin_path(path: &str) -> bool {
    path.starts_with(dead_letters::PATH)
        || [operations::RELOAD, operations::KICK].contains(&path)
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
    /// The caller may use the tasks of the default account without credentials, as it could over a client
    /// connection. Admin credentials, a proxy or a public name suggest callers that cannot reach a client
    /// port.
    is_guest: bool,
}

impl Rights {
    pub fn of(state: &AdminState, caller: Caller, request: &Request, names: &[String]) -> Rights {
        match caller {
            Caller::Administrator => Rights { roles: vec![Role::Operator], is_guest: false },
            Caller::Remote(address) => {
                let roles = state.credentials().roles(request.bearer.as_deref(), names);
                Rights {
                    roles,
                    is_guest: address.is_loopback() && request.is_direct && state.admits_guests(),
                }
            }
        }
    }

    pub fn viewer(&self) -> tasks::Viewer {
        match &self.roles[..] {
            _ if self.is_guest => tasks::Viewer::Guest,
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
        let is_guarded =
            is_admin_path(path) || reads_tasks || state.info.is_exposed && state.credentials().exist();
        if !is_guarded || rights.is_guest && tasks::is_path(path) || path == LIVE_PAGE {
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
            false => "admin_token_file",
        };
        if !rights.roles.is_empty() {
            let limit = if reads_tasks { "only read tasks" } else { "are read-only" };
            self.report(state, address, &format!("the credentials {limit}"));
            return Some((403, TEXT, format!("these credentials {limit}: use the token in {cure}\n")));
        }
        limiter.count(address, Activity::AdminFailure, self.now());
        self.report(state, address, "no valid token");
        let text = format!(
            "authentication required: send the token in {cure} as 'Authorization: Bearer TOKEN', or run the \
             CLI on the server's host as root or as the server's user\n"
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
