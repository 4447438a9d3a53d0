//! Who asks the admin address, and what it may. Loopback proves nothing: every user of the host, every page
//! in its browsers and every service that fetches URLs comes from there.

use super::state::{AdminState, Answer, TEXT};
use super::{letters, operations};
use crate::audit::Event;
use crate::config::Role;
use crate::io::gate::Deed;
use crate::io::log::Seldom;
use ringbolt_shard::Nanos;
use serde_json::json;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixStream};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Probes of load balancers may call the server anything, and have no token: these pages show nothing.
pub(super) const SAID_TO_ANYBODY: [&str; 2] = ["/healthz", "/readyz"];
const REFUSALS_REPORTED_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Caller {
    /// Root or the user of the server, by the local socket.
    Operator,
    At(IpAddr),
}

/// The local socket of the server that has this admin address. It is abstract (unix(7)): like the port it
/// belongs to a network namespace, and needs no folder.
pub fn local_socket(admin: SocketAddr) -> io::Result<unix::SocketAddr> {
    unix::SocketAddr::from_abstract_name(format!("ringbolt-admin-{admin}"))
}

/// Whether the other end of a local socket is root, or the user of this process.
pub(super) fn is_operator(stream: &UnixStream) -> bool {
    let peer = rustix::net::sockopt::socket_peercred(stream);
    peer.is_ok_and(|peer| peer.uid.is_root() || peer.uid == rustix::process::geteuid())
}

/// Whether a path changes something, or shows messages.
pub(super) fn is_for_operators(path: &str) -> bool {
    path.starts_with(letters::PATH) || [operations::RELOAD, operations::KICK].contains(&path)
}

/// Counts what callers do, and refuses.
#[derive(Debug)]
pub(super) struct Guard {
    started: Instant,
    refusals: Seldom,
}

impl Guard {
    pub fn new() -> Guard {
        Guard { started: Instant::now(), refusals: Seldom::new(REFUSALS_REPORTED_EVERY) }
    }

    /// Counts a request or a handshake, unless the address has had too many.
    pub fn takes(&mut self, state: &AdminState, address: IpAddr) -> bool {
        let (gate, now) = (&state.facts.gate, self.now());
        let takes = gate.allows(address, Deed::AdminRequest, now);
        if takes {
            gate.count(address, Deed::AdminRequest, now);
        } else {
            self.report(state, address, "address_requests_per_second_max");
        }
        takes
    }

    /// What a request is answered in place of its page, if it may not have that.
    pub fn refusal(
        &mut self,
        state: &AdminState,
        caller: Caller,
        path: &str,
        bearer: Option<&[u8]>,
        names: &[String],
    ) -> Option<Answer> {
        let Caller::At(address) = caller else { return None };
        let too_many = || Some((429, TEXT, "too many requests: try again later\n".to_owned()));
        if SAID_TO_ANYBODY.contains(&path) {
            return None;
        }
        if !self.takes(state, address) {
            return too_many();
        }
        let (gate, credentials) = (&state.facts.gate, state.credentials());
        let is_guarded = is_for_operators(path) || state.facts.is_exposed && credentials.exist();
        if !is_guarded {
            return None;
        }
        if !gate.allows(address, Deed::AdminFailure, self.now()) {
            self.report(state, address, "address_failures_per_minute_max");
            return too_many();
        }
        match credentials.role(bearer, names) {
            Some(Role::Reader) if is_for_operators(path) => {
                self.report(state, address, "the credentials are read-only");
                return Some((
                    403,
                    TEXT,
                    "these credentials are read-only: use the token in admin_token_file\n".to_owned(),
                ));
            }
            Some(_) => return None,
            None => {}
        }
        gate.count(address, Deed::AdminFailure, self.now());
        self.report(state, address, "no valid token");
        let words = "authentication required: send the token in admin_token_file as \
                     'Authorization: Bearer TOKEN', or run the CLI on the server's host as root or \
                     as the server's user";
        Some((401, TEXT, format!("{words}\n")))
    }

    fn now(&self) -> Nanos {
        Nanos(self.started.elapsed().as_nanos() as u64)
    }

    fn report(&mut self, state: &AdminState, address: IpAddr, why: &str) {
        state.post().audit(|| Event::by(Some(address), "admin.refused", json!({ "why": why })));
        state.safety.refused.fetch_add(1, Ordering::Relaxed);
        if let Some(times) = self.refusals.happened(self.started.elapsed()) {
            tracing::warn!(times, "{address} - admin request refused: {why}");
        }
    }
}
