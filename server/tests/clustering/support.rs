//! Checks and configuration shared by the clustering tests.

use crate::harness::cluster::{Kind, await_interest};
use crate::harness::nats::{INBOX, Nats};
use crate::harness::server::{Server, program, scratch};

pub const RINGBOLT: Kind = Kind::Ringbolt(2);
pub const LISTEN: &str = "listen: \"127.0.0.1:-1\"";
/// Each user's password is its name.
pub const ACCOUNTS: &str = "
    accounts { A { users: [{user: a, pass: a}] }, SYS { users: [{user: sys, pass: sys}] } }
    system_account: SYS\n";

/// Runs a test with ringbolt on the accepting side and nats-server on the dialling side, and the reverse.
pub fn both_ways(test: impl Fn(Kind, Kind) + Sync) {
    std::thread::scope(|scope| {
        scope.spawn(|| test(RINGBOLT, Kind::Nats));
        test(Kind::Nats, RINGBOLT);
    });
}

/// A request with a header and a payload of several TLS records crosses in each direction, and is answered.
pub fn assert_connected(one: &Server, other: &Server, user: &str) {
    for (from, to, subject) in [(one, other, "there"), (other, one, "back")] {
        let (mut requester, mut responder) = (Nats::connect(from, user), Nats::connect(to, user));
        responder.subscribe(subject);
        responder.drain();
        await_interest(from, to, user);
        let payload = "0123456789".repeat(10_000);
        requester.publish(subject, INBOX, &["Key: value"], &payload);
        let request = responder.message(subject);
        assert!(request.payload == payload.as_bytes() && request.headers.contains("Key: value"));
        responder.publish(&request.reply, "", &[], "answer");
        assert_eq!(requester.message(INBOX).payload, b"answer");
    }
}

/// A loopback address of this process alone, for nodes that need fixed ports. Each test has its own numbers.
pub fn private_host(number: usize) -> String {
    let [low, high, ..] = std::process::id().to_le_bytes();
    format!("127.{high}.{low}.{number}")
}

pub fn remote(url: &str, options: &str) -> String {
    format!("leafnodes {{ reconnect: \"100ms\", remotes: [{{ url: {url:?}\n{options} }}] }}\n")
}

/// A CA, and a certificate for localhost that it signed.
pub struct Certificates(tempfile::TempDir);

impl Certificates {
    pub fn new() -> Certificates {
        let folder = scratch();
        assert!(program().arg("dev-certs").arg(folder.path()).output().expect("it runs").status.success());
        Certificates(folder)
    }

    pub fn path(&self, name: &str) -> String {
        format!("{}/{name}.pem", self.0.path().display())
    }

    pub fn block(&self, options: &str) -> String {
        let [own, key, ca] = ["server", "server-key", "ca"].map(|name| self.path(name));
        format!("tls {{ cert_file: {own:?}, key_file: {key:?}, ca_file: {ca:?}, timeout: 20\n{options} }}")
    }
}
