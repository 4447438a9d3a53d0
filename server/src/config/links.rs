//! The checked settings of routes, gateways and leaf nodes.

use super::link_url::LinkUrl;
use super::text;
use super::tls::TlsSettings;
use nkeys::KeyPair;
use ringbolt_protocol::text_file::Invalid;
use ringbolt_shard::auth::User;
use ringbolt_shard::cluster::{Endpoint, LinkSettings, Liveness};
use std::fmt;
use std::net::{SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::time::Duration;
use zeroize::Zeroizing;

#[derive(Clone, Default, Debug)]
pub struct Links {
    /// Whether there is a listener or a remote, even a disabled one.
    pub is_enabled: bool,
    pub cluster: Option<SocketAddr>,
    pub leaf: Option<SocketAddr>,
    pub gateway: Option<SocketAddr>,
    /// The core's part. `Config::resolved_links` adds the accounts, and the I/O layer the bound addresses.
    pub settings: LinkSettings,
    pub routes: Option<DialOptions>,
    pub discovery: Discovery,
    /// For discovered clusters, and for the configured ones in their order.
    pub gateways: Option<DialOptions>,
    pub remote_gateways: Vec<DialOptions>,
    /// In the order of `settings.leaf_remotes`.
    pub remotes: Vec<DialOptions>,
    /// The users that exist only for leaf nodes, with the names of their accounts.
    pub leaf_users: Vec<(User, String)>,
    pub accepts_websocket_leaves: bool,
    pub warnings: Vec<String>,
}

/// How a node finds others without configured routes.
#[derive(Clone, Default, Debug)]
pub struct Discovery {
    /// Every address of these names is dialled.
    pub names: Vec<Endpoint>,
    pub multicast: Option<Multicast>,
}

#[derive(Clone, Debug)]
pub struct Multicast {
    pub group: SocketAddrV4,
    pub key: aws_lc_rs::hmac::Key,
}

impl Discovery {
    pub fn is_enabled(&self) -> bool {
        !self.names.is_empty() || self.multicast.is_some()
    }
}

/// How the I/O layer opens a connection to a peer.
#[derive(Clone, Debug)]
pub struct DialOptions {
    pub urls: Vec<LinkUrl>,
    /// Used if `requires_tls` is set or a hub asks for TLS.
    pub tls: TlsSettings,
    pub requires_tls: bool,
    pub is_insecure: bool,
    pub connect_timeout: Duration,
    pub hello_timeout: Duration,
    pub key: Option<LeafKey>,
    pub proxy: Option<LinkUrl>,
    pub asks_no_masking: bool,
}

impl DialOptions {
    /// The options of a route or a gateway, without URLs.
    pub(super) fn between_servers(
        tls: Option<TlsSettings>,
        default_tls: fn() -> TlsSettings,
        is_insecure: bool,
        liveness: &Liveness,
    ) -> DialOptions {
        let timeout = Duration::from_nanos(liveness.handshake_nanos);
        DialOptions {
            urls: Vec::new(),
            requires_tls: tls.is_some(),
            tls: tls.unwrap_or_else(default_tls),
            is_insecure,
            connect_timeout: timeout,
            hello_timeout: timeout,
            key: None,
            proxy: None,
            asks_no_masking: false,
        }
    }
}

/// The source of the key that signs a hub's nonce.
#[derive(Clone)]
pub enum LeafKey {
    File(PathBuf),
    Seed(Zeroizing<String>),
}

pub struct LeafSigner {
    pub key: KeyPair,
    /// Empty for a login by nkey.
    pub jwt: String,
}

impl Links {
    pub(super) fn routes_need_login(&self) -> bool {
        self.settings.routes.as_ref().is_some_and(|routes| !routes.access.users().is_empty())
    }

    pub(super) fn gateways_need_login(&self) -> bool {
        self.settings.gateways.as_ref().is_some_and(|gateways| !gateways.access.users().is_empty())
    }

    pub(super) fn all_dials(&self) -> impl Iterator<Item = &DialOptions> {
        self.routes.iter().chain(&self.remotes).chain(&self.gateways).chain(&self.remote_gateways)
    }

    pub(super) fn has_secrets(&self) -> bool {
        let has_login = |link: &LinkUrl| !link.url.user.is_empty() || !link.url.password.is_empty();
        let has_one = |dial: &DialOptions| {
            dial.requires_tls
                || dial.key.is_some()
                || !dial.tls.certificates.is_empty()
                || dial.urls.iter().chain(&dial.proxy).any(has_login)
        };
        self.routes_need_login()
            || self.gateways_need_login()
            || self.discovery.multicast.is_some()
            || !self.leaf_users.is_empty()
            || self.all_dials().any(has_one)
    }
}

impl LeafKey {
    pub fn load(&self) -> Result<LeafSigner, String> {
        let (text, source) = match self {
            LeafKey::Seed(seed) => (Ok(seed.clone()), "the value".to_owned()),
            LeafKey::File(path) => {
                let text = std::fs::read(path).and_then(|bytes| text::decode(bytes, Invalid::Replace));
                (text.map(Zeroizing::new), path.display().to_string())
            }
        };
        let text = text.map_err(|error| format!("{source}: {error}"))?;
        let words = |start: &'static str| text.split_whitespace().filter(move |word| word.starts_with(start));
        let key = words("SU").find_map(|seed| KeyPair::from_seed(seed).ok());
        let key = key.ok_or_else(|| format!("{source} has no valid user nkey seed (SU...)"))?;
        let jwt = words("eyJ")
            .find(|word| word.is_ascii() && word.split('.').count() == 3)
            .unwrap_or_default()
            .to_owned();
        if jwt.is_empty() && text.contains("USER JWT") {
            return Err(format!("the JWT in {source} is damaged: it must be on one line"));
        }
        Ok(LeafSigner { key, jwt })
    }
}

/// Secrets stay out of logs.
impl fmt::Debug for LeafKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("LeafKey")
    }
}

impl fmt::Debug for LeafSigner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.key.public_key())
    }
}
