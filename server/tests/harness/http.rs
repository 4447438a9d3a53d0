//! A blocking HTTP client for the admin API and the monitoring pages.

use super::server::PATIENCE;
use ringbolt_server::io::admin::local_socket;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    pub body: String,
}

impl Response {
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// Reads a page, as the server's user if it needs a credential. [`request`] shows what a stranger gets.
pub fn get(address: impl ToSocketAddrs, path: &str) -> Response {
    let line = format!("GET {path}");
    let response = request(&address, &line, &[]);
    if response.status == 401 { as_owner(address, &line, "") } else { response }
}

/// Sends a request over the local socket of an admin listener, where the server's user is an administrator.
pub fn as_owner(address: impl ToSocketAddrs, line: &str, body: &str) -> Response {
    let address = address.to_socket_addrs().expect("an address").next().expect("an address");
    let stream = UnixStream::connect_addr(&local_socket(address).expect("a name")).expect("a local socket");
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
    exchange(stream, line, &["Ringbolt-Admin: 1"], body)
}

/// Sends a request such as `POST /reload`, with headers such as `Ringbolt-Admin: 1`.
pub fn request(address: impl ToSocketAddrs, line: &str, headers: &[&str]) -> Response {
    let stream = TcpStream::connect(address).expect("the HTTP listener accepts");
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
    exchange(stream, line, headers, "")
}

fn exchange(mut stream: impl Read + Write, line: &str, headers: &[&str], body: &str) -> Response {
    // HTTP/1.0 responses are never chunked and end with the connection.
    let first = format!("{line} HTTP/1.0");
    let length = (!body.is_empty()).then(|| format!("Content-Length: {}", body.len()));
    let lines = [&[&first, "Host: localhost"], headers, length.as_deref().as_slice(), &["", body]].concat();
    stream.write_all(lines.join("\r\n").as_bytes()).expect("the request is sent");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("a response");
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{line}: {text:?}"));
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status code");
    Response { status, head: head.to_owned(), body: body.to_owned() }
}
