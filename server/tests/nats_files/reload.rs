//! What a file that is read again does to who is connected, with both servers.

use super::server::{Claim, Client, Server, nats_server, ringbolt};
use crate::harness::cluster::Kind;
use ringbolt_needs::on_both_servers;
use std::path::PathBuf;
use std::process::Command;

/// A running server and its file.
struct Run {
    server: Server,
    file: PathBuf,
    _folder: tempfile::TempDir,
}

impl Run {
    fn start(command: Command, text: &str) -> Run {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let file = folder.path().join("nats.conf");
        std::fs::write(&file, text).expect("writes");
        let server = Server::start(command, &file, folder.path()).expect("it starts");
        Run { server, file, _folder: folder }
    }

    fn reload(&self, text: &str) {
        std::fs::write(&self.file, text).expect("writes");
        self.server.reload();
    }

    fn join(&self, claim: &Claim) -> Client {
        self.server.join(claim).expect("it is let in")
    }
}

fn stays(client: &mut Client) -> bool {
    client.ask("").ends_with("PONG\r\n")
}

#[on_both_servers]
fn who_knows_the_password_stays_however_it_is_written_anew(kind: Kind) {
    let hashed = |password: &str| bcrypt::hash(password, 4).expect("a hash");

    let file = |password: &str| {
        // Guests said no password, and so have none that could be wrong; nats-server judges them by it.
        let secret = if kind.is_ringbolt() { hashed("guest") } else { "guest".to_owned() };
        let users = [("ann", password), ("guest", &secret)];
        let users = users.map(|(name, password)| format!("{{user: {name}, password: '{password}'}}"));
        format!("no_auth_user: guest\nauthorization {{ users: [{}] }}", users.join(", "))
    };
    let run = Run::start(kind.on_one_shard().command(), &file("open"));
    let mut ann = run.join(&Claim::User("ann".to_owned(), "open".to_owned()));
    let mut guest = run.join(&Claim::Nobody);
    for password in [hashed("open"), hashed("open"), "open".to_owned(), hashed("open")] {
        run.reload(&file(&password));
        assert!(stays(&mut ann) && stays(&mut guest), "{password}");
    }
    run.reload(&file(&hashed("shut")));
    assert!(!stays(&mut ann), "the password changed");
    assert!(stays(&mut guest));
    run.reload("authorization { users: [{user: ann, password: shut}] }");
    assert!(!stays(&mut guest), "there are no guests any more");
}

#[on_both_servers]
fn the_log_says_what_changed_and_the_digest_of_the_file(kind: Kind) {
    let before = "max_payload: 1000\nping_interval: 60s\n";
    let after = "max_payload: 2000\nping_interval: 500ms\nmax_connections: 10\nwrite_deadline: 5s\n";
    let said = |command: Command| {
        let run = Run::start(command, before);
        run.reload(after);
        let file = run.server.said("sha256:");
        let mut changed = run.server.said("Reloaded: ");
        changed.sort_unstable();
        (file, changed)
    };
    let (file, changed) = said(ringbolt());
    let expected =
        ["max_connections = 10", "max_payload = 2000", "ping_interval = 500ms", "write_deadline = 5s"];
    assert_eq!(changed, expected.map(|line| format!("Reloaded: {line}")));
    assert_eq!(file.len(), 2, "at the start and when it is read again: {file:?}");
    if kind == Kind::Nats {
        let mut theirs = said(nats_server());
        // Said each time, whether they changed or not.
        theirs.1.retain(|line| line.contains('='));
        assert_eq!((file, changed), theirs);
    }
}

/// The youngest, as here, or any, as with nats-server.
#[on_both_servers]
fn when_fewer_may_be_connected_those_who_are_too_many_go(kind: Kind) {
    let crowd = |command: Command| {
        let run = Run::start(command, "max_connections: 10");
        let clients: Vec<Client> = (0..8).map(|_| run.join(&Claim::Nobody)).collect();
        run.reload("max_connections: 3");
        (run, clients)
    };
    if kind == Kind::Nats {
        let (_run, mut clients) = crowd(nats_server());
        return assert_eq!(clients.iter_mut().filter_map(|client| stays(client).then_some(())).count(), 3);
    }
    for shards in ["1", "2"] {
        let mut command = ringbolt();
        command.args(["--shards", shards]);
        let (run, mut clients) = crowd(command);
        for mut client in clients.split_off(3) {
            let words = client.hear("the end");
            assert!(words.ends_with("-ERR 'maximum connections exceeded'\r\n"), "{words}");
        }
        assert!(clients.iter_mut().all(stays), "the oldest stay");
        drop(clients.pop());
        run.join(&Claim::Nobody);
    }
}
