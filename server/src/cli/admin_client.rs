//! Requests to the admin listener of a running server.

use super::wrong_port;
use crate::config::{AdminToken, Config, Listener, Role};
use ringbolt_commands::local_admin;
use serde_json::Value;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Timeout for connecting and for each read.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(15);

/// The response to a request: by the local socket, or over TCP with the token.
fn exchange(config: &Config, address: SocketAddr, method: &str, target: &str) -> Result<Vec<u8>, String> {
    let failed = |error: io::Error| format!("{address}: {error}: is the server running there?");
    if let Some(stream) = local_admin::connect_as_owner(address) {
        return local_admin::exchange(stream, method, target, ANSWER_TIME_MAX).map_err(failed);
    }
    if !address.ip().is_loopback() || config.tls.contains_key(&Listener::Admin) {
        let cure = "run this on the server's host as root or its user, or use the `ringbolt` command";
        return Err(format!("{address}: this command has no TLS and sends no token to other hosts: {cure}"));
    }
    let mut head = format!("{method} {target} HTTP/1.1\r\nHost: {address}\r\nContent-Length: 0\r\n");
    if let Some(token) = &config.security.admin.tokens[Role::Operator as usize] {
        head += &format!("Authorization: Bearer {}\r\n", *AdminToken::read(&token.file)?);
    }
    head += "Ringbolt-Admin: 1\r\nConnection: close\r\n\r\n";
    let mut stream = TcpStream::connect_timeout(&address, ANSWER_TIME_MAX).map_err(failed)?;
    stream.set_read_timeout(Some(ANSWER_TIME_MAX)).map_err(failed)?;
    let mut response = Vec::new();
    match stream.write_all(head.as_bytes()).and_then(|()| stream.read_to_end(&mut response)) {
        Ok(_) => Ok(response),
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
            Err(wrong_port::explain(address).unwrap_or_else(|| failed(error)))
        }
        Err(error) => Err(failed(error)),
    }
}

/// `target` must be URL-encoded. The error of a refusal is the body of the response.
pub(super) fn ask(config: &Config, method: &str, target: &str) -> Result<Value, String> {
    let address = config.admin.ok_or("the admin listener is off: give its address with --admin")?;
    match local_admin::split(&exchange(config, address, method, target)?) {
        Some((200, body)) => serde_json::from_slice(body).map_err(|error| format!("{address}: {error}")),
        Some((_, body)) => Err(String::from_utf8_lossy(body).trim_end().to_owned()),
        None => Err(wrong_port::explain(address).unwrap_or_else(|| {
            format!("{address} did not answer with HTTP: check that --admin is the admin address")
        })),
    }
}
