//! What tells others that the server runs, and where: pid file, ports files, lines in the log.

use super::listener::is_abandoned;
use crate::config::{Config, HandshakeFirst, Listener, LogFormat, WebSocket};
use ringbolt_protocol::nats::COMPATIBLE_VERSION;
use ringbolt_shard::ServerIdentity;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Where clients and tools connect, as it was bound.
#[derive(Clone, Debug)]
pub struct Bound {
    pub native: Option<SocketAddr>,
    pub nats: Option<SocketAddr>,
    pub websocket: Option<SocketAddr>,
    pub admin: Option<SocketAddr>,
}

/// An error names the file.
fn written(path: &Path, result: io::Result<()>) -> Result<(), String> {
    result.map_err(|error| format!("{}: {error}", path.display()))
}

/// Writes the number of the process: before any client is answered, who may look for it.
pub fn write_pid(config: &Config) -> Result<(), String> {
    let Some(path) = &config.pid_file else { return Ok(()) };
    // Without a line end, as nats-server: not every script takes one off.
    written(path, std::fs::write(path, std::process::id().to_string()))
}

/// Writes the files that say where clients connect, and says so. An error names the file.
pub fn announce(config: &Config, bound: &Bound, identity: &ServerIdentity) -> Result<(), String> {
    let pid = std::process::id();
    if let Some(path) = &config.ports_file {
        let [native, nats, websocket, admin] =
            [bound.native, bound.nats, bound.websocket, bound.admin].map(quoted);
        let text = format!(
            "{{\"native\": {native}, \"nats\": {nats}, \"websocket\": {websocket}, \"admin\": {admin}, \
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
        let text = format!("{{\n  \"nats\": {nats},\n  \"monitoring\": {monitoring}{websocket}\n}}\n");
        if let Err(error) = write_whole(&path, &text) {
            // Whoever starts nats-server has it serve all the same.
            tracing::error!("Error writing ports file ({}): {error}", path.display());
        }
    }
    match config.log_format {
        LogFormat::Nats => nats_lines(config, bound, identity),
        LogFormat::Text | LogFormat::Json => {
            let [native, nats, websocket, admin] =
                [bound.native, bound.nats, bound.websocket, bound.admin].map(or_off);
            let (cores, wait) = (&config.cores, config.wait);
            tracing::info!(%native, %nats, %websocket, %admin, ?cores, ?wait, "ready");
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
            "websocket: cookies say who clients are, and pages of every site may connect with them: set \
             same_origin or allowed_origins"
        );
    }
    Ok(())
}

/// The server has stopped, and cut so many connections.
pub fn take_leave(config: &Config, left_open: usize) {
    withdraw(config);
    tracing::info!("stopped; {left_open} connections were cut");
    if config.log_format == LogFormat::Nats {
        tracing::info!("Server Exiting..");
    }
}

/// Removes what was written, unless it is by now that of a server that was started meanwhile.
pub fn withdraw(config: &Config) {
    // Both files end with the number of the process.
    let is_own = |file: &&PathBuf| {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let last = text.rsplit(|letter: char| !letter.is_ascii_digit()).find(|digits| !digits.is_empty());
        last == Some(&std::process::id().to_string())
    };
    let socket = config.native_unix.iter().filter(|path| is_abandoned(path));
    let files = [&config.pid_file, &config.ports_file].into_iter().flatten().filter(is_own).chain(socket);
    let files = files.cloned().chain(nats_ports_file(config));
    for file in files {
        // Ours to remove, and not worth failing an orderly stop for.
        let _ = std::fs::remove_file(file);
    }
}

/// What programs wait for that start nats-server.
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
        Listener::Native | Listener::Nats => ("nats", "tls"),
        Listener::WebSocket => ("ws", "wss"),
        Listener::Admin => ("http", "https"),
    };
    if config.tls.get(&listener).is_some_and(|tls| !tls.is_optional()) { secured } else { plain }
}

/// A JSON list of the URLs at which a listener is reached.
fn urls(scheme: &str, listener: Option<SocketAddr>) -> serde_json::Value {
    listener.into_iter().flat_map(reachable).map(|address| format!("{scheme}://{address}")).collect()
}

/// Nobody can connect to `0.0.0.0`: it stands for each address of this host, if those can be had.
fn reachable(listener: SocketAddr) -> Vec<SocketAddr> {
    match listener.ip().is_unspecified().then(if_addrs::get_if_addrs) {
        Some(Ok(all)) if !all.is_empty() => {
            all.iter().map(|one| (one.ip(), listener.port()).into()).collect()
        }
        _ => vec![listener],
    }
}

fn nats_ports_file(config: &Config) -> Option<PathBuf> {
    let folder = config.nats_ports_directory.as_ref()?;
    Some(folder.join(format!("nats-server_{}.ports", std::process::id())))
}

/// Renamed into place: whoever waits for the file reads it whole.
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
