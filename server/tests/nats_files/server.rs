//! Servers that run with a file, and clients of theirs.

use crate::harness::raw_nats::RawNats;
use crate::harness::server::{self, PATIENCE, nats_mode, scratch};
pub use ringbolt_testkit::nats_server;
use serde_json::{Value, json};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const FULL: &str = "maximum connections exceeded";
const POLL: Duration = Duration::from_millis(5);

/// What files may find in the environment.
pub const ENVIRONMENT: &[(&str, &str)] = &[
    ("WORD", "word"),
    ("NUMBER", "7"),
    ("SERVER_NAME", "nats-0"),
    ("POD_NAME", "nats-1"),
    ("NATS_USER", "root"),
    ("NATS_PASSWORD", "from-outside"),
    ("NATS_TOKEN", "t0ken-from-outside"),
];

pub fn ringbolt() -> Command {
    nats_mode(1)
}

/// Whether a server takes the file for valid, and what it says of it.
pub fn verdict(mut command: Command, file: &Path) -> (bool, String) {
    command.args(["-t", "-c"]).arg(file).envs(ENVIRONMENT.iter().copied());
    let output = command.stdin(Stdio::null()).output().expect("it runs");
    let words = [output.stderr, output.stdout].concat();
    (output.status.success(), String::from_utf8_lossy(&words).into_owned())
}

pub struct Server {
    running: server::Server,
    log: PathBuf,
}

impl Server {
    /// On free ports of loopback, with what it writes in `folder`, wherever the file wants all that. If it
    /// ends, what it said.
    pub fn start(mut command: Command, file: &Path, folder: &Path) -> Result<Server, String> {
        command.args(["-a", "127.0.0.1", "-p", "-1", "-m", "-1", "-c"]).arg(file);
        for (flag, name) in [("-P", "pid"), ("-l", "log")] {
            command.arg(flag).arg(folder.join(name));
        }
        command.envs(ENVIRONMENT.iter().copied()).stdin(Stdio::null()).stdout(Stdio::null());
        let (log, stderr) = (folder.join("log"), folder.join("stderr"));
        command.stderr(std::fs::File::create(&stderr).expect("a writable directory"));
        match server::Server::try_start_with_urls(scratch(), command) {
            Ok(running) => Ok(Server { running, log }),
            Err(_) => {
                Err([log, stderr].map(|path| std::fs::read_to_string(path).unwrap_or_default()).concat())
            }
        }
    }

    pub fn reload(&self) {
        assert!(self.running.reload_logged_to(&self.log), "{:?}", self.said("reload"));
    }

    /// The lines of its log that have these words, without the time.
    pub fn said(&self, words: &str) -> Vec<String> {
        let log = std::fs::read_to_string(&self.log).expect("a log");
        let line = |line: &str| line.find(words).map(|from| line[from..].to_owned());
        log.lines().filter_map(line).collect()
    }

    /// Whether one client may connect, be it let in or not. Asked before any other has come.
    pub fn has_room(&self) -> bool {
        !self.hello(&Claim::Nobody).1.contains(FULL)
    }

    /// A client that is let in as this one. Others that left may be counted for a while.
    pub fn join(&self, claim: &Claim) -> Option<Client> {
        let limit = Instant::now() + PATIENCE;
        loop {
            match self.hello(claim) {
                (_, answer) if answer.contains(FULL) => std::thread::sleep(POLL),
                (client, _) => return client,
            }
            assert!(Instant::now() < limit, "there is no room for one client");
        }
    }

    /// Likewise, if there is room at once.
    pub fn knock(&self, claim: &Claim) -> Option<Client> {
        self.hello(claim).0
    }

    fn hello(&self, claim: &Claim) -> (Option<Client>, String) {
        let raw = RawNats::over(TcpStream::connect(&self.running.nats).expect("it accepts"));
        let mut client = Client { raw, info: Value::Null };
        let first = client.hear("\r\n");
        let info = first.strip_prefix("INFO ").and_then(|info| serde_json::from_str(info).ok());
        client.info = info.unwrap_or_default();
        let options = claim.options(client.info["nonce"].as_str().unwrap_or_default());
        let answer = first + &client.ask(&format!("CONNECT {options}\r\n"));
        (answer.ends_with("PONG\r\n").then_some(client), answer)
    }
}

pub struct Client {
    raw: RawNats,
    pub info: Value,
}

impl Client {
    /// What is answered to these words, up to the `PONG` behind them, or to the end.
    pub fn ask(&mut self, words: &str) -> String {
        self.raw.try_send(format!("{words}PING\r\n"));
        self.hear("PONG\r\n")
    }

    pub fn hear(&mut self, end: &str) -> String {
        self.raw.read_until(end)
    }
}

/// Who a client says it is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Claim {
    Nobody,
    User(String, String),
    Token(String),
    /// The seed of its key.
    Nkey(String),
}

impl Claim {
    fn options(&self, nonce: &str) -> Value {
        let mut options = json!({"verbose": false, "pedantic": false, "protocol": 0});
        match self {
            Claim::Nobody => {}
            Claim::User(user, password) => {
                (options["user"], options["pass"]) = (json!(user), json!(password));
            }
            Claim::Token(token) => options["auth_token"] = json!(token),
            Claim::Nkey(seed) => {
                let key = nkeys::KeyPair::from_seed(seed).expect("a seed");
                let signature = key.sign(nonce.as_bytes()).expect("a signature");
                let engine = &base64::engine::general_purpose::URL_SAFE_NO_PAD;
                options["sig"] = json!(base64::Engine::encode(engine, signature));
                options["nkey"] = json!(key.public_key());
            }
        }
        options
    }
}
