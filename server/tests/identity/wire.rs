//! Servers in folders of their own, and a NATS client that shows what it is sent.

use super::mint::{Creds, Operator, with};
use crate::exposure::peers::{from, program};
use crate::harness::cluster::Kind;
pub use crate::harness::raw_nats::Message;
use crate::harness::raw_nats::{RawNats, Received};
use crate::harness::server::Server;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::process::Command;

pub const REFUSED: &str = "-ERR 'Authorization Violation'\nEND\n";
/// nats-server waits so long for other servers to name an account that it lacks.
pub const FULL: &str = "{ type: full, dir: jwts, allow_delete: true, timeout: '1ms' }";

/// Where a server runs. Its file is `conf`.
pub struct Place(pub tempfile::TempDir);

impl Place {
    pub fn with(conf: &str) -> Place {
        let place = Place(tempfile::tempdir().expect("a temporary directory"));
        place.write("conf", conf);
        place
    }

    pub fn write(&self, name: &str, text: &str) {
        std::fs::write(self.0.path().join(name), text).expect("writes");
    }

    /// Nothing, if there is no such file.
    pub fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.0.path().join(name)).unwrap_or_default()).into_owned()
    }

    pub fn within(&self, mut command: Command) -> Command {
        command.current_dir(&self.0);
        command
    }

    /// Whether a command of ringbolt succeeds, and what it says.
    pub fn run(&self, words: &str) -> (bool, String) {
        let output =
            self.within(program()).args(words.split_whitespace()).env_clear().output().expect("it runs");
        (
            output.status.success(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    }

    pub fn must(&self, words: &str) -> String {
        let (done, said) = self.run(words);
        assert!(done, "{words}: {said}");
        said
    }

    /// ringbolt by its own settings. It logs to `log`, and operators show [`TOKEN`].
    pub fn start(&self, flags: &str) -> Server {
        self.write("token", TOKEN);
        let flags = format!("--access-file conf --log-file log --admin-token-file token {flags}");
        Server::start_in(
            Place::with("").0,
            self.within(program()),
            &flags.split_whitespace().collect::<Vec<_>>(),
        )
    }
}

pub const TOKEN: &str = "the-token-of-operators-pl4nted";

/// The status and the rest of what the admin address answers.
pub fn admin(server: &Server, request: &str, token: &str) -> String {
    admin_by(&mut from(1, &server.admin), request, token)
}

pub fn admin_by(stream: &mut (impl Read + Write), request: &str, token: &str) -> String {
    let request = format!("{request} HTTP/1.0\r\nRingbolt-Admin: 1\r\nAuthorization: Bearer {token}\r\n\r\n");
    crate::exposure::peers::ask(stream, request, "").replacen("HTTP/1.1 ", "", 1)
}

pub fn reload(server: &Server) {
    let answer = admin(server, "POST /reload", TOKEN);
    assert!(answer.starts_with("200"), "{answer}");
}

/// nats-server, or ringbolt in its place on one shard.
pub fn serve(kind: Kind, conf: &str) -> (Server, Place) {
    let (mut command, place) = (kind.on_one_shard().command(), Place::with(conf));
    command.args("-a 127.0.0.1 -p -1 -m -1 -c conf -l log".split(' '));
    (Server::start_with_urls(Place::with("").0, place.within(command)), place)
}

pub struct Nats {
    raw: RawNats,
    pub info: Value,
    pub last: Option<Message>,
}

impl Nats {
    /// It has sent its `CONNECT` from 127.0.0.`host`, with the options that it makes of the nonce.
    pub fn knock(host: u8, server: &Server, options: impl FnOnce(&str) -> Value) -> Nats {
        let mut client = Nats { raw: RawNats::over(from(host, &server.nats)), info: Value::Null, last: None };
        client.line();
        let options = options(client.info["nonce"].as_str().unwrap_or_default());
        client.say(format!("CONNECT {}\r\n", with(json!({ "verbose": false, "pedantic": false }), &options)));
        client
    }

    /// An error is what it was told.
    pub fn admitted(mut self) -> Result<Nats, String> {
        let told = self.ask("");
        if told.is_empty() { Ok(self) } else { Err(told) }
    }

    pub fn with(server: &Server, creds: &Creds) -> Result<Nats, String> {
        Nats::knock(1, server, |nonce| creds.options(nonce)).admitted()
    }

    pub fn of(server: &Server, creds: &Creds) -> Nats {
        Nats::with(server, creds).expect("it is let in")
    }

    /// Its password is its name.
    pub fn named(server: &Server, name: &str) -> Nats {
        let options = json!({ "user": name, "pass": name, "headers": true, "protocol": 1 });
        Nats::knock(1, server, |_| options).admitted().expect("it is let in")
    }

    pub fn administrator(server: &Server, operator: &Operator) -> Nats {
        Nats::of(server, &operator.administrator())
    }

    pub fn say(&mut self, words: impl AsRef<[u8]>) {
        self.raw.try_send(words);
    }

    pub fn publish(&mut self, subjects: &str, payload: impl AsRef<[u8]>) {
        let payload = payload.as_ref();
        self.say([format!("PUB {subjects} {}\r\n", payload.len()).as_bytes(), payload, b"\r\n"].concat());
    }

    /// What it is sent until these words are dealt with: a line for each error and message, and `END`.
    pub fn ask(&mut self, words: &str) -> String {
        self.say(format!("{words}PING\r\n"));
        self.rest()
    }

    /// Likewise, without asking.
    pub fn rest(&mut self) -> String {
        let mut told = String::new();
        loop {
            match self.line().as_str() {
                "PONG" => return told,
                "END" => return told + "END\n",
                "" => {}
                line => told += &format!("{line}\n"),
            }
        }
    }

    pub fn message(&mut self) -> Message {
        loop {
            let line = self.line();
            if line.starts_with("MSG") {
                return self.last.take().expect("it was read");
            }
            assert_eq!(line, "", "a message is awaited");
        }
    }

    pub fn request(&mut self, subject: &str, payload: &str) -> Message {
        self.say("SUB _INBOX.a inbox\r\n");
        self.publish(&format!("{subject} _INBOX.a"), payload);
        self.message()
    }

    /// Whether the server takes the JWT of an account.
    pub fn push(&mut self, jwt: &str) -> bool {
        self.request("$SYS.REQ.CLAIMS.UPDATE", jwt).json()["data"]["code"] == 200
    }

    fn line(&mut self) -> String {
        match self.raw.receive() {
            Received::Closed => "END".to_owned(),
            Received::Line(line) if line == "PING" => String::new(),
            Received::Line(line) if line.starts_with("INFO") => {
                self.info = line[4..].parse().expect("JSON");
                String::new()
            }
            Received::Line(line) => line,
            Received::Message(message) => {
                let Message { subject, sid, payload, .. } = self.last.insert(message);
                format!("MSG {subject} {sid} {}", payload[..payload.len().min(16)].escape_ascii())
            }
        }
    }
}
