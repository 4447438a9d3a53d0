//! From settings to a running server, whichever words they were given in.

use super::words::{EXIT_CONFIG, EXIT_HOST, complain, say, warn};
use crate::capture::Payloads;
use crate::config::nats::read_access_file;
use crate::config::settings::{SETTINGS, Setting};
use crate::config::{Config, ConfigError, Listener, Section, Sources};
use crate::io::tls::{Connector, LoadedTls};
use crate::io::{Reload, Reloaded, ReloadedSettings, host_check, log, runtime, storage};
use ringbolt_shard::auth::Delegation;
use ringbolt_shard::limits::Limits;
use std::cell::RefCell;
use std::process::ExitCode;

/// The meaning of what was read; adds to `errors`, so that one run names everything that is wrong.
pub(super) fn checked(
    sources: &Sources,
    mut errors: Vec<ConfigError>,
) -> Result<(Config, Limits), Vec<ConfigError>> {
    let derived = Config::from_sources(sources).and_then(|mut config| {
        read_access_file(&mut config)?;
        let limits = config.limits().map_err(|error| vec![sources.place(error)])?;
        Ok((config, limits))
    });
    match derived {
        Ok(derived) if errors.is_empty() => return Ok(derived),
        Ok(_) => {}
        Err(more) => errors.extend(more.into_iter().map(|error| sources.blame(error))),
    }
    Err(errors)
}

/// Reads the files of TLS, and checks what only the whole of the settings shows. `listening`: what the server
/// began with.
pub(super) fn secured(
    sources: &Sources,
    config: &Config,
    listening: &Config,
) -> Result<LoadedTls, Vec<ConfigError>> {
    let wrong = |key: &str, message: &str| {
        Err(vec![ConfigError { key: key.to_owned(), message: message.to_owned() }])
    };
    check_links(config, listening).map_err(|error| vec![error])?;
    // Users may rely on it: one who is known by certificate has no password.
    if !config.tls.keys().eq(listening.tls.keys()) {
        return wrong("tls", "enabling or disabling TLS on a listener requires a restart");
    }
    if listening.websocket.is_some() && config.websocket.is_none() {
        return wrong("websocket", "removing the WebSocket listener requires a restart");
    }
    if listening.mqtt.address.is_some() != config.mqtt.address.is_some() {
        return wrong("mqtt", "adding or removing the MQTT listener requires a restart");
    }
    if config.access.by_certificate != listening.access.by_certificate {
        return wrong("verify_and_map", "changing how clients are identified requires a restart");
    }
    if listening.native_unix.is_some() && listening.socket_mode().is_none() && config.verifies_clients() {
        return wrong(
            "tls_verify",
            "the Unix socket was opened without native_unix_mode, so requiring certificates needs a restart",
        );
    }
    let operated = |config: &Config| {
        (config.access.delegation == Delegation::Operator)
            .then(|| (config.trust.resolver.clone(), config.access.accounts().to_vec()))
    };
    if operated(config) != operated(listening) {
        return wrong(
            "operator",
            "adding or removing the operator, or changing its resolver or system account, requires a restart",
        );
    }
    let has_nkeys = matches!(config.access.delegation, Delegation::Operator | Delegation::Callout { .. });
    if has_nkeys && listening.capture.as_ref().is_some_and(|capture| capture.payloads == Payloads::Kept) {
        return wrong("capture_payloads", "'kept' would record auth callout credentials: use 'lengths'");
    }
    if cfg!(feature = "fips")
        && (has_nkeys || !config.access.users().iter().all(|user| user.credential.is_plain()))
    {
        return wrong("users", "this FIPS 140-3 build supports neither bcrypt nor nkeys: use certificates");
    }
    config.check_exposure(listening)?;
    if !listening.file.is_of_nats {
        super::rule_warnings::check_deny_rules(config)?;
    }
    LoadedTls::load(&config.tls).map_err(|(listener, error)| {
        let own = match listener {
            Listener::WebSocket => sources.websocket_tls.as_deref(),
            Listener::Cluster => sources.sections(Section::ClusterTls).next(),
            Listener::Leaf => sources.sections(Section::LeafTls).next(),
            Listener::Gateway => sources.sections(Section::GatewayTls).next(),
            Listener::Mqtt => sources.sections(Section::MqttTls).next(),
            _ => None,
        };
        let own = own.unwrap_or(sources);
        vec![own.blame(own.place(error))]
    })
}

/// Checks that a reload keeps the link listeners, and reads the files of leaf remotes and gateways.
fn check_links(config: &Config, listening: &Config) -> Result<(), ConfigError> {
    let error = |key: &str, message: String| ConfigError { key: key.to_owned(), message };
    for listener in Listener::OF_LINKS {
        if config.address_of(listener).is_some() != listening.address_of(listener).is_some() {
            return Err(error(
                listener.key(),
                "adding or removing this listener requires a restart".to_owned(),
            ));
        }
    }
    if config.links.is_enabled && !listening.links.is_enabled {
        return Err(error("leafnodes", "adding the first remote requires a restart".to_owned()));
    }
    if config.links.gateway.is_some()
        && config.links.settings.cluster_name != listening.links.settings.cluster_name
    {
        return Err(error("cluster_name", "renaming a cluster with gateways requires a restart".to_owned()));
    }
    let leaf_remotes = config.links.remotes.iter().map(|remote| ("leaf remote", remote));
    for (kind, remote) in
        leaf_remotes.chain(config.links.remote_gateways.iter().map(|remote| ("gateway", remote)))
    {
        let key = format!("{kind} {}", remote.urls[0].url.endpoint);
        if let Some(source) = &remote.key {
            source.load().map_err(|message| error(&key, message))?;
        }
        if remote.requires_tls {
            Connector::load(remote).map_err(|cause| error(&key, cause.to_string()))?;
        }
    }
    config.check_links()
}

/// Masks the secrets of links in the command line, which every user of the host can read.
pub(super) fn hide_link_secrets(sources: &Sources) {
    let values = SETTINGS
        .iter()
        .filter_map(|setting| sources.value(setting.key).filter(|value| setting.is_secret(value)));
    let arguments: Vec<String> = std::env::args().collect();
    let urls = arguments.iter().filter(|word| word.contains("://") && word.contains('@')).map(String::as_str);
    let given: Vec<&str> =
        values.filter(|value| arguments.iter().any(|word| word.ends_with(value))).chain(urls).collect();
    if !given.is_empty() && crate::io::secrets::hide_arguments(&given).is_err() {
        warn("other users can read the secrets on the command line with ps: use a configuration file");
    }
}

pub(super) fn config_errors(errors: &[ConfigError]) -> ExitCode {
    errors.iter().for_each(complain);
    ExitCode::from(EXIT_CONFIG)
}

/// Settings whose values are not those that stand in a file of nats-server, and that go by their own names.
const IN_OTHER_WORDS: [&str; 2] = ["log", "slow_consumer"];

/// Settings that need a restart, and whose change must not seem to have protected the data.
const PROTECTIONS: [&str; 4] = ["streams_key_file", "streams_key", "streams_sync", "audit_file"];

/// What a server was started with, and what was read since.
pub(super) struct Read {
    listening: Config,
    started: Sources,
    last: RefCell<Sources>,
}

impl Read {
    pub(super) fn at_start(sources: Sources, config: &Config) -> Read {
        Read { listening: config.clone(), last: RefCell::new(sources.clone()), started: sources }
    }

    /// What changed, in the words of who changed it.
    pub(super) fn again(&self, now: Sources, config: Config, limits: Limits) -> Result<Reloaded, String> {
        let renewal = secured(&now, &config, &self.listening).map_err(|errors| sentence(&errors))?;
        let (soon, later): (Vec<&Setting>, Vec<&Setting>) =
            SETTINGS.iter().partition(|setting| setting.is_reloadable());
        let name = |before: &Sources, key: &str| {
            if IN_OTHER_WORDS.contains(&key) {
                return key.to_owned();
            }
            let name = now.name_of(key);
            // What is not said any more was said by this name.
            if name == key { before.name_of(key) } else { name }
        };
        let differs = |before: &Sources, key: &str| before.value(key) != now.value(key);
        if let Some(key) = PROTECTIONS.iter().find(|key| differs(&self.started, key)) {
            return Err(format!("{}: changing this setting requires a restart", name(&self.started, key)));
        }
        let last = self.last.borrow();
        let soon = soon.iter().filter(|setting| differs(&last, setting.key));
        let later = later.iter().filter(|setting| differs(&self.started, setting.key));
        let reloaded = Reloaded {
            soon: soon
                .map(|setting| {
                    let value = now.value(setting.key).unwrap_or_default();
                    (
                        name(&last, setting.key),
                        if setting.is_secret(value) { "[REDACTED]" } else { value }.to_owned(),
                    )
                })
                .collect(),
            later: later.map(|setting| name(&self.started, setting.key)).collect(),
            changed: ReloadedSettings { access: config.access.clone(), limits },
            config,
            renewal,
        };
        drop(last);
        self.last.replace(now);
        Ok(reloaded)
    }
}

pub(super) fn sentence(errors: &[ConfigError]) -> String {
    errors.iter().map(ConfigError::to_string).collect::<Vec<_>>().join("; ")
}

pub(super) fn run(config: &Config, limits: &Limits, reload: &Reload<'_>) -> ExitCode {
    crate::io::memory_purge::disable_automatic_purges();
    if let Err(error) = log::set_up(config) {
        match &config.log_file {
            Some(path) => complain(format_args!("log_file {}: {error}", path.display())),
            None => complain(format_args!("cannot start the log thread ({error}): check `ulimit -u`")),
        }
        return ExitCode::from(EXIT_HOST);
    }
    let checked = check_host(config, false);
    if checked != ExitCode::SUCCESS {
        return checked;
    }
    let ran = runtime::run(config, limits, reload);
    log::flush();
    match ran {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            complain(error);
            ExitCode::from(EXIT_HOST)
        }
    }
}

pub(super) fn check_host(config: &Config, say_good: bool) -> ExitCode {
    let mut obstacles = host_check::obstacles(&host_check::HostFacts::gather(config), config);
    // A start finds this when it opens the store.
    if let Some(streams) = config.streams.as_ref().filter(|_| say_good) {
        obstacles.extend(storage::check_permissions(&streams.directory).err().map(|error| error.to_string()));
    }
    obstacles.iter().for_each(complain);
    if !obstacles.is_empty() {
        return ExitCode::from(EXIT_HOST);
    }
    if say_good {
        say(&format!("this host can run the server\n{}", host_check::describe(config)))
    } else {
        ExitCode::SUCCESS
    }
}
