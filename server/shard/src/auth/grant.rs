//! Users that no file lists: what the authority is shown of a client, and what it grants.

use super::permissions::Permissions;
use super::tls::TlsInfo;
use super::transport::{Transport, source};
use crate::base::close_reason::CloseReason;
use crate::base::ids::PublisherId;
use core::net::{IpAddr, SocketAddr};
use ringbolt_protocol::nats::connect::Credentials;
use serde::{Deserialize, Serialize};

/// Which clients the authority decides on.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum Delegation {
    #[default]
    None,
    /// All; it also says which accounts there are.
    Operator,
    /// All but these users, who answer; if accounts are named, only clients of those.
    Callout { auth_users: Vec<String>, accounts: Vec<String> },
    /// Those who show a JWT.
    Oidc,
}

/// What a client shows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Login {
    pub at: PublisherId,
    pub number: u64,
    pub peer: Option<SocketAddr>,
    pub transport: Transport,
    pub secured: Option<TlsInfo>,
    pub credentials: Credentials,
    /// What it was to sign.
    pub challenge: Vec<u8>,
    pub program: ClientInfo,
}

impl Login {
    /// What it counts as where addresses take turns.
    pub fn source(&self) -> Option<IpAddr> {
        self.peer.map(|peer| source(peer.ip()))
    }
}

/// What a client says of its program.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ClientInfo {
    pub name: String,
    pub lang: String,
    pub version: String,
    pub protocol: i64,
}

/// Who a client is, what it may do, and for how long.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Grant {
    pub account: u16,
    pub user: String,
    /// Who vouches for it.
    pub issuer: String,
    pub method: Method,
    pub permissions: Option<Permissions>,
    pub subscriptions_max: usize,
    pub payload_bytes_max: usize,
    /// Unix time in nanoseconds, and what the client is told then.
    pub expiry: Option<(u64, CloseReason)>,
}

impl Grant {
    /// It ends then at the latest.
    pub fn end_by(&mut self, at: Option<u64>, reason: CloseReason) {
        self.expiry = self.expiry.into_iter().chain(at.zip(Some(reason))).min_by_key(|&(at, _)| at);
    }

    /// Memory that it takes.
    pub fn own_bytes(&self) -> usize {
        let permissions = self.permissions.as_ref().map_or(0, Permissions::own_bytes);
        size_of::<Grant>() + self.user.len() + self.issuer.len() + permissions
    }
}

/// By what a client is known, or wants to be.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Method {
    #[default]
    Anonymous,
    Password,
    Token,
    Nkey,
    Certificate,
    Jwt,
    Callout,
    Oidc,
}

impl Method {
    pub fn of(shown: &Credentials) -> Method {
        let kinds =
            [(&shown.jwt, Method::Jwt), (&shown.nkey, Method::Nkey), (&shown.auth_token, Method::Token)];
        let otherwise = if shown.name_nobody() { Method::Anonymous } else { Method::Password };
        kinds.into_iter().find(|(text, _)| !text.is_empty()).map_or(otherwise, |(_, method)| method)
    }
}

/// Why a client is not let in: what it is told, and what only whoever runs the server is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Denial {
    pub reason: CloseReason,
    pub why: String,
    /// Whom its JWT names.
    pub user: Option<String>,
}

impl Denial {
    pub fn new(reason: CloseReason, why: &str) -> Denial {
        Denial { reason, why: why.to_owned(), user: None }
    }
}

impl From<&str> for Denial {
    fn from(why: &str) -> Denial {
        Denial::new(CloseReason::Authorization, why)
    }
}
