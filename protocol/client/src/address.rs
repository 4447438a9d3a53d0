//! Server addresses and their text form.

use crate::credentials::Credentials;
use crate::error::{Error, Result};
use percent_encoding::percent_decode_str;
use std::fmt;
use std::net::Ipv6Addr;
use std::path::PathBuf;

const DEFAULT_PORT: u16 = 7700;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transport {
    Tcp,
    Tls,
    Unix,
    SharedMemory,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Endpoint {
    Host(String, u16),
    Path(PathBuf),
}

/// `[ringbolt://|tls://][USER:PASSWORD@|TOKEN@]HOST[:PORT]`, `unix://PATH` or `shm://PATH`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    pub transport: Transport,
    pub endpoint: Endpoint,
    pub credentials: Credentials,
    /// For an IP address that a server advertised: that server's host name, which TLS verifies instead.
    pub tls_name: Option<String>,
}

impl Address {
    /// Parses a comma-separated list.
    pub fn parse_list(text: &str) -> Result<Vec<Address>> {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        let parsed = parts.map(|part| {
            Address::parse(part).map_err(|reason| match text.contains('@') {
                true => Error::Invalid(format!("invalid server address with credentials: {reason}")),
                false => Error::Invalid(format!("invalid server address {part:?}: {reason}")),
            })
        });
        parsed.collect()
    }

    pub(crate) fn parse(text: &str) -> Result<Address, &'static str> {
        let implied = if text.starts_with('/') { "unix" } else { "tcp" };
        let (scheme, rest) = text.split_once("://").unwrap_or((implied, text));
        let transport = match scheme.to_ascii_lowercase().as_str() {
            "ringbolt" | "tcp" => Transport::Tcp,
            "tls" => Transport::Tls,
            "unix" => Transport::Unix,
            "shm" => Transport::SharedMemory,
            "nats" => return Err("this client needs the native listener, as in ringbolt://HOST:7700"),
            _ => return Err("the scheme must be ringbolt, tls, unix or shm"),
        };
        let mut credentials = Credentials::default();
        let endpoint = match transport {
            Transport::Tcp | Transport::Tls => {
                let (login, host) = rest.rsplit_once('@').unwrap_or(("", rest));
                let decode = |text| {
                    let decoded = percent_decode_str(text).decode_utf8();
                    decoded.map(String::from).or(Err("the credentials are not UTF-8"))
                };
                match login.split_once(':') {
                    Some((user, password)) => {
                        (credentials.user, credentials.password) = (decode(user)?, decode(password)?);
                    }
                    None => credentials.token = decode(login)?,
                }
                parse_host(host.trim_end_matches('/'))?
            }
            _ if rest.is_empty() => return Err("the socket path is missing"),
            _ => Endpoint::Path(rest.into()),
        };
        Ok(Address { transport, endpoint, credentials, tls_name: None })
    }
}

fn parse_host(text: &str) -> Result<Endpoint, &'static str> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok().filter(|&port| port > 0)),
        None => (text, Some(DEFAULT_PORT)),
    };
    let is_name = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(inner) if inner.parse::<Ipv6Addr>().is_ok() => inner,
        _ if is_name && !host.is_empty() => host,
        _ => return Err("the host must be a name, an IPv4 address or an IPv6 address in brackets"),
    };
    Ok(Endpoint::Host(host.to_owned(), port.ok_or("the port must be from 1 to 65535")?))
}

impl fmt::Display for Transport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Transport::Tcp => "tcp",
            Transport::Tls => "tls",
            Transport::Unix => "unix",
            Transport::SharedMemory => "shm",
        })
    }
}

/// Omits the credentials.
impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.transport != Transport::Tcp {
            write!(out, "{}://", self.transport)?;
        }
        match &self.endpoint {
            Endpoint::Host(host, port) if host.contains(':') => write!(out, "[{host}]:{port}"),
            Endpoint::Host(host, port) => write!(out, "{host}:{port}"),
            Endpoint::Path(path) => path.display().fmt(out),
        }
    }
}
