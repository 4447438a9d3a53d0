//! Announces the running server and its addresses: in the pid file, the ports files, the log and a terminal.

use crate::config::{Config, HandshakeFirst, Listener, LogFormat, Role, WebSocket};
use crate::io::admin::{AdminState, live_link};
use crate::io::transport::listeners::Bound;
use crate::io::transport::sockets::{is_abandoned, reachable};
use ringbolt_protocol::nats::COMPATIBLE_VERSION;
use ringbolt_ring::Backend;
use ringbolt_shard::ServerIdentity;
use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Adds the path to an error.
fn written(path: &Path, result: io::Result<()>) -> Result<(), String> {
    result.map_err(|error| format!("{}: {error}", path.display()))
}

/// Call this before serving clients, which may read the file as soon as they get a reply.
pub fn write_pid(config: &Config) -> Result<(), String> {
    let Some(path) = &config.pid_file else { return Ok(()) };
    // No newline, as in nats-server: some scripts do not strip one.
    written(path, std::fs::write(path, std::process::id().to_string()))
}

/// Writes the ports files and logs the addresses.
pub fn announce(config: &Config, bound: &Bound, identity: &ServerIdentity) -> Result<(), String> {
    let pid = std::process::id();
    if let Some(path) = &config.ports_file {
        let [native, nats, websocket, admin] =
            [bound.native, bound.nats, bound.websocket, bound.admin].map(quoted);
        let [cluster, leaf, gateway, mqtt] =
            [bound.cluster, bound.leaf, bound.gateway, bound.mqtt].map(quoted);
        let text = format!(
            "{{\"native\": {native}, \"nats\": {nats}, \"websocket\": {websocket}, \"admin\": {admin}, \
             \"cluster\": {cluster}, \"leaf\": {leaf}, \"gateway\": {gateway}, \"mqtt\": {mqtt}, \
             \"pid\": {pid}}}\n"
        );
        written(path, write_whole(path, &text))?;
    }
    if let Some(path) = nats_ports_file(config) {
        let (nats, monitoring) = (
            urls(scheme(config, Listener::Nats), bound.nats),
            urls(scheme(config, Listener::Admin), bound.admin),
        );
        let websocket = match bound.websocket {
            Some(_) => {
                format!(",\n  \"websocket\": {}", urls(scheme(config, Listener::WebSocket), bound.websocket))
            }
            None => String::new(),
        };
        let cluster = bound.cluster.map(|_| urls(scheme(config, Listener::Cluster), bound.cluster));
        let cluster = cluster.map(|urls| format!(",\n  \"cluster\": {urls}")).unwrap_or_default();
        let text =
            format!("{{\n  \"nats\": {nats},\n  \"monitoring\": {monitoring}{cluster}{websocket}\n}}\n");
        if let Err(error) = write_whole(&path, &text) {
            // nats-server also keeps running after this error.
            tracing::error!("Error writing ports file ({}): {error}", path.display());
        }
    }
    link_lines(config, bound);
    if let Some(address) = bound.mqtt {
        tracing::info!("Listening for MQTT clients on {}://{address}", scheme(config, Listener::Mqtt));
    }
    match config.log_format {
        LogFormat::Nats => nats_lines(config, bound, identity),
        LogFormat::Text | LogFormat::Json => {
            let [native, nats, websocket, admin] =
                [bound.native, bound.nats, bound.websocket, bound.admin].map(or_off);
            let (cores, wait, io) = (&config.cores, config.wait, Backend::current());
            tracing::info!(%native, %nats, %websocket, %admin, ?cores, ?wait, %io, "ready");
        }
    }
    if let Some((WebSocket { demo: true, rules, .. }, address)) =
        config.websocket.as_ref().zip(bound.websocket)
    {
        tracing::info!(
            "the demo page is at {}://{address}/demo",
            if rules.secured { "https" } else { "http" }
        );
    }
    if let Some(WebSocket { cookies, rules, .. }) = &config.websocket
        && cookies.are_wanted()
        && !rules.origins.are_restricted()
    {
        tracing::warn!(
            "websocket: cookie authentication is enabled and pages of any origin can use it: set \
             same_origin or allowed_origins"
        );
    }
    Ok(())
}

/// Shows a person who has configured no token how to open the live page. The link must reach no log, and
/// the terminal of a container is one.
pub fn show_live_link(config: &Config, bound: &Bound, state: &AdminState) {
    let has_token = config.security.admin.tokens[Role::Operator as usize].is_some();
    let is_for_person = io::stdout().is_terminal() && std::process::id() != 1 && !config.file.is_of_nats;
    if let Some(address) = bound.admin.filter(|_| is_for_person && !has_token) {
        let line = format!("The live page is at {}\n", live_link(state, address));
        // A stopped terminal must not hold up the server. `ringbolt top --link` prints the link too.
        let _ = std::thread::Builder::new().spawn(move || io::stdout().write_all(line.as_bytes()));
    }
}

/// Removes the files and logs the stop.
pub fn announce_stop(config: &Config, left_open: usize) {
    withdraw(config);
    tracing::info!("stopped; {left_open} connections were closed by force");
    if config.log_format == LogFormat::Nats {
        tracing::info!("Server Exiting..");
    }
}

/// Removes the pid file, the ports files and the Unix socket, unless a newer server has replaced them.
pub fn withdraw(config: &Config) {
    // Both files end with the pid.
    let is_own = |file: &&PathBuf| {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let last =
            text.rsplit(|character: char| !character.is_ascii_digit()).find(|digits| !digits.is_empty());
        last == Some(&std::process::id().to_string())
    };
    let socket = config.native_unix.iter().filter(|path| is_abandoned(path));
    let files = [&config.pid_file, &config.ports_file].into_iter().flatten().filter(is_own).chain(socket);
    let files = files.cloned().chain(nats_ports_file(config));
    for file in files {
        // A leftover file is no reason to fail a clean shutdown.
        let _ = std::fs::remove_file(file);
    }
}

fn link_lines(config: &Config, bound: &Bound) {
    for (kind, address) in [("route", bound.cluster), ("leafnode", bound.leaf), ("gateways", bound.gateway)] {
        if let Some(address) = address {
            tracing::info!("Listening for {kind} connections on {address}");
        }
    }
    config.links.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
}

/// The log lines that launchers of nats-server wait for.
fn nats_lines(config: &Config, bound: &Bound, identity: &ServerIdentity) {
    tracing::info!("Starting ringbolt-server in place of nats-server");
    tracing::info!("  Version:  {COMPATIBLE_VERSION} (ringbolt {})", env!("CARGO_PKG_VERSION"));
    tracing::info!("  Name:     {}", identity.server_name);
    tracing::info!("  ID:       {}", identity.server_id);
    tracing::info!("  Cores:    {:?}, waiting: {:?}", config.cores, config.wait);
    if config.access.users().iter().any(|user| user.credential.is_plain()) {
        tracing::warn!("Plaintext passwords detected, use nkeys or bcrypt");
    }
    if let Some(path) = &config.file.path {
        tracing::info!("Using configuration file: {} ({})", path.display(), config.file.digest);
    }
    if let Some(address) = bound.admin {
        tracing::info!("Starting {} monitor on {address}", scheme(config, Listener::Admin));
    }
    if let Some(address) = bound.native {
        tracing::info!("Listening for native client connections on {address}");
    }
    if let Some(address) = bound.websocket {
        tracing::info!(
            "Listening for websocket clients on {}://{address}",
            scheme(config, Listener::WebSocket)
        );
        if !config.tls.contains_key(&Listener::WebSocket) {
            tracing::warn!("Websocket not configured with TLS. DO NOT USE IN PRODUCTION!");
        }
    }
    if let Some(address) = bound.nats {
        tracing::info!("Listening for client connections on {address}");
        if let Some(tls) = config.tls.get(&Listener::Nats) {
            if tls.first == HandshakeFirst::Always {
                tracing::warn!(
                    "Clients that are not using \"TLS Handshake First\" option will fail to connect"
                );
            }
            let how = if tls.is_optional() { "available" } else { "required" };
            tracing::info!("TLS {how} for client connections");
        }
    }
    tracing::info!("Server is ready");
}

fn scheme(config: &Config, listener: Listener) -> &'static str {
    let (plain, secured) = match listener {
        Listener::Native | Listener::Nats | Listener::Cluster | Listener::Leaf | Listener::Gateway => {
            ("nats", "tls")
        }
        Listener::Mqtt => ("mqtt", "tls"),
        Listener::WebSocket => ("ws", "wss"),
        Listener::Admin => ("http", "https"),
    };
    if config.tls.get(&listener).is_some_and(|tls| !tls.is_optional()) { secured } else { plain }
}

/// A JSON list of the URLs at which a listener is reached.
fn urls(scheme: &str, listener: Option<SocketAddr>) -> serde_json::Value {
    listener.into_iter().flat_map(reachable).map(|address| format!("{scheme}://{address}")).collect()
}

fn nats_ports_file(config: &Config) -> Option<PathBuf> {
    let folder = config.nats_ports_directory.as_ref()?;
    Some(folder.join(format!("nats-server_{}.ports", std::process::id())))
}

/// Writes and renames, so that a reader never sees a partial file.
fn write_whole(path: &Path, text: &str) -> io::Result<()> {
    let partial = path.with_extension("partial");
    std::fs::write(&partial, text)?;
    std::fs::rename(&partial, path)
}

fn quoted(address: Option<SocketAddr>) -> String {
    address.map_or("null".to_owned(), |address| format!("\"{address}\""))
}

fn or_off(address: Option<SocketAddr>) -> String {
    address.map_or("off".to_owned(), |address| address.to_string())
}
