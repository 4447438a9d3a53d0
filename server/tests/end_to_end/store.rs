//! Servers that keep streams in one directory, one after the other. A server that is dropped is killed.

use crate::harness::native::{Client, Got};
use crate::harness::server::Server;
use ringbolt_protocol::native::control::{Control, Hello, Proof};

const USERS: &str = r#"no_auth_user: all
authorization { users: [
  { user: all, password: all }
  { user: worker, password: worker, permissions: { publish: ["$JS.API.DIRECT.GET.S.s.open"] } }
  { user: half, password: half, permissions: { subscribe: { deny: ["jobs.secret"] } } }
] }"#;

pub struct Store(tempfile::TempDir);

impl Store {
    pub fn new() -> Store {
        Store(tempfile::tempdir().expect("a temporary directory"))
    }

    pub fn start(&self, flags: &[&str]) -> Server {
        let [streams, users] =
            ["streams", "users.conf"].map(|name| self.0.path().join(name).display().to_string());
        std::fs::write(&users, USERS).expect("it is written");
        Server::start(&[&["--streams-directory", &streams, "--access-file", &users], flags].concat())
    }
}

pub fn connect_as(server: &Server, user: &str) -> Client {
    let mut client = Client::silent(&server.native);
    client.send(&Control::Hello(Hello { authenticate: true, ..Hello::PLAIN }));
    client.send(&Control::Proof(Proof { user, password: user, ..Proof::default() }));
    assert!(matches!([client.next(), client.next()], [_, Some(Got::Welcome { .. })]));
    client
}
