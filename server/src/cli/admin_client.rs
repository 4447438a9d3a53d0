//! Requests to the admin listener of a running server.

use super::wrong_port;
use crate::config::{AdminToken, Config, Listener, Role};
use crate::io::admin::local_socket;
use serde_json::Value;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// Timeout for connecting and for each read.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(15);
const HEADERS_MAX: usize = 16;

/// The local socket of the server at that address, if it is on this host.
pub(super) fn connect_locally(address: SocketAddr) -> Option<UnixStream> {
    let everywhere = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let hosts =
        [address.ip()].into_iter().chain(everywhere.into_iter().filter(|_| address.ip().is_loopback()));
    let mut names = hosts.flat_map(|host| local_socket(SocketAddr::new(host, address.port())));
    names.find_map(|name| UnixStream::connect_addr(&name).ok().filter(|stream| is_of_server(stream, address)))
}

/// Anyone may take the name of a local socket: its other end must be of a user who listens at that address.
fn is_of_server(stream: &UnixStream, address: SocketAddr) -> bool {
    const LISTEN: &str = "0A";
    let Ok(peer) = rustix::net::sockopt::socket_peercred(stream) else { return false };
    let (port, user) = (format!(":{:04X}", address.port()), peer.uid.as_raw().to_string());
    let is_its = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        matches!(fields[..], [_, own, _, LISTEN, _, _, _, uid, ..] if own.ends_with(&port) && uid == user)
    };
    let mut tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().flat_map(std::fs::read_to_string);
    let is_here = UdpSocket::bind((address.ip(), 0)).is_ok();
    is_here && tables.any(|table| table.lines().any(is_its))
}

fn converse(mut stream: impl Read + Write, head: &str) -> io::Result<Vec<u8>> {
    stream.write_all(format!("{head}Ringbolt-Admin: 1\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).map(|_| answer)
}

/// The answer to the first lines of a request: by the local socket, or over TCP with the token.
fn exchange(config: &Config, address: SocketAddr, mut head: String) -> Result<Vec<u8>, String> {
    let failed = |error: io::Error| format!("{address}: {error}: is the server running there?");
    if let Some(stream) = connect_locally(address) {
        stream.set_read_timeout(Some(ANSWER_TIME_MAX)).map_err(failed)?;
        match converse(stream, &head) {
            // The local socket disconnects users other than root and the server's own.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe) => {}
            answer => return answer.map_err(failed),
        }
    }
    if !address.ip().is_loopback() || config.tls.contains_key(&Listener::Admin) {
        let cure = "run this on the server's host as root or its user, or use the `ringbolt` command";
        return Err(format!("{address}: this command has no TLS and sends no token to other hosts: {cure}"));
    }
    if let Some(token) = &config.security.admin.tokens[Role::Operator as usize] {
        head += &format!("Authorization: Bearer {}\r\n", *AdminToken::read(&token.file)?);
    }
    let stream = TcpStream::connect_timeout(&address, ANSWER_TIME_MAX).map_err(failed)?;
    stream.set_read_timeout(Some(ANSWER_TIME_MAX)).map_err(failed)?;
    converse(stream, &head).map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionReset => wrong_port::explain(address).unwrap_or_else(|| failed(error)),
        _ => failed(error),
    })
}

/// `target` must be URL-encoded. The error of a refusal is the body of the response.
pub(super) fn ask(config: &Config, method: &str, target: &str) -> Result<Value, String> {
    let address = config.admin.ok_or("the admin listener is off: give its address with --admin")?;
    let head = format!("{method} {target} HTTP/1.1\r\nHost: {address}\r\nContent-Length: 0\r\n");
    let answer = exchange(config, address, head)?;
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let Ok(httparse::Status::Complete(head_bytes)) = response.parse(&answer) else {
        return Err(wrong_port::explain(address).unwrap_or_else(|| {
            format!("{address} did not answer with HTTP: check that --admin is the admin address")
        }));
    };
    let body = &answer[head_bytes..];
    match response.code {
        Some(200) => serde_json::from_slice(body).map_err(|error| format!("{address}: {error}")),
        _ => Err(String::from_utf8_lossy(body).trim_end().to_owned()),
    }
}
