//! A blocking HTTP client for the admin API and the monitoring pages.

use super::server::PATIENCE;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};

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

pub fn get(address: impl ToSocketAddrs, path: &str) -> Response {
    request(address, &format!("GET {path}"), &[])
}

/// Sends a request such as `POST /reload`, with headers such as `Ringbolt-Admin: 1`.
pub fn request(address: impl ToSocketAddrs, line: &str, headers: &[&str]) -> Response {
    request_with_body(address, line, headers, "")
}

pub fn request_with_body(address: impl ToSocketAddrs, line: &str, headers: &[&str], body: &str) -> Response {
    let mut stream = TcpStream::connect(address).expect("the HTTP listener accepts");
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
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
