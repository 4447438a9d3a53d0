//! Opens a connection to a peer: DNS, TCP, an HTTP proxy, TLS and the WebSocket upgrade.
//!
//! All of this blocks, so it runs on a thread of its own. The core decides when to dial.

use super::layer::{Layer, Next, Unpacked};
use super::layer_stack::stacked;
use super::sockets;
use super::tls::{DialledTls, TlsAcceptors};
use super::websocket::dialled::DialledWebSocket;
use crate::config::{DialOptions, HandshakeFirst, LeafKey, LeafSigner, LinkUrl, Links, Listener};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringbolt_shard::cluster::{Dial, DialTarget, Endpoint, Url};
use ringbolt_shard::{Nanos, Transport};
use serde_json::Value;
use std::hash::{BuildHasher, RandomState};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// The addresses of one name that a dial tries.
const ADDRESSES_MAX: usize = 4;
/// The limit on a hub's first `INFO` and on a proxy's response.
const GREETING_BYTES_MAX: usize = 64 << 10;

pub type DialResult = Result<(OwnedFd, Box<Dialled>), String>;

/// The state of a connection that is ready for the event loop.
#[derive(Debug)]
pub struct Dialled {
    pub peer: Option<SocketAddr>,
    pub transport: Transport,
    pub layer: Option<Box<dyn Layer>>,
    /// The plaintext read so far, and the result of the TLS handshake.
    pub received: Unpacked,
    pub signer: Option<LeafSigner>,
}

pub fn connect(dial: &Dial, links: &Links, acceptors: &TlsAcceptors) -> DialResult {
    let (options, listener) = match dial.target {
        DialTarget::Route => (links.routes.as_ref(), Listener::Cluster),
        DialTarget::Leaf(index) => (links.remotes.get(index), Listener::Leaf),
        DialTarget::Gateway(Some(index)) => (links.remote_gateways.get(index), Listener::Gateway),
        DialTarget::Gateway(None) => (links.gateways.as_ref(), Listener::Gateway),
    };
    let options = options.ok_or("a reload has removed it")?;
    let signer = options.key.as_ref().map(LeafKey::load).transpose()?;
    let url = options.urls.iter().find(|link| link.url.endpoint == dial.endpoint).or(options.urls.first());
    let websocket = url.filter(|url| url.is_websocket());
    let first_hop = options.proxy.as_ref().map_or(&dial.endpoint, |proxy| &proxy.url.endpoint);
    let mut socket = Socket::connect(first_hop, links.cluster, options)?;
    if let Some(proxy) = &options.proxy {
        socket.tunnel(proxy, &dial.endpoint)?;
    }
    let (mut received, mut layer, mut uses_tls) =
        (Unpacked::default(), None::<Box<dyn Layer>>, options.requires_tls);
    if listener == Listener::Leaf && websocket.is_none() && options.tls.first == HandshakeFirst::Never {
        received.plain = socket.read_past(b"\n", "INFO")?;
        uses_tls = negotiate_tls(&received.plain, uses_tls)?;
    }
    if uses_tls {
        let connector = acceptors.connectors().load(options).map_err(|error| error.to_string())?;
        let has_own_tls = listener == Listener::Leaf
            || listener == Listener::Gateway
                && links.gateways.as_ref().is_some_and(|all| all.tls != options.tls);
        let follows = (!has_own_tls).then(|| (acceptors.clone(), listener));
        let mut tls = DialledTls::new(connector, certificate_hosts(dial, options), follows)?;
        let timeout = Duration::from_nanos(options.tls.timeout_nanos);
        socket.open(&mut tls, &mut received, timeout, "the TLS handshake")?;
        layer = Some(Box::new(tls));
    }
    if let Some(url) = websocket {
        let (frames, request) =
            DialledWebSocket::new(&dial.endpoint.to_string(), &url.path, options.asks_no_masking);
        let mut all: Box<dyn Layer> = Box::new(frames);
        match layer {
            Some(mut tls) => {
                tls.pack(&[request.as_bytes()], &mut received.answer);
                all = stacked(tls, all);
            }
            None => received.answer = request.into_bytes(),
        }
        socket.open(&mut *all, &mut received, options.hello_timeout, "the WebSocket upgrade")?;
        layer = Some(all);
    }
    let transport = if websocket.is_some() { Transport::WebSocket } else { Transport::Tcp };
    let (peer, stream) = (socket.stream.peer_addr().ok(), socket.stream);
    stream.set_read_timeout(None).and(stream.set_write_timeout(None)).map_err(|error| error.to_string())?;
    Ok((stream.into(), Box::new(Dialled { peer, transport, layer, received, signer })))
}

/// Whether TLS follows a hub's first line.
fn negotiate_tls(line: &[u8], is_required: bool) -> Result<bool, String> {
    let info: Option<Value> = line.strip_prefix(b"INFO").and_then(|json| serde_json::from_slice(json).ok());
    let info =
        info.ok_or_else(|| format!("expected INFO, got \"{}\"", line[..line.len().min(64)].escape_ascii()))?;
    let hub_requires = info["tls_required"] == true;
    if is_required && !hub_requires && info["tls_available"] != true {
        return Err("the remote is configured for TLS, but the hub does not offer it".to_owned());
    }
    Ok(is_required || hub_requires)
}

/// Peers announce IP addresses, which certificates rarely list. For those, a configured name is accepted too,
/// and so is the name with which the node has logged in, unless only configured hosts may be nodes.
fn certificate_hosts(dial: &Dial, options: &DialOptions) -> Vec<String> {
    let is_name = |host: &&String| host.parse::<IpAddr>().is_err();
    let certified = dial.certified_name.iter().filter(|_| options.tls.known_hosts.is_empty());
    let configured = options.urls.iter().map(|link| &link.url.endpoint.host).filter(is_name);
    let own = &dial.endpoint.host;
    certified.chain(configured).filter(|_| !is_name(&own)).chain([own]).cloned().collect()
}

struct Socket {
    stream: TcpStream,
    timeout: Duration,
}

impl Socket {
    /// Resolves the name afresh and tries its addresses in random order. This node's `own` route listener
    /// comes last, because one name often stands for all nodes.
    fn connect(
        endpoint: &Endpoint,
        own: Option<SocketAddr>,
        options: &DialOptions,
    ) -> Result<Socket, String> {
        let resolved = (endpoint.host.as_str(), endpoint.port).to_socket_addrs();
        let mut addresses: Vec<SocketAddr> = resolved.map_err(|error| error.to_string())?.collect();
        let (own, random) = (own.map(sockets::reachable).unwrap_or_default(), RandomState::new());
        addresses.sort_by_key(|address| (own.contains(address), random.hash_one(address)));
        let mut result = Err("the name has no address".to_owned());
        for address in addresses.into_iter().take(ADDRESSES_MAX) {
            result = result.or_else(|_| {
                sockets::connect(address, options.connect_timeout).map_err(|error| error.to_string())
            });
        }
        Ok(Socket { stream: result?, timeout: options.hello_timeout })
    }

    fn tunnel(&mut self, proxy: &LinkUrl, target: &Endpoint) -> Result<(), String> {
        let Url { user, password, endpoint } = &proxy.url;
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        if !user.is_empty() {
            request +=
                &format!("Proxy-Authorization: Basic {}\r\n", STANDARD.encode(format!("{user}:{password}")));
        }
        self.write((request + "\r\n").as_bytes())?;
        match self.read_past(b"\r\n\r\n", "the proxy")?.get(9..12).unwrap_or_default() {
            [b'2', ..] => Ok(()),
            status => Err(format!("the proxy {endpoint} answered with status {}", status.escape_ascii())),
        }
    }

    /// Exchanges bytes until the layer is open.
    fn open(
        &mut self,
        layer: &mut dyn Layer,
        into: &mut Unpacked,
        timeout: Duration,
        what: &str,
    ) -> Result<(), String> {
        let (deadline, mut buffer, mut length) = (Instant::now() + timeout, [0; 4096], 0);
        loop {
            let next = layer.unpack(Nanos(0), &mut buffer[..length], into);
            let written = self.write(&std::mem::take(&mut into.answer));
            if next != Next::Peer {
                return Err(into.fault.take().unwrap_or_else(|| format!("the peer closed during {what}")));
            }
            if written.is_err() || layer.is_open() {
                return written;
            }
            length = self.read(&mut buffer, deadline, what)?;
        }
    }

    /// Reads single bytes, so that nothing after `end` is taken for plaintext.
    fn read_past(&mut self, end: &[u8], what: &str) -> Result<Vec<u8>, String> {
        let (deadline, mut bytes, mut byte) = (Instant::now() + self.timeout, Vec::new(), [0]);
        while !bytes.ends_with(end) {
            if bytes.len() == GREETING_BYTES_MAX {
                return Err(format!("waiting for {what}: the response is too long"));
            }
            self.read(&mut byte, deadline, what)?;
            bytes.push(byte[0]);
        }
        Ok(bytes)
    }

    fn read(&mut self, buffer: &mut [u8], deadline: Instant, what: &str) -> Result<usize, String> {
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            match self.stream.set_read_timeout(Some(left)).and_then(|()| self.stream.read(buffer)) {
                Ok(0) => return Err(format!("waiting for {what}: the peer closed the connection")),
                Err(error) if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
                result => return result.map_err(|error| format!("waiting for {what}: {error}")),
            }
        }
        Err(format!("timed out waiting for {what}: check the port and the TLS settings of both sides"))
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.stream
            .set_write_timeout(Some(self.timeout))
            .and_then(|()| self.stream.write_all(bytes))
            .map_err(|error| error.to_string())
    }
}
