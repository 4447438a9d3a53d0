//! Binds the client listeners, once per shard, and selects their layers.

use super::connection::{ConnectionKind, ListenerSpec};
use super::layer_stack::stack;
use super::sockets;
use super::tls::TlsAcceptors;
use super::websocket;
use crate::config::{Config, Listener};
use crate::io::error::{RunError, failed};
use ringbolt_shard::{Dialect, Transport};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

/// More than the number of concurrent peer lookups.
const DESCRIPTORS_PREPARED: u32 = 4096;

pub type ShardListeners = Vec<(ListenerSpec, OwnedFd)>;

/// The addresses that were actually bound.
#[derive(Clone, Debug)]
pub struct Bound {
    pub native: Option<SocketAddr>,
    pub nats: Option<SocketAddr>,
    pub websocket: Option<SocketAddr>,
    pub admin: Option<SocketAddr>,
}

/// Returns the listeners of each shard and the bound addresses.
pub fn bind(config: &Config, acceptors: &TlsAcceptors) -> Result<(Vec<ShardListeners>, Bound), RunError> {
    let _ = ringbolt_ring::raise_descriptor_limit();
    // Before Linux 6.19, a peer lookup needs a descriptor. Growing the descriptor table blocks for 10 ms or
    // more, so it is grown now. It never shrinks.
    let highest = DESCRIPTORS_PREPARED.min(ringbolt_ring::descriptor_limit()) - 1;
    let _ = rustix::io::fcntl_dupfd_cloexec(std::io::stderr(), highest as i32);
    let shards = config.cores.len();
    let mut all: Vec<ShardListeners> = (0..shards).map(|_| Vec::new()).collect();
    let mut add = |spec: ListenerSpec, sockets: Vec<OwnedFd>| {
        all.iter_mut().zip(sockets).for_each(|(own, socket)| own.push((spec.clone(), socket)));
    };
    let [native, nats, websocket] = Listener::OF_CLIENTS.map(|which| {
        let Some(address) = config.address_of(which) else { return Ok(None) };
        let (sockets, bound) = sockets::bind_shared(address, shards)
            .map_err(|error| failed(&format!("listening on {address}"), &error))?;
        add(spec(which, config, acceptors), sockets.into_iter().map(OwnedFd::from).collect());
        Ok(Some(bound))
    });
    let bound = Bound { native: native?, nats: nats?, websocket: websocket?, admin: None };
    if let Some(path) = &config.native_unix {
        let sockets = sockets::bind_unix(path, shards)
            .map_err(|error| failed(&format!("listening on {}", path.display()), &error))?;
        let kind = ConnectionKind { dialect: Dialect::Native, transport: Transport::Unix };
        add(ListenerSpec { kind, wrap: None, proxied: false, is_local: true }, sockets);
    }
    Ok((all, bound))
}

fn spec(which: Listener, config: &Config, acceptors: &TlsAcceptors) -> ListenerSpec {
    let frames = config.websocket.as_ref().filter(|_| which == Listener::WebSocket);
    let frames = frames.map(|settings| websocket::wrap(settings, config.control_line_bytes_max));
    let transport = if frames.is_some() { Transport::WebSocket } else { Transport::Tcp };
    // A WebSocket client overrides this with its subprotocol.
    let dialect = if which == Listener::Native { Dialect::Native } else { Dialect::Nats };
    ListenerSpec {
        kind: ConnectionKind { dialect, transport },
        wrap: acceptors.wrap(which).into_iter().chain(frames).reduce(stack),
        proxied: config.security.gate.proxy_protocol.contains(&which),
        is_local: config.exposed(which).is_none(),
    }
}
