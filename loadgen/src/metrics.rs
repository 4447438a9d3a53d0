//! Reads the admin listener of ringbolt-server.

use crate::dialect::Dialect;
use crate::host::{Link, Order};
use crate::transport::{Transport, Wire};
use ringbolt_commands::local_admin;
use std::error::Error;
use std::fmt;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(10);
/// 128 shards write about 4 MiB.
const PAGE_BYTES_MAX: usize = 64 << 20;

/// One scrape, in the text format of Prometheus.
pub struct Metrics(pub String);

impl Metrics {
    /// The values of the series whose labels include the text `label`, in the order of the shards.
    pub fn values(&self, name: &str, label: &str) -> Vec<f64> {
        let is_wanted = |line: &&str| line.split([' ', '{']).next() == Some(name) && line.contains(label);
        let values =
            self.0.lines().filter(is_wanted).filter_map(|line| line.rsplit(' ').next()?.parse().ok());
        values.filter(|value: &f64| value.is_finite()).collect()
    }

    pub fn sum(&self, name: &str) -> Result<f64, String> {
        let sum = self.values(name, "").into_iter().reduce(|sum, value| sum + value);
        sum.ok_or_else(|| format!("/metrics has no {name}"))
    }
}

/// What an admin listener needs besides its address.
#[derive(Clone, Default)]
pub struct AdminAccess {
    pub transport: Transport,
    pub token: Option<String>,
}

impl fmt::Debug for AdminAccess {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("AdminAccess").field("transport", &self.transport).finish_non_exhaustive()
    }
}

impl AdminAccess {
    /// The body of a page. A plain listener on loopback is that of the host behind `link`.
    pub fn get(&self, address: SocketAddr, path: &str, link: Option<&Link>) -> Result<String, String> {
        let host = if self.transport.host.is_empty() { &address.to_string() } else { &self.transport.host };
        let url = format!("http{}://{host}{path}", if self.transport.is_plain() { "" } else { "s" });
        let login =
            self.token.as_ref().map_or(String::new(), |token| format!("Authorization: Bearer {token}\r\n"));
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{login}Connection: close\r\n\r\n");
        let page = match link.filter(|_| address.ip().is_loopback() && self.transport.is_plain()) {
            Some(link) => link.ask(&Order::Http { address, request }),
            None => exchange(address, &self.transport, &request),
        };
        let page = page.map_err(|error| format!("cannot read {url}: {error}"))?;
        match (page.split(' ').nth(1), page.split_once("\r\n\r\n")) {
            (Some("200"), Some((_, body))) => Ok(body.to_owned()),
            (Some("401" | "403"), _) => Err(format!("{url} needs credentials: check --admin-token-file")),
            _ => {
                Err(format!("{url} has no metrics: name the server's admin listener, with https:// for TLS"))
            }
        }
    }
}

/// Sends an HTTP request, and returns all that comes back. Root and the server's user need no token.
pub fn exchange(address: SocketAddr, transport: &Transport, request: &str) -> Result<String, String> {
    let page = converse(address, Wire::new(transport, Dialect::Raw), request.into());
    let mut page = page.map_err(|error| error.to_string())?;
    if let Some((401, _)) = local_admin::split(&page)
        && !request.contains("\r\nAuthorization:")
        && let Some((socket, path)) = local_admin::connect_as_owner(address).zip(request.split(' ').nth(1))
    {
        page = local_admin::exchange(socket, "GET", path, PATIENCE).map_err(|error| error.to_string())?;
    }
    Ok(String::from_utf8_lossy(&page).into_owned())
}

/// Sends `out` on a new connection, and reads until the server closes.
fn converse(
    address: SocketAddr,
    mut wire: Option<Box<Wire>>,
    mut out: Vec<u8>,
) -> Result<Vec<u8>, Box<dyn Error>> {
    let mut socket = TcpStream::connect_timeout(&address, PATIENCE)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    let (began, mut buffer, mut plain, mut answer) = (Instant::now(), [0; 16384], Vec::new(), Vec::new());
    while answer.len() <= PAGE_BYTES_MAX && began.elapsed() <= 2 * PATIENCE {
        let mut packed = Vec::new();
        match &mut wire {
            Some(wire) => wire.pack(&mut out, &mut packed),
            None => packed.append(&mut out),
        }
        socket.write_all(&packed)?;
        let received = match socket.read(&mut buffer) {
            Ok(0) => return Ok(answer),
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            length => &mut buffer[..length?],
        };
        answer.extend_from_slice(match &mut wire {
            Some(wire) => wire.unpack(received, &mut plain).map(|()| &plain)?,
            None => received,
        });
    }
    Err("the answer does not end".into())
}
