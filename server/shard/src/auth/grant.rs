//! Delegated authentication: the login sent to the auth service, and the grant that it returns.

use super::permissions::Permissions;
use super::tls::TlsInfo;
use super::transport::{Transport, source};
use crate::base::close_reason::CloseReason;
use crate::base::ids::PublisherId;
use core::net::{IpAddr, SocketAddr};
use ringbolt_protocol::nats::connect::Credentials;
use serde::{Deserialize, Serialize};

/// Which logins the auth service handles.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum Delegation {
    #[default]
    None,
    /// All logins. The auth service also defines the accounts.
    Operator,
    /// All except the callout responders in `auth_users`. A non-empty `accounts` restricts it to those.
    Callout { auth_users: Vec<String>, accounts: Vec<String> },
    /// Logins that present a JWT.
    Oidc,
}

/// A client's credentials and connection details.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Login {
    pub at: PublisherId,
    pub number: u64,
    pub peer: Option<SocketAddr>,
    pub transport: Transport,
    pub secured: Option<TlsInfo>,
    pub credentials: Credentials,
    /// The nonce that the client had to sign.
    pub challenge: Vec<u8>,
    pub program: ClientInfo,
    /// The connection is that of a leaf node.
    pub is_leaf: bool,
    pub is_mqtt: bool,
}

impl Login {
    /// The source address used for fair queueing.
    pub fn source(&self) -> Option<IpAddr> {
        self.peer.map(|peer| source(peer.ip()))
    }
}

/// The client's description of its software.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ClientInfo {
    pub name: String,
    pub lang: String,
    pub version: String,
    pub protocol: i64,
}

/// A client's identity, permissions, limits and expiry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Grant {
    pub account: u16,
    pub user: String,
    pub issuer: String,
    pub method: Method,
    pub permissions: Option<Permissions>,
    pub subscriptions_max: usize,
    pub payload_bytes_max: usize,
    /// Unix time in nanoseconds, and the reason given to the client then.
    pub expiry: Option<(u64, CloseReason)>,
}

impl Grant {
    /// Moves the expiry to `at` if that is earlier.
    pub fn end_by(&mut self, at: Option<u64>, reason: CloseReason) {
        self.expiry = self.expiry.into_iter().chain(at.zip(Some(reason))).min_by_key(|&(at, _)| at);
    }

    /// Approximate memory use.
    pub fn own_bytes(&self) -> usize {
        let permissions = self.permissions.as_ref().map_or(0, Permissions::own_bytes);
        size_of::<Grant>() + self.user.len() + self.issuer.len() + permissions
    }
}

/// The authentication method.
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

/// A failed login. The client sees `reason`; `why` is only for the logs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Denial {
    pub reason: CloseReason,
    pub why: String,
    /// The user named in the JWT.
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
