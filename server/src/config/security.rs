//! The checked security settings: connection limits, trusted proxies, admin credentials and the audit log.

use super::listener::Listener;
use super::otlp::Otlp;
use ipnet::IpNet;
use sha2::{Digest, Sha256};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use zeroize::Zeroizing;

/// 128 bits in base64.
const TOKEN_BYTES_MIN: usize = 22;

#[derive(Clone, Debug)]
pub struct Security {
    /// Other hosts may connect without authentication.
    pub open: bool,
    pub core_dumps: bool,
    pub access_file: Option<PathBuf>,
    pub auth_plaintext: bool,
    /// NATS clients may use headers.
    pub nats_headers: bool,
    pub audit: Option<Audit>,
    /// The collector, which receives the subjects of traced messages.
    pub otlp: Option<Otlp>,
    pub admin: AdminCredentials,
    pub gate: GateSettings,
    /// `None` means one thread per core that has no shard.
    pub handshake_threads: Option<usize>,
    /// How often the TLS files are checked for changes.
    pub tls_watch: Option<Duration>,
}

#[derive(Clone, Debug)]
pub struct Audit {
    pub file: PathBuf,
    pub key_file: PathBuf,
    /// New connections are refused while audit events are being lost.
    pub refuses_when_full: bool,
}

/// A caller's access to the admin API.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    Reader,
    Operator,
    /// Reads the views of tasks, and nothing else.
    TaskReader,
}

/// The credentials for the admin API, indexed by [`Role`].
#[derive(Clone, Default, Debug)]
pub struct AdminCredentials {
    pub tokens: [Option<AdminToken>; 3],
    /// Names in client certificates. No certificate makes a reader of tasks.
    pub names: [Vec<String>; 2],
}

impl AdminCredentials {
    pub fn exist(&self) -> bool {
        self.tokens.iter().any(Option::is_some) || self.names.iter().any(|names| !names.is_empty())
    }

    pub fn has_readers(&self) -> bool {
        self.tokens[Role::Reader as usize].is_some() || !self.names[Role::Reader as usize].is_empty()
    }

    /// The roles of a caller that presents this token and a certificate with these names.
    pub fn roles(&self, bearer: Option<&[u8]>, names: &[String]) -> Vec<Role> {
        let has_role = |&role: &Role| {
            let token = self.tokens[role as usize].as_ref().zip(bearer);
            token.is_some_and(|(token, shown)| token.is(shown))
                || self.names.get(role as usize).into_iter().flatten().any(|name| names.contains(name))
        };
        [Role::Operator, Role::Reader, Role::TaskReader].into_iter().filter(has_role).collect()
    }
}

/// A token for the admin API. Only its digest is kept.
#[derive(Clone, Debug)]
pub struct AdminToken {
    pub file: PathBuf,
    digest: [u8; 32],
}

/// The settings of the connection limiter. 0 means no limit.
#[derive(Clone, Default, Debug)]
pub struct GateSettings {
    /// Addresses that are exempt from the limits.
    pub trusted: Networks,
    /// Proxies whose reports of client addresses are trusted.
    pub proxies: Networks,
    /// Listeners on which those proxies start with a PROXY protocol header.
    pub proxy_protocol: Vec<Listener>,
    pub connections_a_second_max: usize,
    pub address_connections_max: usize,
    pub address_connections_a_second_max: usize,
    pub address_unadmitted_max: usize,
    pub address_failures_a_minute_max: usize,
    pub address_requests_a_second_max: usize,
}

#[derive(Clone, Default, Debug)]
pub struct Networks(Vec<IpNet>);

impl Networks {
    /// Parses `10.0.0.0/8,::1`, `*` or `none`. The error is the invalid part of the text.
    pub fn parse(text: &str) -> Result<Networks, &str> {
        let text = match text {
            "*" => "0.0.0.0/0,::/0",
            "none" => "",
            list => list,
        };
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        let network = |part| {
            let alone = || str::parse(part).map(|address: IpAddr| IpNet::from(address.to_canonical()));
            str::parse::<IpNet>(part).or_else(|_| alone()).map_err(|_| part)
        };
        parts.map(network).collect::<Result<_, _>>().map(Networks)
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&address.to_canonical()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn is_everyone(&self) -> bool {
        let is_all = |of_v4| self.0.iter().any(|net| net.prefix_len() == 0 && net.addr().is_ipv4() == of_v4);
        is_all(true) && is_all(false)
    }
}

impl AdminToken {
    pub fn load(file: PathBuf) -> Result<AdminToken, String> {
        Ok(AdminToken { digest: Sha256::digest(AdminToken::read(&file)?).into(), file })
    }

    /// Reads the token itself, for a client that must present it.
    pub fn read(file: &Path) -> Result<Zeroizing<String>, String> {
        let text = super::text::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
        let token = Zeroizing::new(Zeroizing::new(text).trim().to_owned());
        if token.len() < TOKEN_BYTES_MIN || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!(
                "{}: the token must be {TOKEN_BYTES_MIN} or more ASCII characters without spaces: create \
                 one with `ringbolt-server keys new token FILE`",
                file.display()
            ));
        }
        Ok(token)
    }

    pub fn equals(&self, other: &AdminToken) -> bool {
        self.digest == other.digest
    }

    /// Compares digests, so the time taken reveals nothing about the token.
    pub fn is(&self, shown: &[u8]) -> bool {
        self.digest == <[u8; 32]>::from(Sha256::digest(shown))
    }
}
