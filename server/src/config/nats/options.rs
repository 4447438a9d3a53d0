//! Translates the entries of a `nats.conf` and the flags into settings.

use super::super::values::TRACED;
use super::authorization;
use super::context::{Assignments, Context, join, of_flag, origin};
use super::flags::Flags;
use super::language::{self, Entry, Node, Place, Surroundings, Value};
use super::listener_users::ListenerUsers;
use super::mqtt;
use super::websocket::{self, WebSocketExtras};
use super::{account_policy, jetstream, links, oidc, operator, own_settings, tls};
use crate::auth::trust::Trust;
use crate::config::{ConfigError, Origin, Section};
use ringbolt_shard::auth::{Access, Credential, Delegation, Secret, User};
use ringbolt_streams::{AccountLimits, parse_duration};
use std::net::IpAddr;

/// The content of a file and the flags, as ringbolt's own settings.
#[derive(Debug, Default)]
pub struct NatsOptions {
    pub settings: Vec<(&'static str, String, Origin)>,
    pub sections: Vec<(Section, Assignments)>,
    pub link_warnings: Vec<String>,
    pub access: Access,
    pub trust: Trust,
    pub websocket: WebSocketExtras,
    /// Problems that do not prevent a start.
    pub warnings: Vec<ConfigError>,
    /// Options without their usual effect. Unlike `warnings`, they do not make `-t` fail.
    pub notes: Vec<ConfigError>,
    /// The file has no entries, perhaps because it is still being written.
    pub says_nothing: bool,
    /// The digest of the file's content, computed as nats-server does. It is empty without a file.
    pub digest: String,
}

/// Sections that ringbolt does not support yet.
const SECTIONS_NOT_SUPPORTED: &[&str] = &["resolver_tls", "ocsp", "ocsp_cache"];
/// Keys that have no effect that a client of ringbolt can see, and the type of their values.
const WITHOUT_EFFECT: &[(&str, Kind)] = &[
    ("logtime", Kind::Switch),
    ("logtime_utc", Kind::Switch),
    ("trace_verbose", Kind::Switch),
    ("trace_headers", Kind::Switch),
    ("prof_port", Kind::Number),
    ("prof_block_rate", Kind::Number),
    ("connect_error_reports", Kind::Number),
    ("reconnect_error_reports", Kind::Number),
    ("feature_flags", Kind::Any),
    ("server_metadata", Kind::Any),
];

const NO_ROTATION: &str = "the log file grows until you rename it and send SIGUSR1, as logrotate can";
const NO_SYSLOG: &str = "the server logs to standard error or log_file";
const OWN_CACHE: &str = "the cache of subjects is always on, and has a limit of its own";
/// Keys without effect on which an operator may rely, with the advice for a warning.
const WITH_WARNING: &[(&str, Kind, &str)] = &[
    ("log_size_limit", Kind::Number, NO_ROTATION),
    ("logfile_size_limit", Kind::Number, NO_ROTATION),
    ("log_max_num", Kind::Number, NO_ROTATION),
    ("logfile_max_num", Kind::Number, NO_ROTATION),
    ("syslog", Kind::Switch, NO_SYSLOG),
    ("remote_syslog", Kind::Text, NO_SYSLOG),
    ("disable_sublist_cache", Kind::Switch, OWN_CACHE),
    ("no_sublist_cache", Kind::Switch, OWN_CACHE),
];

/// Keys of [`Context::entry`] that an access file may use.
const ACCESS_FILE_KEYS: [&str; 5] = ["authorization", "mappings", "maps", "accounts", "no_system_account"];

/// The type of a key's value.
#[derive(Clone, Copy)]
enum Kind {
    Switch,
    Number,
    Text,
    Any,
}

const PATTERN_TOKENS_MAX: i64 = 255;
/// The smallest size that nats-server cannot store.
const TOO_BIG: i64 = 1 << 31;

const LAME_DUCK_NANOS_MIN: u64 = 30_000_000_000;

/// The default name of the system account, whose users monitor the server.
const SYSTEM_ACCOUNT: &str = "$SYS";

/// Values that several entries determine together: the listen addresses and the log level.
#[derive(Default)]
struct Listening {
    debug: bool,
    trace: bool,
    host: Option<String>,
    port: Option<i64>,
    monitor_host: Option<String>,
    monitor_port: Option<i64>,
    secure_monitor_port: Option<i64>,
    websocket: WebSocketExtras,
    mqtt: ListenerUsers,
    /// The origin of the last value.
    host_origin: Option<Origin>,
    port_origin: Option<Origin>,
    monitor_origin: Option<Origin>,
    log_origin: Option<Origin>,
}

impl Listening {
    /// Adds the users of the WebSocket and MQTT listeners, once all other users are known.
    fn settle_users(&mut self, access: &mut Access, context: &mut Context<'_>) {
        let (of_websocket, of_mqtt);
        (access.websocket_no_auth_user, of_websocket) =
            self.websocket.users.settle("a websocket", access, context);
        (access.mqtt_no_auth_user, of_mqtt) = self.mqtt.settle("an mqtt", access, context);
        of_websocket.into_iter().for_each(|user| access.reserve_websocket_for(user));
        of_mqtt.into_iter().for_each(|user| access.reserve_mqtt_for(user));
    }

    fn remember(&mut self, key: &str, entry: &Entry) {
        let origin = Some(origin(entry));
        match key {
            "listen" => (self.host_origin, self.port_origin) = (origin.clone(), origin),
            "host" | "net" => self.host_origin = origin,
            "port" => self.port_origin = origin,
            "http" | "http_port" | "monitor_port" | "https" | "https_port" => self.monitor_origin = origin,
            "debug" | "trace" => self.log_origin = origin,
            _ => {}
        }
    }
}

pub(super) fn read(flags: &Flags, surroundings: &dyn Surroundings) -> (NatsOptions, Vec<ConfigError>) {
    let mut context = Context::new(flags);
    let mut access = Access::default();
    access.has_default_system_account = true;
    let mut listening = Listening::default();
    let (mut no_auth_user, mut system_account) = (None, None);
    let (mut says_nothing, mut digest) = (false, String::new());
    if let Some(path) = &flags.config {
        match language::read(path, surroundings) {
            Ok(entries) => {
                digest = language::digest(&entries);
                says_nothing = entries.is_empty();
                if says_nothing {
                    let message = "the file has no settings".to_owned();
                    context.warnings.push(ConfigError { key: path.display().to_string(), message });
                }
                let mut gateway = None;
                for entry in &entries {
                    let named = |text: Option<String>| text.map(|name| (name, entry.place.clone()));
                    match entry.key.to_ascii_lowercase().as_str() {
                        key if operator::entry(key, entry, surroundings, &mut context) => {}
                        "oidc" if !entry.is_named => oidc::oidc(entry, surroundings, &mut context),
                        "no_auth_user" => no_auth_user = named(context.text(&entry.node)),
                        "system_account" | "system" => system_account = named(context.text(&entry.node)),
                        key if flags.is_access_file && !ACCESS_FILE_KEYS.contains(&key) => {
                            context.unknown(entry);
                        }
                        "cluster" => links::cluster(entry, &mut context),
                        "gateway" => gateway = Some(entry),
                        "proxies" => links::trusted_proxies(entry, &mut context),
                        "leaf" | "leafnodes" => links::leaf_nodes(entry, surroundings, &mut context),
                        _ => context.entry(entry, &mut listening, &mut access),
                    }
                }
                gateway.into_iter().for_each(|section| links::gateway(section, &mut context));
            }
            Err(fault) => context.wrong(&fault.place, fault.message),
        }
    }
    access.no_auth_user =
        no_auth_user.and_then(|named| authorization::unnamed(&named, &access, &mut context));
    context.settle_users(&mut access, system_account);
    listening.settle_users(&mut access, &mut context);
    context
        .settings
        .extend(context.retries.take().map(|from| ("send_stall_time_max", "24h".to_owned(), from)));
    context.listen(&listening, surroundings);
    jetstream::settle(&mut context, surroundings);
    context.flags_over();
    if flags.tls && !context.says("tls_cert_file") {
        let message =
            "needs a certificate: -tlscert and -tlskey, or tls in the configuration file".to_owned();
        context.errors.push(ConfigError { key: "-tls".to_owned(), message });
    }
    let Context { settings, sections, link_warnings, warnings, notes, errors, trust, .. } = context;
    let websocket = listening.websocket;
    (
        NatsOptions {
            settings,
            sections,
            link_warnings,
            access,
            trust,
            websocket,
            warnings,
            notes,
            says_nothing,
            digest,
        },
        errors,
    )
}

impl Context<'_> {
    /// Combines the users from all sections of the file.
    fn settle_users(&mut self, access: &mut Access, system_account: Option<(String, Place)>) {
        authorization::single(access, self);
        operator::settle(access, system_account.as_ref().map(|(name, _)| name.as_str()), self);
        if access.delegation == Delegation::Operator {
            return;
        }
        let known = |name: &str| access.accounts().iter().find(|account| account.name == name);
        if let Some((name, place)) = &system_account
            && *name != SYSTEM_ACCOUNT
            && known(name).is_none()
        {
            self.wrong(place, format!("system_account: account '{name}' is not defined: add it to accounts"));
        }
        let system = system_account.as_ref().map_or(SYSTEM_ACCOUNT, |(name, _)| name);
        let system = known(system).map(|account| account.number);
        access.system_account = system;
        if access.accounts().iter().any(|account| Some(account.number) == system && account.streams.is_some())
        {
            let message = "cannot be enabled for the system account: remove it from that account".to_owned();
            self.errors.push(ConfigError { key: "jetstream".to_owned(), message });
        }
        // If the file defines accounts, each enables streams for itself.
        if access.accounts().iter().all(|account| account.number == 0 || Some(account.number) == system) {
            access.allow_streams(0, Some(AccountLimits::NONE));
        }
        let of_system = |user: &User| Some(user.account) == system;
        // A file that defines only system users admits all other clients without credentials. An
        // `authorization` block, even an empty one (CVE-2023-47090), or `-user` turns that off.
        let only_system = access.accounts().len() == 2 && access.users().iter().all(of_system);
        let asks_all =
            self.single.is_some() || self.flags.user.is_some() || access.delegation != Delegation::None;
        if only_system && !asks_all && !access.users().is_empty() && access.no_auth_user.is_none() {
            access.no_auth_user =
                Some(access.add_user(User::new("", Credential::Password(Secret::new("")), 0)));
        }
    }

    fn entry(&mut self, entry: &Entry, listening: &mut Listening, access: &mut Access) {
        let node = &entry.node;
        let key = entry.key.to_ascii_lowercase();
        listening.remember(&key, entry);
        match key.as_str() {
            key if self.address_entry(key, entry, listening) => {}
            "http_base_path" => self.text_to("admin_base_path", entry),
            "server_name" if matches!(&node.value, Value::Text(name) if name.contains(' ')) => {
                self.refuse(node, "must not contain spaces");
            }
            "server_name" => self.text_to("name", entry),
            "client_advertise" => self.text_to("nats_advertise", entry),
            "log_file" | "logfile" => self.text_to("log_file", entry),
            "pidfile" | "pid_file" => self.text_to("pid_file", entry),
            "ports_file_dir" => self.text_to("nats_ports_directory", entry),
            "debug" => listening.debug = self.flag(node),
            "trace" => listening.trace = self.flag(node),
            "max_traced_msg_len" => self.limit_to("traced_payload_bytes_max", (1, 1 << 30), entry),
            "max_payload" | "max_control_line" if matches!(node.value, Value::Number(TOO_BIG..)) => {
                self.refuse(node, "must be less than 2GB");
            }
            "max_payload" => self.limit_to("payload_bytes_max", (16, 64 << 20), entry),
            "max_control_line" => self.limit_to("control_line_bytes_max", (64, 32 << 10), entry),
            // Zero or a negative number admits no client.
            "max_connections" | "max_conn" if matches!(node.value, Value::Number(..=0)) => {
                self.set("nats_connections_max", "0".to_owned(), entry);
            }
            "max_connections" | "max_conn" => self.limit_to("nats_connections_max", (1, 100_000_000), entry),
            "max_closed_clients" => self.limit_to("closed_connections_max", (1, 1_000_000), entry),
            "max_pending" => self.limit_to("outbox_bytes_max", (64 << 10, 16 << 30), entry),
            "ping_max" => self.limit_to("ping_outstanding_max", (1, 100), entry),
            "max_subscriptions" | "max_subs" => {
                self.limit_to("subscriptions_max", (1, u32::MAX.into()), entry);
            }
            "max_sub_tokens" | "max_subscription_tokens" => match self.number(node) {
                number @ 1..=PATTERN_TOKENS_MAX => {
                    self.set("nats_pattern_tokens_max", number.to_string(), entry);
                }
                _ => self.refuse(node, "takes 1 to 255"),
            },
            // A publisher is either paused briefly, as in nats-server, or not at all.
            "no_fast_producer_stall" => {
                let policy = if self.flag(node) { "disconnect" } else { "hold" };
                self.set("slow_consumer", policy.to_owned(), entry);
            }
            "tls" | "allow_non_tls" => tls::entry(entry, self),
            "authorization" => authorization::authorization(node, access, self),
            "no_system_account" | "no_system" | "no_sys_acc" => {
                access.has_default_system_account = !self.flag(node);
            }
            "ringbolt" if !entry.is_named && !self.is_let_be(&key) => own_settings::block(entry, self),
            "jetstream" => jetstream::server(entry, self),
            "store_dir" | "storedir" => jetstream::store_directory(entry, self),
            "accounts" => authorization::accounts(node, access, self),
            "mappings" | "maps" => account_policy::entry(entry, 0, access, self),
            "default_js_domain" => links::default_domains(entry, self),
            "websocket" | "ws" => listening.websocket = websocket::websocket(entry, self),
            "mqtt" => listening.mqtt = mqtt::mqtt(entry, self),
            key if SECTIONS_NOT_SUPPORTED.contains(&key) => self.unsupported(entry),
            key if self.time_entry(key, entry) => {}
            key => self.entry_without_effect(key, entry),
        }
    }

    /// Checks the value of a key without effect, and reports any other key as unknown.
    fn entry_without_effect(&mut self, key: &str, entry: &Entry) {
        let kind = if let Some((_, kind, advice)) = WITH_WARNING.iter().find(|(name, ..)| *name == key) {
            self.without_effect(entry, advice);
            kind
        } else if let Some((_, kind)) = WITHOUT_EFFECT.iter().find(|(name, _)| *name == key) {
            kind
        } else {
            return self.unknown(entry);
        };
        match kind {
            Kind::Switch => drop(self.flag(&entry.node)),
            Kind::Number => drop(self.number(&entry.node)),
            Kind::Text => drop(self.text(&entry.node)),
            Kind::Any => {}
        }
    }

    /// Reads an entry about a client or monitoring listener. Returns false for any other key.
    fn address_entry(&mut self, key: &str, entry: &Entry, listening: &mut Listening) -> bool {
        let node = &entry.node;
        match key {
            "listen" => self.address(node, &mut listening.host, &mut listening.port),
            "host" | "net" => listening.host = self.text(node),
            "port" => listening.port = Some(self.number(node)),
            "http" => self.address(node, &mut listening.monitor_host, &mut listening.monitor_port),
            "http_port" | "monitor_port" => listening.monitor_port = Some(self.number(node)),
            "https" | "https_port" | "proxy_protocol" if self.is_let_be(key) => {}
            "https" => self.address(node, &mut listening.monitor_host, &mut listening.secure_monitor_port),
            "https_port" => listening.secure_monitor_port = Some(self.number(node)),
            "no_header_support" => {
                let headers = if self.flag(node) { "no" } else { "yes" };
                self.set("nats_headers", headers.to_owned(), entry);
            }
            "proxy_protocol" => {
                let listeners = if self.flag(node) { "nats" } else { "" };
                self.set("proxy_protocol", listeners.to_owned(), entry);
            }
            _ => return false,
        }
        true
    }

    /// Reads an entry that sets a time or a duration. Returns false for any other key.
    fn time_entry(&mut self, key: &str, entry: &Entry) -> bool {
        let node = &entry.node;
        match key {
            "write_deadline" => self.time_to("send_stall_time_max", entry),
            "write_timeout" => self.write_timeout(entry),
            "ping_interval" => self.time_to("ping_interval", entry),
            "lame_duck_duration" => self.lame_duck_time(entry),
            "lame_duck_grace_period" => match &node.value {
                Value::Text(text) if text.starts_with('-') => self.refuse(node, "must not be negative"),
                _ => self.time_to("lame_duck_grace", entry),
            },
            _ => return false,
        }
        true
    }

    /// `host:port`, or a port alone.
    pub(super) fn address(&mut self, node: &Node, host: &mut Option<String>, port: &mut Option<i64>) {
        if let Value::Number(number) = node.value {
            *port = Some(number);
            return;
        }
        let Some(text) = self.text(node) else { return };
        let parsed = text.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        match parsed {
            Some((found_host, found_port)) => {
                if !found_host.is_empty() {
                    *host = Some(found_host.trim_matches(['[', ']']).to_owned());
                }
                *port = Some(found_port);
            }
            None => self.wrong(&node.place, format!("'{text}' is not an address: write HOST:PORT")),
        }
    }

    fn listen(&mut self, listening: &Listening, surroundings: &dyn Surroundings) {
        let flags = self.flags;
        let (host, port) = self.listener("nats", (&listening.host, listening.port), surroundings);
        let (monitor_host, _) = self.listener("admin", (&listening.monitor_host, None), surroundings);
        let is_port = |flag: Option<i64>| flag.is_some_and(|port| port != 0);
        self.override_own("nats", flags.host.is_some() || is_port(flags.port));
        self.override_own("admin", is_port(flags.monitor_port) || is_port(flags.secure_monitor_port));
        self.override_own("log", flags.debug || flags.trace);
        let host = flags.host.clone().or(host).unwrap_or_else(|| "0.0.0.0".to_owned());
        // Port 0 counts as unset.
        let said = |flag: Option<i64>, file: Option<i64>| {
            flag.filter(|&port| port != 0).or(file).filter(|&port| port != 0)
        };
        let port = said(flags.port, port).unwrap_or(4222);
        // A flag overrides the file.
        let origin = |flag: Option<&str>, entry: &Option<Origin>| match flag {
            Some(flag) => of_flag(flag),
            None => entry.clone().unwrap_or(Origin::Default),
        };
        let port_flag = flags.port.filter(|&port| port != 0).map(|_| "p");
        let of_port = origin(port_flag, &listening.port_origin);
        let of_host = origin(flags.host.as_ref().map(|_| "a"), &listening.host_origin);
        // An error about the address should point to the part that is likely to be invalid.
        let is_of_host = of_port == Origin::Default || u16::try_from(port).is_ok() && !is_address(&host);
        self.settings.push(("nats", join(&host, port), if is_of_host { of_host } else { of_port }));
        let (debug, trace) = (flags.debug || listening.debug, flags.trace || listening.trace);
        let level = if debug { "debug" } else { "info" };
        let flag = flags.trace.then_some("V").or(flags.debug.then_some("D"));
        let from = origin(flag, &listening.log_origin);
        if trace {
            self.settings.push(("log", format!("{level},{TRACED}=trace"), from));
        } else if debug {
            self.settings.push(("log", level.to_owned(), from));
        }
        let plain = said(flags.monitor_port, listening.monitor_port);
        let secure = said(flags.secure_monitor_port, listening.secure_monitor_port);
        if plain.is_some() && secure.is_some() {
            let message = "conflicts with http_port: remove one of them".to_owned();
            self.errors.push(ConfigError { key: "https_port".to_owned(), message });
        }
        if let Some(port) = plain.or(secure) {
            let host = monitor_host.unwrap_or(host);
            let flag = flags.monitor_port.filter(|&port| port != 0).map(|_| "m");
            let from = origin(flag.or(flags.secure_monitor_port.map(|_| "ms")), &listening.monitor_origin);
            self.settings.extend(secure.map(|_| ("tls_admin", "required".to_owned(), from.clone())));
            self.settings.push(("admin", join(&host, port), from));
        }
    }

    /// Applies the flags, which override the file.
    fn flags_over(&mut self) {
        self.settings.append(&mut self.own_settings);
        for (key, value, flag) in &self.flags.settings {
            let current = self.settings.iter().rfind(|(other, ..)| other == key);
            if flag == "tlsverify" && current.is_some_and(|(_, word, _)| word == "map") {
                // The file's stricter option, which maps certificates to users, stays in effect.
                continue;
            }
            self.settings.push((key, value.clone(), of_flag(flag)));
        }
    }

    /// Sets a limit, clamped to the bounds. 0 selects the default, and a negative number means no limit.
    fn limit_to(&mut self, key: &'static str, (least, most): (i64, i64), entry: &Entry) {
        match self.number(&entry.node) {
            0 => {}
            ..0 => self.set(key, most.to_string(), entry),
            number => {
                let limit = number.clamp(least, most);
                if limit != number {
                    self.note(&entry.node, &format!("is changed to {limit}, the nearest supported value"));
                }
                self.set(key, limit.to_string(), entry);
            }
        }
    }

    /// Sets a time. 0 selects the default.
    pub(super) fn time_to(&mut self, key: &'static str, entry: &Entry) {
        let nanos = self.time_or_none(&entry.node);
        self.set_time(key, nanos, entry);
    }

    /// Reads a time as nanoseconds. Zero or a negative time yields 0, which stands for the default.
    fn time_or_none(&mut self, node: &Node) -> u64 {
        match &node.value {
            Value::Text(text) if text == "0" => 0,
            Value::Text(text)
                if text.strip_prefix('-').is_some_and(|time| parse_duration(time).is_some()) =>
            {
                0
            }
            _ => self.time(node),
        }
    }

    fn set_time(&mut self, key: &'static str, nanos: u64, entry: &Entry) {
        if nanos > 0 {
            let units = [(1_000_000_000, "s"), (1_000_000, "ms"), (1_000, "us"), (1, "ns")];
            let (of, unit) =
                units.into_iter().find(|(of, _)| nanos.is_multiple_of(*of)).expect("one is a part of all");
            self.set(key, format!("{}{unit}", nanos / of), entry);
        }
    }

    /// Reads the policy for a client that has stopped reading.
    fn write_timeout(&mut self, entry: &Entry) {
        match self.text(&entry.node).as_deref() {
            None | Some("default" | "close") => {}
            Some("retry") => self.retries = Some(origin(entry)),
            Some(_) => self.refuse(&entry.node, "takes default, close or retry"),
        }
    }

    fn lame_duck_time(&mut self, entry: &Entry) {
        let nanos = self.time_or_none(&entry.node);
        if nanos < LAME_DUCK_NANOS_MIN {
            self.doubt(&entry.node, "is less than 30s, which nats-server refuses");
        }
        self.set_time("lame_duck_time", nanos, entry);
    }
}

fn is_address(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok()
}
