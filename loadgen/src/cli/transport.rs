//! The flags that select the protocol and the transport.

use crate::dialect::Dialect;
use crate::secrets;
use crate::transport::{Credentials, Transport};
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Args, Clone, Debug)]
pub struct TransportArgs {
    /// Protocol to use
    #[arg(long, value_parser = dialects(), default_value = "native", help_heading = "Server")]
    pub dialect: Protocol,
    #[command(flatten)]
    pub security: SecurityArgs,
}

/// A value of `--dialect`: the dialect, and what must carry it.
#[derive(Clone, Copy, Debug)]
pub struct Protocol {
    pub dialect: Dialect,
    pub has_websocket: bool,
    pub needs_tls: bool,
}

/// TLS and the login.
#[derive(Args, Clone, Debug)]
pub struct SecurityArgs {
    /// Use TLS and trust the system's CAs; certificates are generated for a started server
    #[arg(long, help_heading = "TLS")]
    tls: bool,
    /// Use TLS and start the handshake before the NATS server sends INFO
    #[arg(long, help_heading = "TLS")]
    tls_first: bool,
    /// CA certificates (PEM) used to verify the server; implies --tls
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    ca: Option<PathBuf>,
    /// Client certificate (PEM); implies --tls
    #[arg(long, value_name = "FILE", requires = "key", help_heading = "TLS")]
    cert: Option<PathBuf>,
    /// Private key (PEM) of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert", help_heading = "TLS")]
    key: Option<PathBuf>,
    /// User name; the password is read from NATS_PASSWORD or --password
    #[arg(long, value_name = "NAME", help_heading = "Credentials")]
    user: Option<String>,
    /// Password of --user
    #[arg(long, value_name = "TEXT", requires = "user", help_heading = "Credentials")]
    password: Option<String>,
    /// Authentication token
    #[arg(long, value_name = "TEXT", conflicts_with = "user", help_heading = "Credentials")]
    token: Option<String>,
    /// Credentials file with a user JWT and its seed, or a file with only an nkey seed
    #[arg(long, value_name = "FILE", conflicts_with_all = ["user", "token"], help_heading = "Credentials")]
    creds: Option<PathBuf>,
}

pub fn dialects() -> impl TypedValueParser<Value = Protocol> {
    let carried = [
        ("ws+native", "The native protocol over WebSocket"),
        ("ws+nats", "The NATS protocol over WebSocket"),
        ("wss+native", "ws+native with --tls"),
        ("wss+nats", "ws+nats with --tls"),
    ];
    let plain = Dialect::value_variants().iter().filter_map(ValueEnum::to_possible_value);
    PossibleValuesParser::new(plain.chain(carried.map(|(name, help)| PossibleValue::new(name).help(help))))
        .map(|name| Protocol {
            dialect: name.rsplit('+').next().and_then(Dialect::named).expect("it is a possible value"),
            has_websocket: name.contains('+'),
            needs_tls: name.starts_with("wss+"),
        })
}

impl Protocol {
    pub const NATS: Protocol = Protocol { dialect: Dialect::Nats, has_websocket: false, needs_tls: false };
}

impl SecurityArgs {
    /// `address`: as it was written, unless the server is to be started.
    pub fn transport(&self, protocol: Protocol, address: Option<&str>) -> Result<Transport, String> {
        let host = address.unwrap_or("localhost");
        let name = host.rsplit_once(':').map_or(host, |(name, _)| name).trim_matches(['[', ']']);
        let own = self.cert.as_deref().zip(self.key.as_deref());
        let is_secured = self.tls || own.is_some() || self.tls_first || protocol.needs_tls;
        let mut tls = match (&self.ca, address) {
            (Some(ca), _) => Some(secrets::tls(name, Some(ca), own)?),
            (None, _) if !is_secured => None,
            (None, Some(_)) => Some(secrets::tls(name, None, own)?),
            (None, None) if own.is_some() => return Err("--cert requires --address or --ca".to_owned()),
            (None, None) => Some(secrets::own_tls()?),
        };
        tls.iter_mut().for_each(|tls| tls.first = self.tls_first);
        Ok(Transport {
            tls,
            websocket: protocol.has_websocket,
            shm: false,
            production: false,
            host: host.to_owned(),
            credentials: self.credentials(protocol.dialect)?,
        })
    }

    fn credentials(&self, dialect: Dialect) -> Result<Option<Arc<Credentials>>, String> {
        let credentials = match (self.user.clone(), self.token.clone(), &self.creds) {
            (Some(user), ..) => {
                let password = self.password.clone().or_else(|| std::env::var("NATS_PASSWORD").ok());
                Credentials { user, password: password.unwrap_or_default(), ..Credentials::default() }
            }
            (_, Some(token), _) => Credentials { token, ..Credentials::default() },
            (.., Some(path)) => secrets::credentials(path)?,
            _ => return Ok(None),
        };
        if !matches!(dialect, Dialect::Native | Dialect::Nats) {
            return Err("credentials require --dialect native or nats".to_owned());
        }
        Ok(Some(Arc::new(credentials)))
    }
}
