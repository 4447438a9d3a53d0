//! Client data that resembles the server's own results is not taken for them.

use super::super::drain::{connect, step};
use super::run::start_server;
use ringbolt_server::sim::edge::Server;
use ringbolt_streams::sim::{Dice, Disk};

/// A server with one client, which subscribes to `inbox`.
struct Fixture(Server, Disk);

impl Fixture {
    fn new() -> Fixture {
        let mut disk = Disk::default();
        let mut server = start_server(&mut disk, &mut Dice(0), 0);
        connect(&mut server, 1, "CONNECT {\"verbose\":false,\"headers\":true}\r\nSUB inbox 1\r\n");
        Fixture(server, disk)
    }

    /// Returns what the client receives in response.
    fn send(&mut self, input: &str) -> String {
        let Fixture(server, disk) = self;
        server.network.borrow_mut().write(0, input.as_bytes());
        for shard in (0..server.shards()).cycle().take(600) {
            step(server, shard);
            (0..server.disk_operations(shard)).for_each(|_| server.complete_disk_operation(shard, 0, disk));
        }
        String::from_utf8(server.network.borrow_mut().read(0, usize::MAX)).expect("text")
    }

    fn request(&mut self, subject: &str, body: &str) -> String {
        self.send(&format!("PUB {subject} inbox {}\r\n{body}\r\n", body.len()))
    }
}

#[test]
fn a_dead_letter_leaves_its_group_only_when_a_stream_has_stored_it() {
    for (is_stored, expected) in [(true, r#""messages":0"#), (false, r#""messages":1"#)] {
        let mut fixture = Fixture::new();
        let received = fixture.send("SUB jobs w;ack;durable 2\r\nPUB jobs 1\r\nx\r\n");
        let ack_subject = received.split(' ').find(|word| word.starts_with("$JS.ACK.")).expect("a delivery");
        if !is_stored {
            fixture.request("$JS.API.STREAM.DELETE.DEAD_LETTERS", "");
        }
        fixture.request(ack_subject, "+TERM");
        fixture.request(ack_subject, r#"{"stream":"DEAD_LETTERS","seq":1}"#);
        let info = fixture.request("$JS.API.STREAM.INFO.GROUP_w", "");
        assert!(info.contains(expected), "{info}");
    }
}

#[test]
fn a_direct_get_returns_a_message_whose_own_status_is_503() {
    let mut fixture = Fixture::new();
    fixture.request("$JS.API.STREAM.CREATE.S", r#"{"name":"S","allow_direct":true}"#);
    fixture.send("HPUB S 16 20\r\nNATS/1.0 503\r\n\r\nbody\r\n");
    let received = fixture.request("$JS.API.DIRECT.GET.S.S", "");
    assert!(received.ends_with("body\r\n"), "{received}");
}
