//! A small blocking NATS client, for commands that act as an ordinary user of a server.

use crate::config::{DialOptions, LeafKey, LinkUrl, TlsSettings, default_tls};
use crate::io::tls::Connector;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::{Arg, ArgMatches, arg, value_parser};
use ringbolt_protocol::nats::client::{Limits, Parsed, ServerOp, encode, parse};
use serde_json::{Value, json};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub fn flags() -> [Arg; 7] {
    let file = |flag: Arg| flag.value_parser(value_parser!(PathBuf));
    [
        arg!(--server <URL> "[tls://][USER:PASSWORD@|TOKEN@]HOST:PORT [default: the `nats` setting]")
            .env("NATS_URL")
            .hide_env_values(true),
        file(arg!(--creds <FILE> "Credentials file or nkey seed")),
        file(arg!(--ca <FILE> "CA certificates that sign the server's certificate")),
        file(arg!(--cert <FILE> "Client certificate")).requires("key"),
        file(arg!(--key <FILE> "Key of the client certificate")).requires("cert"),
        arg!(--"tls-first" "Start TLS before the server's INFO"),
        arg!(--timeout <TIME> "How long to wait for a reply").default_value("5s").value_parser(timeout),
    ]
}

fn timeout(text: &str) -> Result<Duration, &'static str> {
    let time =
        humantime::parse_duration(text).ok().filter(|time| (1..=86_400_000).contains(&time.as_millis()));
    time.ok_or("expected a time from 1ms to 24h, such as 5s")
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

pub struct Message {
    pub status: Option<u16>,
    pub headers: Vec<u8>,
    pub payload: Vec<u8>,
}

enum Received {
    Info(Value),
    Message(Message),
    Pong,
}

pub struct Client {
    socket: TcpStream,
    /// The socket, or TLS over it.
    stream: Box<dyn Stream>,
    input: Vec<u8>,
    timeout: Duration,
    inbox: Option<String>,
}

impl Client {
    pub fn connect(matches: &ArgMatches, default_address: &str) -> Result<Client, String> {
        let url = match matches.get_one::<String>("server") {
            None if default_address == "off" => return Err("the NATS listener is off: use --server".into()),
            given => LinkUrl::parse(given.map_or(default_address, String::as_str), 4222)?,
        };
        if !["", "nats", "tls"].contains(&&*url.scheme) {
            return Err("--server must be a nats:// or tls:// URL".into());
        }
        Client::open(&url, matches).map_err(|error| format!("{}: {error}", url.url.endpoint))
    }

    fn open(url: &LinkUrl, matches: &ArgMatches) -> Result<Client, String> {
        let (endpoint, timeout) = (&url.url.endpoint, *matches.get_one("timeout").expect("it has a default"));
        let mut socket = Err(ErrorKind::NotFound.into());
        for address in (&*endpoint.host, endpoint.port).to_socket_addrs().map_err(explain)? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, timeout));
        }
        let socket = socket.map_err(|error| format!("{error}: start the server, or check --server"))?;
        socket.set_write_timeout(Some(timeout)).and(socket.set_nodelay(true)).map_err(explain)?;
        let stream = Box::new(socket.try_clone().map_err(explain)?);
        let mut client = Client { socket, stream, input: Vec::new(), timeout, inbox: None };
        let is_tls_first = matches.get_flag("tls-first");
        if is_tls_first {
            client.start_tls(&endpoint.host, matches)?;
        }
        let Received::Info(info) = client.receive(client.deadline())? else {
            return Err("this is not a NATS listener".into());
        };
        let wants_tls = url.is_secure() || matches.contains_id("ca") || matches.contains_id("cert");
        if !is_tls_first && (info["tls_required"] == true || wants_tls && info["tls_available"] == true) {
            client.start_tls(&endpoint.host, matches)?;
        } else if !is_tls_first && wants_tls {
            return Err("the server does not offer TLS".into());
        }
        client.send(format!("CONNECT {}\r\nPING\r\n", login(url, &info, matches)?).as_bytes())?;
        let deadline = client.deadline();
        while !matches!(client.receive(deadline)?, Received::Pong) {}
        Ok(client)
    }

    fn start_tls(&mut self, host: &str, matches: &ArgMatches) -> Result<(), String> {
        let [ca_file, cert, key] =
            ["ca", "cert", "key"].map(|flag| matches.get_one::<PathBuf>(flag).cloned());
        let options = DialOptions {
            tls: TlsSettings { ca_file, certificates: cert.zip(key).into_iter().collect(), ..default_tls() },
            urls: Vec::new(),
            requires_tls: true,
            is_insecure: false,
            connect_timeout: self.timeout,
            hello_timeout: self.timeout,
            key: None,
            proxy: None,
            asks_no_masking: false,
        };
        let connector = Connector::load(&options).map_err(|error| error.to_string())?;
        let tls = connector.wrap(host, self.socket.try_clone().map_err(explain)?);
        self.stream = Box::new(tls.map_err(|error| error.to_string())?);
        // Plaintext must not pass for data of the TLS session.
        self.input.clear();
        Ok(())
    }

    pub fn subscribe(&mut self, pattern: &str) -> Result<(), String> {
        self.send(format!("SUB {pattern} {pattern}\r\n").as_bytes())
    }

    /// The client must have no other subscription.
    pub fn request(&mut self, subject: &str, payload: &[u8]) -> Result<Message, String> {
        if self.inbox.is_none() {
            let inbox = format!("_INBOX.{:x}", RandomState::new().hash_one(0));
            self.subscribe(&inbox)?;
            self.inbox = Some(inbox);
        }
        let (mut out, reply) = (Vec::new(), self.inbox.as_deref().map(str::as_bytes));
        encode::publish(&mut out, subject.as_bytes(), reply, b"", payload)
            .map_err(|error| format!("{subject:?}: {error}"))?;
        self.send(&out)?;
        self.message(self.deadline())
    }

    pub fn message(&mut self, deadline: Option<Instant>) -> Result<Message, String> {
        loop {
            if let Received::Message(message) = self.receive(deadline)? {
                return Ok(message);
            }
        }
    }

    fn deadline(&self) -> Option<Instant> {
        Some(Instant::now() + self.timeout)
    }

    fn send(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.stream.write_all(bytes).and_then(|()| self.stream.flush()).map_err(explain)
    }

    fn receive(&mut self, deadline: Option<Instant>) -> Result<Received, String> {
        loop {
            let parsed = parse(&self.input, &Limits::DEFAULT).map_err(|error| error.to_string())?;
            let Parsed::Op { op, consumed } = parsed else {
                self.read(deadline).map_err(explain)?;
                continue;
            };
            let received = match op {
                ServerOp::Info(json) => {
                    Some(Received::Info(serde_json::from_slice(json).unwrap_or_default()))
                }
                ServerOp::Message(message) => {
                    let (headers, payload) = (message.headers.to_vec(), message.payload.to_vec());
                    Some(Received::Message(Message { status: message.status(), headers, payload }))
                }
                ServerOp::Pong => Some(Received::Pong),
                ServerOp::Error(text) => return Err(String::from_utf8_lossy(text).into()),
                ServerOp::Ping => self.send(encode::PONG).map(|()| None)?,
                ServerOp::Ok => None,
            };
            self.input.drain(..consumed);
            if let Some(received) = received {
                return Ok(received);
            }
        }
    }

    fn read(&mut self, deadline: Option<Instant>) -> io::Result<()> {
        let left =
            deadline.map(|at| at.saturating_duration_since(Instant::now()).max(Duration::from_micros(1)));
        self.socket.set_read_timeout(left)?;
        let mut buffer = [0; 16 << 10];
        match self.stream.read(&mut buffer) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
            read => read.map(|bytes| self.input.extend_from_slice(&buffer[..bytes])),
        }
    }
}

fn login(LinkUrl { url, .. }: &LinkUrl, info: &Value, matches: &ArgMatches) -> Result<Value, String> {
    let mut options =
        json!({ "name": "ringbolt-server", "verbose": false, "headers": true, "no_responders": true });
    if !url.password.is_empty() {
        (options["user"], options["pass"]) = (json!(url.user), json!(url.password));
    } else if !url.user.is_empty() {
        options["auth_token"] = json!(url.user);
    }
    if let Some(path) = matches.get_one::<PathBuf>("creds") {
        let (signer, nonce) =
            (LeafKey::File(path.clone()).load()?, info["nonce"].as_str().unwrap_or_default());
        let signature = signer.key.sign(nonce.as_bytes()).map_err(|error| error.to_string())?;
        options["sig"] = json!(URL_SAFE_NO_PAD.encode(signature));
        match signer.jwt.is_empty() {
            true => options["nkey"] = json!(signer.key.public_key()),
            false => options["jwt"] = json!(signer.jwt),
        }
    }
    Ok(options)
}

fn explain(error: io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => "no reply within --timeout".to_owned(),
        ErrorKind::UnexpectedEof => "the server closed the connection".to_owned(),
        _ => error.to_string(),
    }
}
