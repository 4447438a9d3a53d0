//! Shards hand accepted connections to each other, while they reload, drain, fill up or stall.

use ringbolt_server::config::ConnectionPlacement::{self, Balanced, Hash, Interrupt};
use ringbolt_server::config::{Config, Sources, WaitMode};
use ringbolt_server::sim::edge::{IN_TRANSIT_MAX, LISTENERS, NATS, Server, Shape, Whim};
use ringbolt_server::sim::small_limits;
use ringbolt_shard::auth::{Access, Credential, Secret, User};
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{ShardId, TurnLength};

const MILLISECOND: u64 = 1_000_000;

struct Rig {
    server: Server,
    limits: Limits,
    /// This shard's loop and kernel do nothing.
    stalled: Option<usize>,
}

impl Rig {
    /// Each shard has two slots beyond `connections_max`. `settings` are those of the gate, as TOML.
    fn new(policy: ConnectionPlacement, shards: usize, connections_max: usize, settings: &str) -> Rig {
        let limits = Limits { connections_max, nats_connections_max: 1000, ..small_limits(shards) };
        let shape = Shape {
            limits: limits.clone(),
            access: Access::default(),
            wait: WaitMode::Efficient,
            turns: Some(TurnLength::Long),
            slots: connections_max + 2,
            proofs_waiting_max: 1,
            seed: 1,
        };
        let gate = (!settings.is_empty()).then(|| {
            let mut sources = Sources::defaults();
            sources.add_toml(settings, "test.toml".as_ref()).expect("valid syntax");
            Config::from_sources(&sources).expect("valid settings").security.gate
        });
        let mut rig = Rig { server: Server::placing(&shape, policy, gate), limits, stalled: None };
        rig.pass(200);
        rig
    }

    /// Runs one shard until it sleeps. Returns whether anything happened.
    fn settle_shard(&mut self, shard: usize) -> bool {
        let mut moved = false;
        loop {
            while let Some(&first) = self.server.moves(shard).first() {
                self.server.take(shard, first, Whim::Plain);
            }
            self.server.hear_bell(shard);
            if !self.server.run(shard) {
                return moved;
            }
            self.server.pass(1_000);
            moved = true;
        }
    }

    fn pass(&mut self, millis: u64) {
        let running: Vec<usize> =
            (0..self.server.shards()).filter(|&own| Some(own) != self.stalled).collect();
        for _ in 0..millis {
            while running.iter().filter(|&&shard| self.settle_shard(shard)).count() > 0 {}
            self.server.pass(MILLISECOND);
        }
        assert!(self.server.placed_connections().iter().all(|(has, counted)| has == counted));
    }

    /// So many NATS clients wait in the backlog of one shard.
    fn connect(&mut self, shard: ShardId, count: usize) -> Vec<usize> {
        (0..count).map(|_| self.server.connect(shard, NATS)).collect()
    }

    /// Two clients that shard 0 has accepted. One of them waits in the queue of shard 1.
    fn connect_in_transit(&mut self) -> Vec<usize> {
        let wires = self.connect(0, 2);
        self.settle_shard(0);
        assert_eq!(self.spread(&wires), [1, 0]);
        assert_eq!(self.server.count(Counter::ConnectionsHandedOver), 1);
        wires
    }

    /// How many of these connections each shard has got.
    fn spread(&self, wires: &[usize]) -> Vec<usize> {
        let network = self.server.network.borrow();
        let on = |shard| wires.iter().filter(|&&wire| network.wires[wire].shard == Some(shard)).count();
        (0..self.server.shards()).map(on).collect()
    }

    fn write(&self, wire: usize, text: &str) {
        self.server.network.borrow_mut().write(wire, text.as_bytes());
    }

    fn read(&self, wire: usize) -> String {
        String::from_utf8_lossy(&self.server.network.borrow_mut().read(wire, usize::MAX)).into_owned()
    }

    fn is_ended(&self, wire: usize) -> bool {
        self.server.network.borrow().wires[wire].server_ended
    }
}

#[test]
fn a_burst_on_one_listener_gives_each_shard_one_connection_also_after_500_idle_ones() {
    for (shards, idle) in [(4, 0), (16, 0), (4, 500), (16, 500)] {
        let mut rig = Rig::new(Balanced, shards, 200, "");
        rig.connect(1, idle);
        rig.pass(100);
        let wires = rig.connect(0, shards);
        rig.pass(1);
        assert_eq!(rig.spread(&wires), vec![1; shards], "after {idle}");
        assert_eq!(rig.server.count(Counter::ConnectionsOpened), (idle + shards) as u64);
    }
}

#[test]
fn every_listener_hands_over_and_hash_keeps_what_a_shard_accepts() {
    for (policy, spread) in [(Balanced, [2, 2]), (Hash, [4, 0])] {
        for listener in LISTENERS {
            let mut rig = Rig::new(policy, 2, 10, "");
            let wires = [(); 4].map(|()| rig.server.connect(0, listener));
            rig.pass(1);
            assert_eq!(rig.spread(&wires), spread, "{policy:?}, {listener:?}");
        }
    }
}

#[test]
fn the_gauges_follow_the_connections_on_and_off_the_cpu_of_their_packets() {
    for (policy, spread) in [(Balanced, [2, 2]), (Interrupt, [0, 4])] {
        let mut rig = Rig::new(policy, 2, 10, "");
        let wires = rig.connect(0, 4);
        wires.iter().for_each(|&wire| rig.server.network.borrow_mut().wires[wire].cpu = Some(1));
        let gauges = |rig: &mut Rig| {
            rig.pass(2);
            [Counter::ConnectionsOffPacketCpu, Counter::ConnectionsOnPacketCpu]
                .map(|gauge| rig.server.count(gauge) as usize)
        };
        assert_eq!(gauges(&mut rig), spread);
        assert_eq!(rig.spread(&wires), spread);
        wires.iter().for_each(|&wire| rig.server.network.borrow_mut().reset(wire));
        assert_eq!(gauges(&mut rig), [0, 0]);
    }
}

#[test]
fn a_connection_in_transit_logs_in_under_the_settings_of_a_reload() {
    let mut rig = Rig::new(Balanced, 2, 10, "");
    let wires = rig.connect_in_transit();
    let mut access = Access::default();
    access.add_users(vec![User::new("ann", Credential::Password(Secret::new("a")), 0)]);
    rig.server.change(access, rig.limits.clone());
    rig.write(wires[1], "CONNECT {}\r\nPING\r\n");
    rig.pass(1);
    assert!(rig.read(wires[1]).ends_with("-ERR 'Authorization Violation'\r\n"));
}

#[test]
fn a_connection_in_transit_ends_with_a_drain_or_lame_duck_mode() {
    for stop in [Server::drain, Server::lame_duck] {
        let mut rig = Rig::new(Balanced, 2, 10, "");
        let wires = rig.connect_in_transit();
        stop(&mut rig.server);
        for _ in 0..150 {
            rig.pass(1);
            rig.server.pass(100 * MILLISECOND);
        }
        assert_eq!(rig.server.over(), (2, 0));
        assert!(wires.iter().all(|&wire| rig.is_ended(wire) && rig.read(wire).starts_with("INFO ")));
    }
}

#[test]
fn a_peer_that_resets_in_transit_leaves_nothing_behind() {
    let mut rig = Rig::new(Balanced, 2, 1, "");
    let wires = rig.connect_in_transit();
    rig.server.network.borrow_mut().reset(wires[1]);
    rig.pass(1);
    assert_eq!(rig.server.placed_connections(), [(1, 1), (0, 0)]);
    let next = rig.connect(0, 1);
    rig.pass(1);
    assert_eq!(rig.spread(&next), [0, 1], "its place is free again");
}

#[test]
fn a_full_shard_accepts_for_the_others_and_a_full_server_tells_the_client() {
    let mut rig = Rig::new(Interrupt, 2, 2, "");
    let wires = rig.connect(0, 8);
    wires.iter().for_each(|&wire| rig.server.network.borrow_mut().wires[wire].cpu = Some(0));
    rig.pass(5);
    assert_eq!(rig.spread(&wires[..4]), [2, 2]);
    assert_eq!(rig.spread(&wires[4..]), [2, 0], "two get the spare slots, and two wait in the backlog");
    rig.pass(1500);
    for (place, &wire) in wires.iter().enumerate() {
        let is_refused = rig.read(wire).contains("maximum connections exceeded");
        assert_eq!((is_refused, rig.is_ended(wire)), (place >= 4, place >= 4), "{place}");
    }
    assert_eq!(rig.server.count(Counter::ConnectionsOpened), 8);
}

#[test]
fn a_stalled_shard_is_given_only_a_few_connections_before_its_stall_shows() {
    let mut rig = Rig::new(Balanced, 3, 50, "");
    rig.stalled = Some(2);
    let early = rig.connect(0, 30);
    rig.pass(700);
    assert_eq!(rig.spread(&early).iter().sum::<usize>(), 30 - IN_TRANSIT_MAX);
    let late = rig.connect(0, 10);
    rig.pass(5);
    assert_eq!(rig.spread(&late), [5, 5, 0]);
    rig.stalled = None;
    rig.pass(1);
    assert_eq!(rig.spread(&early)[2], IN_TRANSIT_MAX);
    assert!(early.iter().chain(&late).all(|&wire| rig.read(wire).starts_with("INFO ")));
    let next = rig.connect(0, 2);
    rig.pass(1);
    assert_eq!(rig.spread(&next), [0, 0, 2], "it catches up as soon as it runs again");
}

#[test]
fn a_shard_that_is_much_busier_gets_no_connection_until_it_calms_down() {
    let mut rig = Rig::new(Balanced, 2, 50, "");
    let wire = rig.connect(0, 1)[0];
    rig.write(wire, "CONNECT {\"verbose\":false}\r\n");
    rig.server.network.borrow_mut().call_nanos = 5 * MILLISECOND;
    for _ in 0..100 {
        rig.write(wire, "PUB a 0\r\n\r\n");
        rig.pass(1);
    }
    rig.server.network.borrow_mut().call_nanos = 0;
    let spared = rig.connect(0, 4);
    rig.pass(1000);
    assert_eq!(rig.spread(&spared), [0, 4]);
    let shared = rig.connect(0, 5);
    rig.pass(5);
    assert_eq!(rig.spread(&shared), [4, 1]);
}

#[test]
fn the_proxy_header_the_limit_per_address_and_the_audit_log_apply_on_the_new_shard() {
    let settings = "trusted_addresses = 'none'\naddress_connections_max = 3\n\
        proxy_trusted = '127.0.0.1'\nproxy_protocol = 'nats'";
    let mut rig = Rig::new(Balanced, 4, 10, settings);
    let wires = rig.connect(0, 8);
    for (place, &wire) in wires.iter().enumerate() {
        let client = if place < 5 { 1 } else { 2 };
        if place < 7 {
            rig.write(wire, &format!("PROXY TCP4 192.0.2.{client} 127.0.0.1 4000{place} 4222\r\n"));
        }
        rig.write(wire, "CONNECT {\"verbose\":false}\r\nPING\r\n");
    }
    rig.pass(200);
    assert_eq!(rig.spread(&wires), [2; 4]);
    let served = |wires: &[usize]| wires.iter().filter(|&&wire| rig.read(wire).ends_with("PONG\r\n")).count();
    assert_eq!([&wires[..5], &wires[5..7], &wires[7..]].map(served), [3, 2, 0]);
    let events = rig.server.audit_events();
    let refused = events.iter().filter(|(kind, _)| *kind == "connection.refused");
    let mut addresses: Vec<&str> = refused.filter_map(|(_, data)| data["address"].as_str()).collect();
    addresses.sort_unstable();
    assert_eq!(addresses, ["127.0.0.1", "192.0.2.1", "192.0.2.1"]);
}
