//! The extensions of the route protocol work with a peer that replays the bytes of a release.

use crate::harness::cluster::{Kind, Node, cluster_block};
use crate::harness::nats::Nats;
use crate::harness::server::{PATIENCE, await_some};
use crate::replication::support::RINGBOLT;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

/// Taken from the connections between two released servers.
const RECORDED: &str = include_str!("../fixtures/0.6.0/links.json");
const RECORDED_ADDRESS: &str = "127.0.77.1:17001";

fn recorded<T: DeserializeOwned>(name: &str) -> T {
    serde_json::from_value(serde_json::from_str::<Value>(RECORDED).expect("JSON")[name].take()).expect(name)
}

fn text(name: &str) -> String {
    recorded(name)
}

struct Peer(BufReader<TcpStream>);

impl Peer {
    fn new(stream: TcpStream) -> Peer {
        stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
        Peer(BufReader::new(stream))
    }

    fn log_in(node: &Node, connect: &str) -> Peer {
        let mut peer = Peer::new(TcpStream::connect(node.route_address()).expect("the node accepts"));
        peer.send(text(connect) + "PING\r\n");
        peer.await_line("PONG");
        peer
    }

    /// Opens a route. Returns it with the listener that it advertises, and its `INFO`.
    fn route(node: &Node, info: &str) -> (Peer, TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let info = info.replace(RECORDED_ADDRESS, &address.to_string());
        let info =
            info.replace("127.0.77.1", "127.0.0.1").replace(":17001,", &format!(":{},", address.port()));
        let mut peer = Peer::log_in(node, "connect");
        peer.send(&info);
        node.await_peers(1);
        (peer, listener, info)
    }

    fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).expect("the connection is open");
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.0.read_line(&mut line).expect("the node sends") > 0, "the node closed the connection");
        line
    }

    fn await_line(&mut self, start: &str) -> String {
        await_some(start, || Some(self.line()).filter(|line| line.starts_with(start)))
    }

    /// Waits for a message whose control line and payload are exactly these.
    fn await_message(&mut self, message: &str) {
        let (head, payload) = message.split_once("\r\n").expect("a control line");
        await_some(message, || (self.line().trim_end() == head && self.line() == payload).then_some(()));
    }
}

fn start(extra: &str) -> Node {
    Node::start(RINGBOLT, &(cluster_block(&[], "pool_size: 1") + extra))
}

#[test]
fn agent_of_a_released_server_is_confirmed_and_found() {
    let node = start("");
    let (mut peer, _listener, _) = Peer::route(&node, &text("info"));
    peer.send(text("agent"));
    peer.await_message(&text("agent_ack"));
    let found = Nats::connect(&node, "").request("$REG.find", r#"{"all":["ocr"]}"#).json();
    assert_eq!(found["agents"][0]["name"], "old", "{found}");
}

#[test]
fn ack_group_takes_the_offer_of_a_released_server_and_offers_in_the_same_form() {
    let node = start("");
    let (mut peer, _listener, _) = Peer::route(&node, &text("info"));
    let mut member = Nats::connect(&node, "");
    member.subscribe("jobs workers;ack");
    peer.await_line(&text("member"));
    peer.send(text("offer"));
    peer.await_message(&text("taken"));
    let job = member.message("jobs");
    assert!(job.payload == b"job" && job.headers.contains("Ringbolt-Deliveries: 2"), "{job:?}");

    peer.send(text("member") + "PING\r\n");
    peer.await_line("PONG");
    drop(member);
    let offer = peer.await_line("RMSG $G jobs | $RB.offer ");
    let (ticket, rest) = offer["RMSG $G jobs | $RB.offer ".len()..].split_once(' ').expect("a ticket");
    let (shard, task) = ticket.split_once('.').expect("two parts");
    assert!(shard.parse::<u16>().is_ok() && task.parse::<u64>().is_ok(), "{offer}");
    assert_eq!((rest, &*peer.line()), ("2 workers 3\r\n", "job\r\n"));
}

#[test]
fn channels_keep_their_login_and_framing_in_both_directions() {
    let node = start("jetstream { store_dir: store }");
    let (_route, listener, info) = Peer::route(&node, &text("info"));
    let heartbeat: Vec<u8> = recorded("channel_heartbeat");
    let mut inbound = Peer::log_in(&node, "channel_connect");
    inbound.await_line("+OK");

    listener.set_nonblocking(true).expect("a socket");
    let mut outbound = await_some("the control channel of shard 0", || {
        let mut peer = Peer::new(listener.accept().ok()?.0);
        peer.send(&info);
        let connect: Value = serde_json::from_str(peer.line().strip_prefix("CONNECT ")?).expect("JSON");
        let login = &connect["stream_channel"];
        (login["number"] == 0 && login["node"].is_u64() && login["serial"].is_u64()).then_some(peer)
    });
    outbound.await_line("PING");
    outbound.send("PONG\r\n");
    let sent_time = &heartbeat[40..44];
    await_some("a heartbeat that echoes the time of the released one", || {
        inbound.send([&[0; 4], &heartbeat[..]].concat());
        let mut length = [0; 4];
        outbound.0.read_exact(&mut length).expect("a length");
        let mut frame = vec![0; u32::from_le_bytes(length) as usize];
        outbound.0.read_exact(&mut frame).expect("a frame");
        outbound.send("+OK\r\n");
        // The version, the group and the variant. The cluster's id and the item's length may differ.
        let head = |frame: &[u8]| Some((*frame.first()?, frame.get(9..17)?.to_vec(), *frame.get(21)?));
        let has_echo = frame.windows(sent_time.len()).any(|bytes| bytes == sent_time);
        (head(&frame) == head(&heartbeat[4..]) && has_echo).then_some(())
    });
    assert_eq!(node.metric("ringbolt_cluster_invalid_frames_total"), 0.0);
}

/// These recorded bytes are those of a server with one shard.
fn start_with_one_shard(extra: &str) -> Node {
    Node::start(Kind::Ringbolt(1), &(cluster_block(&[], "pool_size: 1") + extra))
}

#[test]
fn ack_group_announces_capacity_and_fills_free_slots_as_the_release_does() {
    let node = start_with_one_shard("");
    let (mut peer, _listener, _) = Peer::route(&node, &text("info_without_streams"));
    let free_slot: String = recorded("free_slot");
    let mut member = Nats::connect(&node, "");
    member.subscribe("jobs workers;ack;prefetch=1");
    peer.await_line(&free_slot);
    for _ in 0..2 {
        member.publish("jobs", "", &[], "job");
    }
    member.drain();
    peer.send(text("member") + &free_slot);
    peer.await_message(&text("idle_offer"));
}

#[test]
fn mqtt_claim_of_the_release_gets_the_released_answer() {
    let node = start_with_one_shard(r#"mqtt { listen: "127.0.0.1:-1" }"#);
    let (mut peer, _listener, _) = Peer::route(&node, &text("info_without_streams"));
    peer.send(recorded::<Vec<u8>>("claim"));
    peer.await_line("RMSG $G $MQTT.claim | $RB.mqtt ");
    let released: Vec<u8> = recorded("claim_answer");
    let mut answer = vec![0; released.len()];
    peer.0.read_exact(&mut answer).expect("an answer");
    assert_eq!(answer, released);
}
