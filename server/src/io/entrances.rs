//! The listeners of clients: bound once for each shard, each with the layers of its connections.

use super::announce::Bound;
use super::connection::{Entrance, Listening};
use super::run_error::{RunError, failed};
use super::stacked::stack;
use super::tls::Protections;
use super::{listener, websocket};
use crate::config::{Config, Listener};
use ringbolt_shard::{Dialect, Transport};
use std::os::fd::OwnedFd;

/// More than shards look up at once.
const DESCRIPTORS_PREPARED: u32 = 4096;

/// Those of one shard.
pub type Entrances = Vec<(Entrance, OwnedFd)>;

/// Returns them by shard, and the addresses that were bound.
pub fn bind(config: &Config, protections: &Protections) -> Result<(Vec<Entrances>, Bound), RunError> {
    let _ = ringbolt_ring::raise_descriptor_limit();
    // Before Linux 6.19 a connection has a descriptor while its peer is looked up. Whoever makes the table of
    // those grow waits 10 ms and more for the kernel, so that is done now; it never shrinks.
    let highest = DESCRIPTORS_PREPARED.min(ringbolt_ring::descriptor_limit()) - 1;
    let _ = rustix::io::fcntl_dupfd_cloexec(std::io::stderr(), highest as i32);
    let shards = config.cores.len();
    let mut all: Vec<Entrances> = (0..shards).map(|_| Vec::new()).collect();
    let mut add = |entrance: Entrance, sockets: Vec<OwnedFd>| {
        all.iter_mut().zip(sockets).for_each(|(own, socket)| own.push((entrance.clone(), socket)));
    };
    let [native, nats, websocket] = Listener::OF_CLIENTS.map(|which| {
        let Some(address) = config.address_of(which) else { return Ok(None) };
        let (sockets, bound) = listener::bind_shared(address, shards)
            .map_err(|error| failed(&format!("listening on {address}"), &error))?;
        add(entrance(which, config, protections), sockets.into_iter().map(OwnedFd::from).collect());
        Ok(Some(bound))
    });
    let bound = Bound { native: native?, nats: nats?, websocket: websocket?, admin: None };
    if let Some(path) = &config.native_unix {
        let sockets = listener::bind_unix(path, shards)
            .map_err(|error| failed(&format!("listening on {}", path.display()), &error))?;
        let listening = Listening { dialect: Dialect::Native, transport: Transport::Unix };
        add(Entrance { listening, wrap: None, proxied: false, is_local: true }, sockets);
    }
    Ok((all, bound))
}

fn entrance(which: Listener, config: &Config, protections: &Protections) -> Entrance {
    let frames = config.websocket.as_ref().filter(|_| which == Listener::WebSocket);
    let frames = frames.map(|settings| websocket::wrap(settings, config.control_line_bytes_max));
    let transport = if frames.is_some() { Transport::WebSocket } else { Transport::Tcp };
    // By WebSocket each client says what it speaks.
    let dialect = if which == Listener::Native { Dialect::Native } else { Dialect::Nats };
    Entrance {
        listening: Listening { dialect, transport },
        wrap: protections.wrap(which).into_iter().chain(frames).reduce(stack),
        proxied: config.security.gate.proxy_protocol.contains(&which),
        is_local: config.exposed(which).is_none(),
    }
}
