//! Translates a `nats.conf` and nats-server's flags into ringbolt's own settings and
//! [`ringbolt_shard::auth::Access`].

mod account_policy;
mod authorization;
mod context;
pub mod flags;
mod jetstream;
mod language;
mod links;
mod listener_users;
mod mqtt;
mod oidc;
mod operator;
mod options;
mod own_settings;
mod tls;
mod trade;
mod websocket;

pub use jetstream::temporary_store;
pub use language::{Fault, Surroundings, ThisProcess};
pub use options::NatsOptions;

use super::settings::{SETTINGS, Setting};
use super::{Config, ConfigError, Origin, Sources};
use ringbolt_shard::Transport;
use ringbolt_shard::auth::ConnectionType;

/// The defaults of nats-server that differ from ringbolt's.
const DEFAULTS: &[(&str, &str)] = &[
    ("native", "off"),
    ("nats", "0.0.0.0:4222"),
    ("admin", "off"),
    ("open", "yes"),
    ("log_format", "nats"),
    ("ping_interval", "2m"),
    ("hello_timeout", "2s"),
    ("websocket_origins", "*"),
    ("tls_timeout", "2s"),
    ("tls_watch", "off"),
    ("tls_cluster", "off"),
    ("tls_leaf", "off"),
    ("tls_gateway", "off"),
    ("tls_mqtt", "off"),
    ("trusted_addresses", "*"),
    ("subscriptions_max", "4294967295"),
];

/// The settings of a server that is started with nats-server's file and flags, or all errors in them.
pub fn sources(
    flags: &flags::Flags,
    surroundings: &dyn Surroundings,
) -> (Sources, NatsOptions, Vec<ConfigError>) {
    let mut sources = Sources::defaults();
    sources.is_of_nats = true;
    for &(key, value) in DEFAULTS {
        set(&mut sources, key, value.to_owned(), Origin::Default);
    }
    for setting in SETTINGS {
        if let Some(value) = surroundings.variable(&setting.environment()) {
            sources.set(setting, value, Origin::Environment(setting.environment()));
        }
    }
    let (options, mut errors) = options::read(flags, surroundings);
    for (key, value, origin) in options.settings.iter().filter(|(.., origin)| *origin != Origin::Default) {
        set(&mut sources, key, value.clone(), origin.clone());
    }
    for (key, value, origin) in &options.websocket.tls {
        let own = sources.websocket_tls.get_or_insert_with(|| Box::new(Sources::defaults()));
        set(own, key, value.clone(), origin.clone());
    }
    for (section, settings) in &options.sections {
        let mut own = Sources::defaults();
        settings.iter().for_each(|(key, value, origin)| set(&mut own, key, value.clone(), origin.clone()));
        sources.sections.push((*section, own));
    }
    sources.link_warnings.clone_from(&options.link_warnings);
    // A revoked client must not get in through the WebSocket listener.
    let revocations = sources.get("tls_crl_file").map(|(path, origin)| (path.to_owned(), origin.clone()));
    if let (Some(own), Some((path, origin))) = (&mut sources.websocket_tls, revocations) {
        set(own, "tls_crl_file", path, origin);
    }
    let access = &options.access;
    let has_own_access = access.accounts().len() > 1
        || !access.accounts()[0].policy.mappings.is_empty()
        || !access.has_default_system_account
        || [Transport::Tcp, Transport::WebSocket].into_iter().any(|transport| access.required(transport))
        || access.required(ConnectionType::MQTT);
    if has_own_access && sources.value("access_file").is_some_and(|path| !path.is_empty()) {
        let message =
            "conflicts with the users or accounts in nats.conf or the flags: keep them in one place";
        errors
            .push(sources.place(ConfigError { key: "access_file".to_owned(), message: message.to_owned() }));
    }
    (sources, options, errors)
}

/// Loads the users and accounts from `access_file`, if that setting is given.
pub fn read_access_file(config: &mut Config) -> Result<(), Vec<ConfigError>> {
    let flags = flags::Flags {
        config: config.security.access_file.clone(),
        is_access_file: true,
        ..flags::Flags::default()
    };
    let (options, mut errors) = options::read(&flags, &ThisProcess);
    let is_valid = errors.is_empty();
    let mut wrong = |message: &str| {
        errors.push(ConfigError { key: "access_file".to_owned(), message: message.to_owned() });
    };
    if options.settings.iter().any(|(key, ..)| *key == "hello_timeout") {
        wrong("authorization.timeout is not allowed in this file: use the hello_timeout setting");
    }
    // A file without users may be only partly written.
    if is_valid && flags.config.is_some() && !options.access.required(Transport::Tcp) {
        wrong("the file defines no users: add authorization, accounts, operator or oidc");
    }
    config.admit(options.access, options.trust);
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

impl NatsOptions {
    /// Adds the options that have no ringbolt setting to the configuration.
    pub fn complete(self, config: &mut Config) {
        config.links.warnings.extend(self.notes.iter().map(ConfigError::to_string));
        if config.security.access_file.is_none() {
            config.admit(self.access, self.trust);
        } else {
            config.trust.tags.extend(self.trust.tags);
        }
        if let Some(websocket) = &mut config.websocket {
            websocket.cookies = self.websocket.cookies;
            websocket.rules.headers = self.websocket.headers;
            // nats-server uses the NATS protocol for every path and subprotocol. Only the demo page needs the
            // native one.
            websocket.rules.native &= websocket.demo;
        }
    }
}

fn set(sources: &mut Sources, key: &str, value: String, origin: Origin) {
    sources.set(Setting::find(key).expect("a setting of ours"), value, origin);
}
