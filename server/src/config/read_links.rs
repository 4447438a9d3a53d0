//! Reads the settings of routes and leaf nodes.

use super::exposure::PLACEHOLDER;
use super::link_url::LinkUrl;
use super::links::{DialOptions, LeafKey, Links};
use super::parse::{Reader, YES_OR_NO};
use super::sections::Section;
use super::settings::SETTINGS;
use super::{ClientCertificates, Listener, Sources, TlsSettings};
use ringbolt_protocol::duration::parse_duration;
use ringbolt_protocol::nats::link::CompressionMode;
use ringbolt_shard::auth::{Access, Credential, Rule, Rules, Secret, Transports, User};
use ringbolt_shard::cluster::{
    Compression, Endpoint, LeafListener, LeafRemote, Liveness, RouteSettings, Url,
};
use std::collections::BTreeMap;
use std::net::ToSocketAddrs;
use std::time::Duration;

pub(super) const ROUTE_PORT: u16 = 6222;
const LEAF_PORT: u16 = 7422;
pub(super) const WEBSOCKET_COMPRESSION: &str =
    "compression is not supported on a leaf connection over WebSocket";

pub(super) fn default_tls() -> TlsSettings {
    Reader::new(&Sources::defaults()).tls_settings()
}

fn add_warnings(links: &mut Links) {
    if links.all_dials().any(|dial| dial.is_insecure) {
        links.warnings.push("TLS certificates of dialled servers are not verified".to_owned());
    }
    let mut remotes = links.settings.leaf_remotes.iter().zip(&links.remotes);
    let asks = |remote: &LeafRemote| {
        !matches!(remote.compression.mode, CompressionMode::Off | CompressionMode::Accept)
    };
    if remotes.any(|(remote, dial)| asks(remote) && dial.urls.iter().any(LinkUrl::is_websocket)) {
        links.warnings.push(WEBSOCKET_COMPRESSION.to_owned());
    }
}

impl Reader<'_> {
    pub(super) fn links(&mut self, tls: &BTreeMap<Listener, TlsSettings>, warnings: &[String]) -> Links {
        let [cluster, leaf, gateway] = Listener::OF_LINKS.map(|which| self.optional_address(which.key()));
        let mut links = Links { cluster, leaf, gateway, warnings: warnings.to_vec(), ..Links::default() };
        self.check_link_ports(&links);
        links.settings.cluster_name = self.word("cluster_name");
        links.settings.isolates_leaves = self.is_yes("leaf_isolate");
        links.settings.default_domains = self.default_domains();
        let mut routes = self.routes(tls.get(&Listener::Cluster), &mut links.warnings);
        let names = self.urls("cluster_dns", ROUTE_PORT);
        links.discovery = self.discovery(cluster, &names);
        // A node that is dialled by address may present a certificate for one of these names.
        routes.1.urls.extend(names);
        if cluster.is_none() && !routes.0.urls.is_empty() {
            self.fail(
                "cluster_routes",
                "needs a route listener: set the cluster's listen address".to_owned(),
            );
        }
        (links.settings.routes, links.routes) = cluster.map(|_| routes).unzip();
        let lacks_login = links.settings.routes.as_ref().is_some_and(|routes| routes.login.user.is_empty());
        if links.discovery.is_enabled() && lacks_login && !self.text("cluster_password").is_empty() {
            self.fail(
                "cluster_password",
                "is presented to discovered nodes: give it in plain text".to_owned(),
            );
        }
        self.gateways(&mut links, tls.get(&Listener::Gateway));
        let mut listener = self.leaf_listener();
        let mut remotes = self.sections(Section::LeafRemote, |own| {
            let tls = own.tls_settings();
            own.remote(tls, listener.liveness)
        });
        let defaults = Sources::defaults();
        let mut keys =
            SETTINGS.iter().map(|setting| setting.key).filter(|key| key.starts_with("leaf_remote_"));
        if keys.any(|key| self.text(key) != defaults.value(key).unwrap_or_default()) {
            remotes.push(self.remote(default_tls(), listener.liveness));
        }
        links.is_enabled = cluster.or(leaf).or(gateway).is_some() || !remotes.is_empty();
        (links.settings.leaf_remotes, links.remotes) = remotes.into_iter().flatten().unzip();
        if links.is_enabled && self.path("capture_directory").is_some() {
            self.fail(
                "capture_directory",
                "cannot be combined with routes, gateways or leaf nodes".to_owned(),
            );
        }
        let listed =
            self.sections(Section::LeafUser, |own| (own.leaf_user(true), own.is_yes("leaf_proxy_required")));
        listener.proxied_users = listed
            .iter()
            .filter(|own| own.1)
            .filter_map(|own| Some(own.0.as_ref()?.0.name.clone()))
            .collect();
        if listener.proxy_keys.is_empty() && (listener.requires_proxy || !listener.proxied_users.is_empty()) {
            self.fail("leaf_proxy_required", "needs the public key of a trusted proxy".to_owned());
        } else if leaf.is_none() && !listener.proxy_keys.is_empty() {
            self.fail(
                "leaf_proxy_keys",
                "trusted proxies are supported only for a leaf node listener".to_owned(),
            );
        }
        links.settings.leaf_listener = leaf.map(|_| listener);
        links.leaf_users =
            listed.into_iter().map(|own| own.0).chain([self.leaf_user(false)]).flatten().collect();
        add_warnings(&mut links);
        links
    }

    /// Linked servers need different names, so their default is empty, which stands for the server's id.
    pub(super) fn server_name(&mut self, links: &Links) -> String {
        match links.is_enabled {
            true if self.is_default("name") => String::new(),
            true => self.word("name"),
            false => self.name("name"),
        }
    }

    pub(super) fn is_yes(&mut self, key: &str) -> bool {
        self.choice(key, YES_OR_NO)
    }

    fn check_link_ports(&mut self, links: &Links) {
        let all = [("cluster", links.cluster), ("leaf", links.leaf), ("gateway", links.gateway)];
        for own in all.into_iter().filter(|own| own.1.is_some()) {
            for key in Listener::ALL.map(Listener::key).into_iter().take_while(|key| *key != own.0) {
                self.apart(&[
                    (key, self.text(key).to_socket_addrs().ok().and_then(|mut all| all.next())),
                    own,
                ]);
            }
        }
    }

    /// nats-server starts with a route that has no host, and never connects to it.
    fn route_urls(&mut self, warnings: &mut Vec<String>) -> Vec<LinkUrl> {
        let mut urls = Vec::new();
        for (number, text) in (1..).zip(self.list("cluster_routes")) {
            if LinkUrl::lacks_host(&text) {
                warnings
                    .push(format!("route {number} has no host and is not dialled: write nats://HOST:PORT"));
            } else {
                urls.extend(self.url("cluster_routes", number, &text, ROUTE_PORT));
            }
        }
        urls
    }

    fn routes(
        &mut self,
        tls: Option<&TlsSettings>,
        warnings: &mut Vec<String>,
    ) -> (RouteSettings, DialOptions) {
        let urls = self.route_urls(warnings);
        if urls.iter().any(|url| url.is_websocket() || url.is_secure() && tls.is_none()) {
            self.fail(
                "cluster_routes",
                "takes nats:// URLs, or tls:// if routes have certificates".to_owned(),
            );
        }
        let (access, login) = self.server_login("cluster", &urls, tls);
        let (listed, mut expected_nodes) =
            (self.list("cluster_routes").len(), self.count("cluster_expected_nodes", 0, 1024));
        if expected_nodes == 0 && urls.len() < listed {
            // A skipped route may stand for a node, without which streams must not form their cluster.
            expected_nodes = listed;
        }
        let settings = RouteSettings {
            advertise: self.advertised("cluster_advertise"),
            urls: urls.iter().map(|link| link.url.clone()).collect(),
            expected_nodes,
            login,
            access,
            pool_size: self.count("cluster_pool_size", 0, 64) as u16,
            pinned_accounts: self.list("cluster_accounts"),
            import: self.rules("cluster_import"),
            export: self.rules("cluster_export"),
            connect_retries: self.count("cluster_connect_retries", 0, u32::MAX as usize) as u32,
            connect_backoff: self.is_yes("cluster_connect_backoff"),
            no_advertise: self.is_yes("cluster_no_advertise"),
            compression: self.compression("cluster"),
            liveness: self.liveness("cluster"),
            ..RouteSettings::default()
        };
        if settings.pool_size == 0 && !settings.pinned_accounts.is_empty() {
            self.fail("cluster_accounts", "needs pooling: set a positive pool size".to_owned());
        }
        let is_insecure = self.is_yes("cluster_tls_insecure");
        let dial = DialOptions::between_servers(tls.cloned(), default_tls, is_insecure, &settings.liveness);
        (settings, DialOptions { urls, ..dial })
    }

    /// The users that may open a route or a gateway, and the credentials that this server presents to
    /// discovered peers.
    pub(super) fn server_login(
        &mut self,
        prefix: &str,
        urls: &[LinkUrl],
        tls: Option<&TlsSettings>,
    ) -> (Access, Url) {
        let key = &format!("{prefix}_user");
        let (user, password) = (self.text(key), self.password(&format!("{prefix}_password")));
        let (mut access, credential) = (Access::default(), Credential::Password(Secret::new(&password)));
        let is_mapped = tls.is_some_and(|tls| tls.clients == ClientCertificates::Mapped);
        access.by_certificate = if is_mapped { Transports::ALL } else { Transports::NONE };
        if !user.is_empty() {
            access.add_user(User::new(&user, credential.clone(), 0));
        } else if is_mapped || !password.is_empty() {
            self.fail(key, "is required with a password or mapped certificates".to_owned());
        }
        if !user.is_empty() && password.is_empty() && tls.is_none() {
            self.fail(key, "has an empty password, which anyone could use: set one".to_owned());
        }
        if credential.is_plain() && !user.is_empty() {
            return (access, Url { user, password, ..Url::default() });
        }
        (
            access,
            urls.iter().map(|link| &link.url).find(|url| !url.user.is_empty()).cloned().unwrap_or_default(),
        )
    }

    fn default_domains(&mut self) -> Vec<(String, String)> {
        let (key, mut pairs) = ("leaf_default_domains", Vec::new());
        let is_token = |text: &str| !text.contains(|next: char| next.is_whitespace() || ".*>".contains(next));
        for text in self.list(key) {
            match text.rsplit_once('=').map(|(account, domain)| (account.trim(), domain.trim())) {
                Some((account, domain)) if !account.is_empty() && is_token(domain) => {
                    pairs.push((account.to_owned(), domain.to_owned()));
                }
                _ => self.fail(
                    key,
                    format!("'{text}' is not valid: write ACCOUNT=DOMAIN, with one token as the domain"),
                ),
            }
        }
        pairs
    }

    fn leaf_listener(&mut self) -> LeafListener {
        let version = self.text("leaf_min_version");
        let numbers: Option<Vec<u32>> =
            version.trim_start_matches('v').split('.').map(|part| part.parse().ok()).collect();
        let min_version = numbers.and_then(|numbers| numbers.try_into().ok());
        if !version.is_empty() && min_version < Some([2, 8, 0]) {
            self.fail(
                "leaf_min_version",
                format!("'{version}' is not valid: write 2.8.0 or a later version"),
            );
        }
        let proxy_keys = self.list("leaf_proxy_keys");
        if proxy_keys.iter().any(|key| nkeys::KeyPair::from_public_key(key).is_err()) {
            self.fail("leaf_proxy_keys", "has an entry that is not a public nkey".to_owned());
        }
        LeafListener {
            proxy_keys,
            requires_proxy: self.is_yes("leaf_proxy_required"),
            proxied_users: Vec::new(),
            advertise: self.advertised("leaf_advertise").unwrap_or_default(),
            no_advertise: self.is_yes("leaf_no_advertise"),
            access: Access::default(),
            account: self.text("leaf_account"),
            min_version,
            compression: self.compression("leaf"),
            liveness: self.liveness("leaf"),
        }
    }

    fn password(&mut self, key: &str) -> String {
        let text = self.text(key);
        if text == PLACEHOLDER {
            self.fail(key, "is the placeholder of an advice: replace it with a secret".to_owned());
        }
        text
    }

    fn leaf_user(&mut self, is_required: bool) -> Option<(User, String)> {
        let [name, nkey] = ["leaf_user", "leaf_nkey"].map(|key| self.text(key));
        let password = self.password("leaf_password");
        let is_key = nkey.starts_with('U') && nkeys::KeyPair::from_public_key(&nkey).is_ok();
        let user = match [&name, &password, &nkey].map(|text| !text.is_empty()) {
            [true, _, false] => User::new(&name, Credential::Password(Secret::new(&password)), 0),
            [false, false, true] if is_key => User::new(&nkey, Credential::Nkey, 0),
            [false, false, false] if !is_required => return None,
            _ => {
                let message = "needs either a user with a password, or a public user nkey (U...)";
                self.fail("leaf_user", message.to_owned());
                return None;
            }
        };
        Some((user, self.text("leaf_account")))
    }

    /// Returns `None` for a disabled remote.
    fn remote(&mut self, tls: TlsSettings, liveness: Liveness) -> Option<(LeafRemote, DialOptions)> {
        let dial = self.remote_dial(tls);
        let is_websocket = dial.urls.iter().any(LinkUrl::is_websocket);
        if dial.urls.iter().any(|url| url.is_websocket() != is_websocket) {
            self.fail("leaf_remote_urls", "mixes WebSocket and other URLs: use one kind".to_owned());
        } else if self.list("leaf_remote_urls").is_empty() {
            self.fail("leaf_remote_urls", "a remote needs the URL of its hub".to_owned());
        }
        let [deny_imports, deny_exports] = ["leaf_remote_deny_imports", "leaf_remote_deny_exports"]
            .map(|key| self.patterns(key).into_iter().map(|rule| rule.pattern).collect());
        let mut compression = self.compression("leaf_remote");
        if is_websocket && self.is_default("leaf_remote_compression") {
            compression.mode = CompressionMode::Off;
        }
        let remote = LeafRemote {
            compression,
            urls: dial.urls.iter().map(|link| link.url.clone()).collect(),
            account: self.text("leaf_remote_account"),
            is_hub: self.is_yes("leaf_remote_hub"),
            randomizes: !self.is_yes("leaf_remote_no_randomize"),
            ignores_discovered: self.is_yes("leaf_remote_ignore_discovered"),
            requires_tls: dial.requires_tls,
            signs: dial.key.is_some(),
            deny_imports,
            deny_exports,
            is_isolated: self.is_yes("leaf_remote_isolate"),
            requests_isolation: self.is_yes("leaf_remote_request_isolation"),
            migrate_nanos: (!self.text("leaf_remote_migrate_delay").is_empty())
                .then(|| self.duration("leaf_remote_migrate_delay")),
            reconnect_nanos: self.duration("leaf_remote_reconnect"),
            liveness: Liveness { handshake_nanos: dial.hello_timeout.as_nanos() as u64, ..liveness },
        };
        (!self.is_yes("leaf_remote_disabled")).then_some((remote, dial))
    }

    fn remote_dial(&mut self, mut tls: TlsSettings) -> DialOptions {
        tls.ca_file = self.path("leaf_remote_ca_file").or(tls.ca_file);
        match (self.path("leaf_remote_cert_file"), self.path("leaf_remote_key_file")) {
            (Some(certificate), Some(key)) => tls.certificates = vec![(certificate, key)],
            (None, None) => {}
            _ => self.fail("leaf_remote_key_file", "a certificate and its key must both be set".to_owned()),
        }
        let file = self.path("leaf_remote_credentials_file").map(LeafKey::File);
        let seed = Some(self.text("leaf_remote_seed"))
            .filter(|seed| !seed.is_empty())
            .map(|seed| LeafKey::Seed(seed.into()));
        if file.is_some() && seed.is_some() {
            self.fail("leaf_remote_seed", "conflicts with the credentials file: remove one".to_owned());
        }
        let (urls, mut proxies) =
            (self.urls("leaf_remote_urls", LEAF_PORT), self.urls("leaf_remote_proxy", 80));
        if proxies.len() > 1 || proxies.iter().any(|proxy| proxy.scheme != "http") {
            self.fail("leaf_remote_proxy", "takes one URL: write http://HOST:PORT".to_owned());
        }
        DialOptions {
            requires_tls: self.is_yes("leaf_remote_tls")
                || tls != default_tls()
                || urls.iter().any(LinkUrl::is_secure),
            urls,
            tls,
            is_insecure: self.is_yes("leaf_remote_tls_insecure"),
            connect_timeout: Duration::from_nanos(self.duration("leaf_remote_dial_timeout")),
            hello_timeout: Duration::from_nanos(self.duration("leaf_remote_hello_timeout")),
            key: file.or(seed),
            proxy: proxies.pop(),
            asks_no_masking: self.is_yes("leaf_remote_no_masking"),
        }
    }

    fn compression(&mut self, prefix: &str) -> Compression {
        let mode = self.choice(&format!("{prefix}_compression"), &CompressionMode::NAMES);
        let key = &format!("{prefix}_compression_thresholds");
        let time = |text: &String| if text == "0" { Some(0) } else { parse_duration(text) };
        let thresholds_nanos: Vec<u64> =
            self.list(key).iter().map(time).collect::<Option<_>>().unwrap_or_default();
        let mut used = thresholds_nanos.iter().filter(|&&nanos| nanos > 0).peekable();
        let is_valid = thresholds_nanos.len() <= 4 && used.peek().is_some() && used.is_sorted();
        if !is_valid {
            self.fail(
                key,
                "takes up to four rising times, of which 0 skips a level: write 10ms,50ms,100ms".to_owned(),
            );
        }
        Compression { mode, thresholds_nanos }
    }

    pub(super) fn liveness(&mut self, prefix: &str) -> Liveness {
        let stall = format!("{prefix}_send_stall_time_max");
        Liveness {
            handshake_nanos: self.duration(&format!("{prefix}_hello_timeout")),
            ping_interval_nanos: self.duration(&format!("{prefix}_ping_interval")),
            pings_max: self.count(&format!("{prefix}_ping_outstanding_max"), 1, 100) as u8,
            send_stall_nanos: (!self.text(&stall).is_empty()).then(|| self.duration(&stall)),
        }
    }

    pub(super) fn urls(&mut self, key: &str, default_port: u16) -> Vec<LinkUrl> {
        let texts = (1..).zip(self.list(key));
        texts.filter_map(|(number, text)| self.url(key, number, &text, default_port)).collect()
    }

    fn url(&mut self, key: &str, number: usize, text: &str, default_port: u16) -> Option<LinkUrl> {
        LinkUrl::parse(text, default_port)
            .map_err(|error| self.fail(key, format!("entry {number}: {error}")))
            .ok()
    }

    /// Port 0 stands for the listener's port.
    pub(super) fn advertised(&mut self, key: &str) -> Option<Endpoint> {
        let text = Some(self.text(key)).filter(|text| !text.is_empty())?;
        LinkUrl::parse(&text, 0).map(|link| link.url.endpoint).map_err(|error| self.fail(key, error)).ok()
    }

    fn rules(&mut self, prefix: &str) -> Rules {
        let allow = Some(self.patterns(&format!("{prefix}_allow"))).filter(|allow| !allow.is_empty());
        Rules { allow, deny: self.patterns(&format!("{prefix}_deny")) }
    }

    fn patterns(&mut self, key: &str) -> Vec<Rule> {
        let mut rules = Vec::new();
        for text in self.list(key) {
            match Rule::parse(&text).filter(|rule| rule.group.is_none()) {
                Some(rule) => rules.push(rule),
                None => self.fail(key, format!("'{text}' is not a subject pattern")),
            }
        }
        rules
    }

    /// An optional name that is valid in a protocol line.
    pub(super) fn word(&mut self, key: &str) -> String {
        if self.text(key).contains(char::is_whitespace) {
            self.fail(key, "must not contain spaces".to_owned());
        }
        if self.text(key).is_empty() { String::new() } else { self.name(key) }
    }
}
