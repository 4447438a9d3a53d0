//! The connection of `streams backup` and `streams restore` to the server's local admin socket.

use super::wrong_port;
use crate::config::Config;
use ringbolt_commands::local_admin;
use ringbolt_streams::backup::Server;
use serde_bytes::Bytes;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

const ANSWER_TIME_MAX: Duration = Duration::from_secs(70);
/// How long to wait for the server to finish starting, or to notice that an earlier command has exited.
const BUSY_TIME_MAX: Duration = Duration::from_secs(5);
const BACK_OFF: Duration = Duration::from_millis(10);

pub struct Connection {
    socket: BufReader<UnixStream>,
    opened: Instant,
}

impl Connection {
    pub fn open(config: &Config, path: &str) -> Result<Connection, String> {
        let address = config.admin.ok_or("the admin listener is off: give its address with --admin")?;
        let opened = Instant::now();
        loop {
            let socket = local_admin::connect(address).ok_or_else(|| not_found(address))?;
            let mut connection = Connection { socket: BufReader::new(socket), opened };
            match connection.handshake(address, path) {
                Ok((200, _)) => return Ok(connection),
                Ok((503, _)) if opened.elapsed() < BUSY_TIME_MAX => connection.back_off(),
                Ok((405, _)) => return Err(format!("{address}: the server is too old for this command")),
                Ok((_, text)) => return Err(format!("{address}: {}", text.trim_end())),
                Err(error) => return Err(format!("{address}: {error}: run as root or as the server's user")),
            }
        }
    }

    /// Returns the status and the text of a refusal.
    fn handshake(&mut self, address: SocketAddr, path: &str) -> io::Result<(u16, String)> {
        let mut socket = self.socket.get_ref();
        socket.set_read_timeout(Some(ANSWER_TIME_MAX))?;
        socket.set_write_timeout(Some(ANSWER_TIME_MAX))?;
        write!(socket, "POST {path} HTTP/1.0\r\nHost: {address}\r\nRingbolt-Admin: 1\r\n\r\n")?;
        let (mut head, mut text) = (String::new(), String::new());
        while !head.ends_with("\r\n\r\n") && self.socket.read_line(&mut head)? > 0 {}
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        if status != Some(200) {
            self.socket.read_to_string(&mut text)?;
        }
        Ok((status.ok_or(io::ErrorKind::ConnectionReset)?, text))
    }

    fn exchange(&mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        let mut length = (request.len() as u32).to_le_bytes();
        self.socket.get_ref().write_all(&length)?;
        self.socket.get_ref().write_all(request)?;
        self.socket.read_exact(&mut length)?;
        let mut answer = vec![0; u32::from_le_bytes(length) as usize];
        self.socket.read_exact(&mut answer).map(|()| answer)
    }
}

fn not_found(address: SocketAddr) -> String {
    let is_this_host = UdpSocket::bind((address.ip(), 0)).is_ok();
    if is_this_host && let Some(message) = wrong_port::explain(address) {
        return message;
    }
    format!("no server on this host has the admin address {address}: check --admin")
}

impl Server for Connection {
    fn request(&mut self, account: &str, subject: &str, payload: &[u8]) -> Result<Vec<u8>, String> {
        let request = postcard::to_stdvec(&(account, subject, Bytes::new(payload))).expect("it serialises");
        self.exchange(&request).map_err(|error| {
            // A late answer must not be taken for that of the next request.
            let _ = self.socket.get_ref().shutdown(std::net::Shutdown::Both);
            format!("lost the connection to the server ({})", error.kind())
        })
    }

    fn back_off(&mut self) {
        std::thread::sleep(BACK_OFF);
    }

    fn elapsed(&self) -> Duration {
        self.opened.elapsed()
    }
}
