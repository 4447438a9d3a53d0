//! Finds the native listener of the server behind a NATS address. It is on the same host, and must report the
//! same server id before it gets any credentials.

use super::local_cluster;
use super::probe::{self, Info, Listener};
use crate::connection::Flags;
use crate::failure::{Result, Status};
use ringbolt_cli::secret_files::tls_config;
use ringbolt_client::{Address, Endpoint, Transport};
use std::io::ErrorKind;
use std::net::IpAddr;

const SCHEME: &str = "nats://";
pub const NATS_PORT: u16 = 4222;
pub const NATIVE_PORT: u16 = 7700;

pub fn has_scheme(urls: &str) -> bool {
    urls.split(',').any(|url| url.trim().starts_with(SCHEME))
}

/// Parses a list that may contain NATS addresses. Each comes with its `LOGIN@` as written, if it has one.
pub fn parse(urls: &str) -> Result<Vec<(&str, Address)>> {
    let urls: Vec<&str> = urls.split(',').map(str::trim).filter(|url| !url.is_empty()).collect();
    let native_form = |url: &&str| match url.strip_prefix(SCHEME).map(|rest| rest.trim_end_matches('/')) {
        Some(rest) if rest.rsplit(['@', ']']).next().is_some_and(|end| end.contains(':')) => rest.to_owned(),
        Some(rest) => format!("{rest}:{NATS_PORT}"),
        None => (*url).to_owned(),
    };
    let addresses = Address::parse_list(&urls.iter().map(native_form).collect::<Vec<_>>().join(","))?;
    let logins = urls.into_iter().map(|url| {
        let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
        rest.rfind('@').map_or("", |end| &rest[..=end])
    });
    Ok(logins.zip(addresses).collect())
}

/// The native address of the first server in `--server` that has one. It announces the rest of its cluster.
pub fn native_address(flags: &Flags) -> Result<String> {
    let addresses = parse(&flags.server)?;
    let has_tls_option = flags.tls || flags.tls_first || flags.ca.is_some() || flags.cert.is_some();
    let wants_tls = has_tls_option || addresses.iter().any(|(_, own)| own.transport == Transport::Tls);
    let mut failures = Vec::new();
    for (login, address) in &addresses {
        match native_listener(address, login, wants_tls, flags) {
            Ok(url) => return Ok(url),
            Err(failure) if failure.status == Status::Usage => return Err(failure),
            Err(failure) => failures.push(failure.message),
        }
    }
    Err(Status::Connection.because(failures.join("; ")))
}

fn native_listener(address: &Address, login: &str, wants_tls: bool, flags: &Flags) -> Result<String> {
    let Endpoint::Host(ref host, port) = address.endpoint else {
        return Err(Status::Usage.because(format!("{address} cannot be in one list with NATS addresses")));
    };
    let own = flags.cert.as_deref().zip(flags.cert_key.as_deref());
    let tls = |is_used: bool| is_used.then(|| tls_config(flags.ca.as_deref(), own)).transpose();
    let info = probe::nats_info((host, port), tls(flags.tls_first)?, flags.timeout);
    let info =
        info.map_err(|error| Status::Connection.because(format!("cannot connect to {address}: {error}")))?;
    let mut advice = advice((host, port), &info, "native", "--server");
    if info.ringbolt.is_none() {
        return Err(Status::Connection.because(advice));
    }
    let tls = tls(wants_tls || info.tls_required || info.tls_available)?;
    let nodes = local_cluster::listeners("native").filter(|_| is_loopback(host)).unwrap_or_default().1;
    for port in nodes.iter().map(|node| node.port()).chain([NATIVE_PORT]) {
        let native = Address {
            transport: Transport::Tcp,
            endpoint: Endpoint::Host(host.clone(), port),
            ..address.clone()
        };
        match probe::native_id((host, port), tls.clone(), flags.timeout) {
            Ok(id) if id == info.server_id => {
                return Ok(format!("{}://{login}{native}", if tls.is_some() { "tls" } else { "tcp" }));
            }
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                advice = format!("cannot connect to tls://{native}: {error} (check --ca and --cert)");
            }
            Ok(_) if port == NATIVE_PORT => advice += &format!("; {native} is another server"),
            _ => {}
        }
    }
    Err(Status::Connection.because(advice))
}

/// What to add in order to reach the `native` or `admin` listener of the server that has sent `info`.
pub fn advice((host, port): Listener<'_>, info: &Info, kind: &str, flag: &str) -> String {
    let start = format!("{host}:{port} is the NATS port of");
    let is_node = info.server_name.strip_prefix("node").is_some_and(|number| number.parse::<u8>().is_ok());
    if info.ringbolt.is_none() {
        return format!("{start} a server other than ringbolt: use the `nats` command for it");
    }
    if is_node && is_loopback(host) {
        return format!(
            "{start} {}: run this in the directory of `ringbolt-server cluster start`, or add {flag} with \
             the {kind} address that `ringbolt-server cluster status` shows there",
            info.server_name
        );
    }
    let interface = if is_loopback(host) { "127.0.0.1" } else { "0.0.0.0" };
    let default = if kind == "native" { NATIVE_PORT } else { 9090 };
    format!(
        "{start} a ringbolt server, but this command needs its {kind} listener: add \
         `--{kind} {interface}:{default}` to the server's flags, or if it has one, add {flag} \
         with its address"
    )
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}
