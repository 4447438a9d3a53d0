//! Connects to the listener that the user means, or explains what to add to reach it.

mod local_cluster;
pub mod nats_port;
pub mod probe;
mod startup;

use crate::connection::Flags;
use crate::failure::{Failure, Result, Status};
use crate::output::Output;
use nats_port::native_address;
use ringbolt_cli::admin::{Admin, AdminFlags, DEFAULT_ADMIN};
use ringbolt_client::{Client, Endpoint, Error, Event, Wait};
use serde_json::Value;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

const DEFAULT_NATS: (&str, u16) = ("127.0.0.1", 4222);
/// The usual monitoring address of nats-server, which `-m 8222` opens.
const NATS_MONITOR: &str = "127.0.0.1:8222";

/// `is_default` means that neither a flag, a variable nor a context has chosen the server.
pub fn connect(flags: &Flags, is_default: bool, reconnects: bool, out: Output) -> Result<Client> {
    let is_early = |failure: &Failure| is_unreachable(failure) && has_local_server(&flags.server);
    startup::retry(flags.timeout, || connect_once(flags, is_default, reconnects, out), is_early)
}

fn is_unreachable(failure: &Failure) -> bool {
    failure.status == Status::Connection && startup::is_not_listening(&failure.message)
}

fn connect_once(flags: &Flags, is_default: bool, reconnects: bool, out: Output) -> Result<Client> {
    let options = flags.options()?.max_reconnects((!reconnects).then_some(0));
    let open = |servers: &str| options.clone().connect_blocking(servers);
    let attempt = match nats_port::has_scheme(&flags.server) {
        true => open(&native_address(flags)?),
        false => match open(&flags.server) {
            Err(Error::Connect(reason)) if is_default && reason.contains("refused") => {
                open(&local_listeners("native", "--server", &reason, flags.timeout, out)?.join(","))
            }
            // TLS reports the second error for the unencrypted `INFO` of a NATS port.
            Err(Error::Connect(reason))
                if reason.contains("NATS port") || reason.contains("InvalidContentType") =>
            {
                open(&native_address(flags).map_err(|failure| match failure.status {
                    Status::Connection if failure.message.contains(probe::NO_INFO) => {
                        Error::Connect(reason).into()
                    }
                    _ => failure,
                })?)
            }
            attempt => attempt,
        },
    };
    let client = attempt.map_err(|error| match error {
        Error::Connect(ref reason) if flags.cert.is_none() && reason.contains("CertificateRequired") => {
            Status::Connection.because(format!("{error} (give --cert and --key)"))
        }
        error => Failure::from(error),
    })?;
    if reconnects {
        let client = client.clone();
        std::thread::spawn(move || report_reconnects(&client, out).wait());
    }
    Ok(client)
}

/// Like [`connect`], for the admin API. It leaves the chosen address in `flags`.
pub fn admin(flags: &mut AdminFlags, is_default: bool, timeout: Duration, out: Output) -> Result<Admin> {
    let given = flags.client(timeout)?;
    if is_default {
        flags.admin = startup::retry(timeout, || default_admin(timeout, out), is_unreachable)?;
        return flags.client(timeout);
    }
    if let Some(address) = given.url.split('/').nth(2).filter(|address| has_local_server(address)) {
        // The first request reports a failure.
        let _ = startup::retry(timeout, || probe::dial(address, timeout), is_refused);
    }
    Ok(given)
}

fn is_refused(error: &std::io::Error) -> bool {
    error.kind() == ErrorKind::ConnectionRefused
}

/// The admin address to use if the user has chosen none.
fn default_admin(timeout: Duration, out: Output) -> Result<String> {
    if !probe::dial(DEFAULT_ADMIN, timeout).as_ref().is_err_and(is_refused) {
        return Ok(DEFAULT_ADMIN.into());
    }
    let reason = format!("{DEFAULT_ADMIN}: connection refused");
    match local_listeners("admin", "--admin", &reason, timeout, out) {
        Ok(mut listeners) => Ok(listeners.swap_remove(0)),
        Err(_) if has_nats_monitor(timeout) => Ok(NATS_MONITOR.into()),
        Err(failure) => Err(failure),
    }
}

/// Whether one of these addresses goes with the default admin address. Another port of this host may be a
/// second server or a tunnel.
pub fn has_default_server(urls: &str) -> bool {
    endpoints(urls).filter(is_local).any(|endpoint| {
        matches!(
            endpoint,
            Endpoint::Host(_, nats_port::NATS_PORT | nats_port::NATIVE_PORT) | Endpoint::Path(_)
        )
    })
}

fn has_local_server(urls: &str) -> bool {
    endpoints(urls).any(|endpoint| is_local(&endpoint))
}

fn endpoints(urls: &str) -> impl Iterator<Item = Endpoint> {
    nats_port::parse(urls).unwrap_or_default().into_iter().map(|(_, address)| address.endpoint)
}

/// Whether an address can only be on this host.
fn is_local(endpoint: &Endpoint) -> bool {
    match endpoint {
        Endpoint::Host(host, _) => match host.parse::<IpAddr>() {
            Ok(ip) => ip.to_canonical().is_loopback() || ip.is_unspecified(),
            Err(_) => format!(".{}", host.trim_end_matches('.')).to_lowercase().ends_with(".localhost"),
        },
        Endpoint::Path(_) => true,
    }
}

/// The listeners of a local cluster, after the default address has failed for `reason`.
fn local_listeners(
    kind: &str,
    flag: &str,
    reason: &str,
    timeout: Duration,
    out: Output,
) -> Result<Vec<String>> {
    if let Some((directory, listeners)) = local_cluster::listeners(kind) {
        out.note(format!("Using the cluster in {}", directory.display()));
        return Ok(listeners.iter().map(ToString::to_string).collect());
    }
    let advice = match probe::nats_info(DEFAULT_NATS, None, timeout) {
        Ok(info) => nats_port::advice(DEFAULT_NATS, &info, kind, flag),
        Err(_) => format!("start ringbolt-server, or set {flag} or --context"),
    };
    Err(Status::Connection.because(format!("cannot connect to {reason} ({advice})")))
}

/// Whether the ringbolt server on the default NATS port has the usual monitoring port. Sends no credentials.
fn has_nats_monitor(timeout: Duration) -> bool {
    let Ok(info) = probe::nats_info(DEFAULT_NATS, None, timeout) else { return false };
    let anonymous = AdminFlags { admin: NATS_MONITOR.into(), ..AdminFlags::default() };
    let page = || anonymous.client(timeout)?.get("/varz", &Value::Null);
    info.ringbolt.is_some() && page().is_ok_and(|page| page["server_id"] == info.server_id)
}

async fn report_reconnects(client: &Client, out: Output) {
    let mut was_lost = false;
    while let Some(event) = client.next_event().await {
        match event {
            Event::Disconnected(error) if !was_lost => {
                was_lost = true;
                out.note(format!("Reconnecting: {error}"));
            }
            Event::Connected if was_lost => {
                was_lost = false;
                out.note("Reconnected");
            }
            _ => {}
        }
    }
}
