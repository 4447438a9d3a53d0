//! The settings of routes, gateways and leaf nodes. The defaults are those of nats-server.

use crate::auth::{Access, Rules};
use ringbolt_protocol::nats::link::CompressionMode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

const SECOND: u64 = 1_000_000_000;

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LinkSettings {
    /// If empty, servers with routes agree on a generated name.
    pub cluster_name: String,
    pub routes: Option<RouteSettings>,
    pub gateways: Option<GatewaySettings>,
    pub leaf_listener: Option<LeafListener>,
    pub leaf_remotes: Vec<LeafRemote>,
    /// The interest of one leaf node is not passed to another.
    pub isolates_leaves: bool,
    /// By account name, the JetStream domain for clients that name none. An empty domain lets `$JS.API`
    /// cross leaf links.
    pub default_domains: Vec<(String, String)>,
    /// The server's zone, or empty. Ack groups prefer members in the same zone.
    pub zone: String,
}

impl LinkSettings {
    /// Whether these credentials are configured for dialling another `cluster`, or else routes.
    pub(crate) fn dials_with(&self, login: &Url, cluster: Option<&str>) -> bool {
        let has_user = |url: &&Url| !url.user.is_empty();
        let is_same = |url: &Url| url.user == login.user && url.password == login.password;
        match (cluster, &self.gateways, &self.routes) {
            (Some(cluster), Some(gateways), _) => {
                let remotes = gateways.remotes.iter().filter(|remote| remote.name == cluster);
                let mut urls = remotes.flat_map(|remote| &remote.urls).filter(has_user);
                is_same(urls.next().unwrap_or(&gateways.login)) || urls.any(is_same)
            }
            (None, _, Some(routes)) => {
                is_same(&routes.login) || routes.urls.iter().filter(has_user).any(is_same)
            }
            _ => false,
        }
    }

    pub(crate) fn default_domain(&self, account: &str) -> Option<&str> {
        self.default_domains.iter().find(|(name, _)| name == account).map(|(_, domain)| &**domain)
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub struct Endpoint {
    /// A name or an address, without brackets.
    pub host: String,
    pub port: u16,
}

impl Endpoint {
    /// Parses `host:port` or `scheme://host:port/`, as peers announce them.
    pub fn parse(text: &str) -> Option<Endpoint> {
        let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
        let (host, port) = rest.trim_end_matches('/').rsplit_once(':')?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:%".contains(&byte);
        let port = port.parse().ok().filter(|_| (1..=255).contains(&host.len()))?;
        host.bytes().all(is_valid).then(|| Endpoint { host: host.to_owned(), port })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Endpoint { host, port } = self;
        if host.contains(':') {
            write!(formatter, "[{host}]:{port}")
        } else {
            write!(formatter, "{host}:{port}")
        }
    }
}

/// An address to dial, with the credentials to present there.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Url {
    pub endpoint: Endpoint,
    pub user: String,
    pub password: String,
}

/// Secrets stay out of logs.
impl fmt::Debug for Url {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Url({})", self.endpoint)
    }
}

/// The timeouts of one link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Liveness {
    /// The time for each step of the handshake.
    pub handshake_nanos: u64,
    pub ping_interval_nanos: u64,
    /// Unanswered pings after which the link is closed.
    pub pings_max: u8,
    /// How long a send may stall. `None` selects the limit for clients.
    pub send_stall_nanos: Option<u64>,
}

impl Default for Liveness {
    /// Pings are more frequent than those of nats-server, so that a dead peer is noticed within 15 seconds.
    fn default() -> Liveness {
        Liveness {
            handshake_nanos: 2 * SECOND,
            ping_interval_nanos: 5 * SECOND,
            pings_max: 2,
            send_stall_nanos: None,
        }
    }
}

/// How a route or a leaf link is compressed.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Compression {
    pub mode: CompressionMode,
    /// The longest round trip of each level, for [`CompressionMode::Auto`].
    pub thresholds_nanos: Vec<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RouteSettings {
    /// The listener, with the port that it was bound to.
    pub listen: Endpoint,
    pub advertise: Option<Endpoint>,
    /// The configured routes, which are dialled for ever.
    pub urls: Vec<Url>,
    /// A new cluster of streams waits for this many nodes with streams, this one included.
    pub expected_nodes: usize,
    /// The credentials for discovered peers and for URLs without any. Its endpoint is unused.
    pub login: Url,
    /// Who may open a route. Without users, anyone may.
    pub access: Access,
    /// Connections per peer. 0 disables pooling and pinned accounts.
    pub pool_size: u16,
    /// Accounts with a connection of their own, including the system account.
    pub pinned_accounts: Vec<String>,
    /// The subjects that this server accepts from routes, and those that it sends to them.
    pub import: Rules,
    pub export: Rules,
    /// Further attempts to reach a discovered peer.
    pub connect_retries: u32,
    /// The delay between attempts doubles, up to 30 seconds.
    pub connect_backoff: bool,
    /// Client URLs are announced neither to peers nor to clients.
    pub no_advertise: bool,
    /// Where clients reach this server, as `host:port`.
    pub connect_urls: Vec<String>,
    pub websocket_urls: Vec<String>,
    pub native_urls: Vec<String>,
    pub compression: Compression,
    pub liveness: Liveness,
}

impl Default for RouteSettings {
    fn default() -> RouteSettings {
        RouteSettings {
            listen: Endpoint::default(),
            advertise: None,
            urls: Vec::new(),
            expected_nodes: 0,
            login: Url::default(),
            access: Access::default(),
            pool_size: 3,
            pinned_accounts: vec!["$SYS".to_owned()],
            import: Rules::default(),
            export: Rules::default(),
            connect_retries: 0,
            connect_backoff: false,
            no_advertise: false,
            connect_urls: Vec::new(),
            websocket_urls: Vec::new(),
            native_urls: Vec::new(),
            compression: Compression::default(),
            liveness: Liveness::default(),
        }
    }
}

/// The gateways of a server. Its cluster must have a configured name.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct GatewaySettings {
    /// Where other clusters reach this server.
    pub advertise: Endpoint,
    /// The tags of this server, by which other clusters place streams on it.
    pub tags: Vec<String>,
    /// The other clusters, which are dialled for ever.
    pub remotes: Vec<RemoteGateway>,
    /// The credentials for discovered clusters and for URLs without any. Its endpoint is unused.
    pub login: Url,
    /// Who may open a gateway. Without users, anyone may.
    pub access: Access,
    /// Clusters outside `remotes` are neither accepted nor dialled.
    pub rejects_unknown: bool,
    /// The clusters that reloads have taken out of `remotes`. Discovery must not bring them back.
    #[serde(skip)]
    pub removed: BTreeSet<String>,
    /// Further rounds of attempts to reach a discovered cluster.
    pub connect_retries: u32,
    /// The delay between rounds doubles, up to 30 seconds.
    pub connect_backoff: bool,
    pub liveness: Liveness,
}

impl GatewaySettings {
    pub(crate) fn position(&self, cluster: &str) -> Option<usize> {
        self.remotes.iter().position(|remote| remote.name == cluster)
    }

    pub(crate) fn allows(&self, cluster: &str) -> bool {
        self.position(cluster).is_some() || !self.rejects_unknown && !self.removed.contains(cluster)
    }

    /// Notes the clusters that were listed before this reload or an earlier one, and no longer are.
    pub(crate) fn remember_removed(&mut self, before: &GatewaySettings) {
        let known = before.remotes.iter().map(|remote| &remote.name).chain(&before.removed);
        self.removed = known.filter(|cluster| self.position(cluster).is_none()).cloned().collect();
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct RemoteGateway {
    /// The name of the cluster.
    pub name: String,
    /// Alternatives, of which one is connected at a time.
    pub urls: Vec<Url>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LeafListener {
    /// Where leaf nodes reach this server.
    pub advertise: Endpoint,
    /// The listeners of the cluster are not announced to leaf nodes.
    pub no_advertise: bool,
    /// Who may connect. Its accounts are matched to the server's by name.
    pub access: Access,
    /// The account if `access` requires no login. Empty selects the global account.
    pub account: String,
    pub min_version: Option<[u32; 3]>,
    /// The public nkeys of trusted proxies.
    pub proxy_keys: Vec<String>,
    /// All leaf nodes, or those of these users, must connect through such a proxy.
    pub requires_proxy: bool,
    pub proxied_users: Vec<String>,
    pub compression: Compression,
    pub liveness: Liveness,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeafRemote {
    /// Alternatives, of which one is connected at a time.
    pub urls: Vec<Url>,
    /// The local account. Empty selects the global account.
    pub account: String,
    /// This server is the hub although it dials.
    pub is_hub: bool,
    pub randomizes: bool,
    pub ignores_discovered: bool,
    /// TLS is used even if the peer does not require it.
    pub requires_tls: bool,
    /// The I/O layer has a credentials file or an nkey with which it signs the peer's nonce.
    pub signs: bool,
    pub deny_imports: Vec<String>,
    pub deny_exports: Vec<String>,
    /// This link gets no interest of other leaf nodes: from this server, and from the peer.
    pub is_isolated: bool,
    pub requests_isolation: bool,
    pub reconnect_nanos: u64,
    /// After this long without the link, other nodes should lead the account's streams.
    pub migrate_nanos: Option<u64>,
    pub compression: Compression,
    pub liveness: Liveness,
}

impl LeafRemote {
    /// Tells this remote from the others, whichever of its addresses is connected.
    pub fn identity(&self) -> String {
        self.urls.first().map(|url| format!("{}@{}", url.user, url.endpoint)).unwrap_or_default()
    }
}

impl Default for LeafRemote {
    fn default() -> LeafRemote {
        LeafRemote {
            urls: Vec::new(),
            account: String::new(),
            is_hub: false,
            randomizes: true,
            ignores_discovered: false,
            requires_tls: false,
            signs: false,
            deny_imports: Vec::new(),
            deny_exports: Vec::new(),
            is_isolated: false,
            requests_isolation: false,
            reconnect_nanos: SECOND,
            migrate_nanos: None,
            compression: Compression::default(),
            liveness: Liveness::default(),
        }
    }
}
