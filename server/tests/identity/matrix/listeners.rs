//! The listeners, and how each dialect logs in. A new listener is one row of [`LISTENERS`].

use super::logins::Login;
use super::transports::{Stream, secure, shared_memory, tcp, unix, websocket};
use crate::harness::cluster::unique;
use crate::harness::raw_nats::read_until;
use crate::identity::mint::with;
use crate::identity::native::HELLO;
use ringbolt_protocol::mqtt::Version;
use ringbolt_protocol::native::control::{Control, Proof, encode_control};
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
use ringbolt_server::sim::mqtt_client;
use rustls::ClientConfig;
use serde_json::{Value, json};
use std::io::{ErrorKind, Read, Write};
use std::sync::Arc;

/// The account that a login enters, or `None` if it is refused.
pub type Outcome = Option<String>;

const GLOBAL: &str = "$G";

pub struct Attempt<'a> {
    pub address: &'a str,
    pub tls: Option<&'a Arc<ClientConfig>>,
    pub login: &'a Login,
    pub is_nats_server: bool,
}

pub struct Listener {
    pub name: &'static str,
    /// The name under which a setup lists the logins that this listener admits.
    pub group: &'static str,
    /// The group that applies if a setup does not list that one.
    pub like: &'static str,
    /// The logins that it admits if a setup lists neither.
    pub by_default: &'static str,
    /// The key of its address in the ports file.
    pub port: &'static str,
    /// The block of the setup that has its TLS options. Empty if it never uses TLS.
    pub block: &'static str,
    /// The listener of nats-server that must admit the same logins. Empty if there is none.
    pub reference: &'static str,
    pub log_in: fn(&Attempt<'_>) -> Outcome,
    /// Its dialect has only a user name and a password.
    pub lacks_keys: bool,
}

const fn listener(
    name: &'static str,
    [group, port, block, reference]: [&'static str; 4],
    log_in: fn(&Attempt<'_>) -> Outcome,
) -> Listener {
    Listener { name, group, like: "", by_default: "", port, block, reference, log_in, lacks_keys: false }
}

pub const LISTENERS: &[Listener] = &[
    listener("NATS", ["tcp", "nats", "tls", "NATS"], |to| client(greeted(to)?, to)),
    listener("native", ["tcp", "native", "tls", "NATS"], |to| native(secured(to), to)),
    listener("Unix socket", ["local", "socket", "", "NATS"], |to| native(unix(to.address), to)),
    listener("shared memory", ["local", "socket", "", "NATS"], |to| native(shared_memory(to.address), to)),
    listener("WebSocket", ["ws", "websocket", "websocket", "WebSocket"], |to| {
        client(with_info(websocket(secured(to), "/", "")?)?, to)
    }),
    listener("native WebSocket", ["ws", "websocket", "websocket", "WebSocket"], |to| {
        native(websocket(secured(to), "/", "Sec-WebSocket-Protocol: ringbolt\r\n")?, to)
    }),
    listener("leaf", ["leaf", "leaf", "leafnodes", "leaf"], |to| leaf(greeted(to)?, to)),
    listener("WebSocket leaf", ["ws-leaf", "websocket", "websocket", "WebSocket leaf"], |to| {
        leaf(with_info(websocket(secured(to), "/leafnode", "")?)?, to)
    }),
    Listener {
        like: "local",
        lacks_keys: true,
        ..listener("MQTT", ["mqtt", "mqtt", "mqtt", "MQTT"], |to| mqtt(secured(to), to, Version::V5))
    },
    Listener {
        like: "local",
        lacks_keys: true,
        ..listener("MQTT 3.1 bridge", ["mqtt", "mqtt", "mqtt", "MQTT"], |to| {
            mqtt(secured(to), to, Version::V3_1)
        })
    },
    Listener {
        like: "ws",
        lacks_keys: true,
        ..listener("WebSocket MQTT", ["ws-mqtt", "mqtt-websocket", "websocket", "WebSocket MQTT"], |to| {
            mqtt(websocket(secured(to), "/mqtt", "Sec-WebSocket-Protocol: mqtt\r\n")?, to, Version::V5)
        })
    },
    Listener { by_default: "*", ..listener("route", ["route", "cluster", "cluster", "route"], route) },
    Listener { by_default: "*", ..listener("gateway", ["gateway"; 4], gateway) },
    Listener { by_default: "admin-token", ..listener("admin", ["admin", "admin", "", ""], admin) },
];

fn secured(to: &Attempt<'_>) -> Stream {
    secure(tcp(to.address), to.tls)
}

/// Reads `INFO`, and then starts TLS.
fn greeted(to: &Attempt<'_>) -> Option<(Stream, Value)> {
    let (stream, info) = with_info(tcp(to.address))?;
    Some((secure(stream, to.tls), info))
}

fn with_info(mut stream: Stream) -> Option<(Stream, Value)> {
    let line = await_line(&mut stream, "INFO ")?;
    Some((stream, line[4..].parse().expect("JSON")))
}

/// Reads up to a line that contains `text`. `None` after an error or at the end of the stream.
fn await_line(stream: &mut Stream, text: &str) -> Option<String> {
    let mut lines = Vec::new();
    loop {
        let mut chunk = [0; 4096];
        let count = read(stream, &mut chunk)?;
        lines.extend_from_slice(&chunk[..count]);
        let received = String::from_utf8_lossy(&lines);
        if received.contains("-ERR") {
            return None;
        }
        if received.contains(text) && received.ends_with('\n') {
            return received.lines().rfind(|line| line.contains(text)).map(str::to_owned);
        }
    }
}

fn read(stream: &mut Stream, buffer: &mut [u8]) -> Option<usize> {
    let result = stream.read(buffer);
    assert!(!result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "no verdict came");
    result.ok().filter(|&count| count > 0)
}

fn connect(stream: &mut Stream, info: &Value, options: Value, to: &Attempt<'_>, rest: &str) -> Option<()> {
    let nonce = info["nonce"].as_str().unwrap_or_default();
    let options = with(options, &to.login.options(nonce.as_bytes()));
    stream.write_all(format!("CONNECT {options}\r\n{rest}").as_bytes()).ok()
}

fn account_in(info: &str) -> String {
    let info: Value = info[4..].parse().expect("JSON");
    info["remote_account"].as_str().unwrap_or(GLOBAL).to_owned()
}

/// The `INFO` that names the account comes between the first two `PONG`s.
fn client((mut stream, info): (Stream, Value), to: &Attempt<'_>) -> Outcome {
    connect(&mut stream, &info, json!({ "verbose": false, "protocol": 1 }), to, "PING\r\nPING\r\n")?;
    read_until(&mut stream, "PONG\r\n").ends_with("PONG\r\n").then_some(())?;
    let rest = read_until(&mut stream, "PONG\r\n");
    Some(rest.lines().find(|line| line.starts_with("INFO ")).map_or(GLOBAL.to_owned(), account_in))
}

fn leaf((mut stream, info): (Stream, Value), to: &Attempt<'_>) -> Outcome {
    connect(&mut stream, &info, json!({ "name": format!("leaf{}", unique()), "headers": true }), to, "")?;
    Some(account_in(&await_line(&mut stream, "connect_info")?))
}

fn route(to: &Attempt<'_>) -> Outcome {
    let (mut stream, info) = with_info(secured(to))?;
    let options = json!({ "verbose": false, "name": format!("route{}", unique()), "cluster": "test" });
    connect(&mut stream, &info, options, to, "PING\r\n")?;
    await_line(&mut stream, "PONG").map(|_| String::new())
}

fn gateway(to: &Attempt<'_>) -> Outcome {
    let (mut stream, info) = with_info(secured(to))?;
    let options = json!({ "verbose": false, "name": format!("gateway{}", unique()), "gateway": "other" });
    connect(&mut stream, &info, options, to, "PING\r\n")?;
    await_line(&mut stream, "PONG").map(|_| String::new())
}

fn native(mut stream: Stream, to: &Attempt<'_>) -> Outcome {
    let (mut output, mut input) = (Vec::new(), Vec::new());
    encode_control(&HELLO, &mut output);
    loop {
        if !output.is_empty() {
            stream.write_all(&std::mem::take(&mut output)).ok()?;
        }
        let decoded = decode_frame(&input, &DecodeLimits { body_bytes_max: 1 << 16 }).expect("valid frames");
        let Decoded::Frame { frame, consumed } = decoded else {
            let mut chunk = [0; 4096];
            let count = read(&mut stream, &mut chunk)?;
            input.extend_from_slice(&chunk[..count]);
            continue;
        };
        match frame {
            Frame::Control(Control::Challenge(challenge)) => {
                let options = to.login.options(&challenge.message());
                let [user, password, token, nkey, jwt, signature] =
                    ["user", "pass", "auth_token", "nkey", "jwt", "sig"]
                        .map(|name| options[name].as_str().unwrap_or_default());
                let proof = Proof { user, password, token, nkey, jwt, signature, ..Proof::default() };
                encode_control(&Control::Proof(proof), &mut output);
            }
            Frame::Control(Control::Welcome(welcome)) => {
                return Some(if welcome.account.is_empty() { GLOBAL } else { welcome.account }.to_owned());
            }
            _ => return None,
        }
        input.drain(..consumed);
    }
}

/// Presents a token or a JWT as the password.
fn mqtt(mut stream: Stream, to: &Attempt<'_>, version: Version) -> Outcome {
    let options = to.login.options(b"");
    let text = |name: &str| options[name].as_str().map(str::to_owned);
    let (user, password) = (text("user"), text("pass").or(text("auth_token")).or(text("jwt")));
    let mut login = mqtt_client::Login { user, password, ..mqtt_client::Login::new(version, "") };
    if to.is_nats_server {
        login.version = Version::V3_1_1;
    } else if version == Version::V3_1 {
        login.is_bridge = true;
        login.client_id = format!("bridge{}", unique());
    }
    if login.version != Version::V5 {
        // A password needs a user name, and nats-server refuses an empty name.
        login.user.take_if(|user| user.is_empty());
        login.password.take_if(|password| password.is_empty());
        if login.password.is_some() {
            login.user.get_or_insert("anyone".to_owned());
        }
    }
    stream.write_all(&login.packet()).ok()?;
    let mut connack = [0; 256];
    read(&mut stream, &mut connack)?;
    (connack[0] == 0x20 && connack[3] == 0).then(String::new)
}

/// Presents the secret of the login as a bearer token.
fn admin(to: &Attempt<'_>) -> Outcome {
    let options = to.login.options(b"");
    let secret = ["auth_token", "pass", "jwt"].iter().find_map(|name| options[name].as_str());
    let header = secret.map(|secret| format!("Authorization: Bearer {secret}\r\n")).unwrap_or_default();
    let mut stream = tcp(to.address);
    let request = format!("GET /dead-letters HTTP/1.0\r\nRingbolt-Admin: 1\r\n{header}\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    read_until(&mut stream, "\r\n").contains(" 200 ").then(String::new)
}
