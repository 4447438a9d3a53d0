//! Where a real server places its connections, with both backends.

use crate::clustering::namespaces::{build_network, host, run_inside, shell};
use crate::harness::http;
use crate::harness::native::Client;
use crate::harness::raw_nats::RawNats;
use crate::harness::server::{Server, await_some, scratch};
use std::collections::BTreeSet;
use std::process::Command;

const BACKENDS: [&str; 2] = ["auto", "epoll"];

fn start(shards: usize, flags: &[&str]) -> Server {
    Server::start(&[&["--shards", &shards.to_string(), "--oversubscribe", "yes"], flags].concat())
}

/// Opens all connections before it greets on the first.
fn burst(server: &Server, count: usize) -> Vec<Client> {
    let mut clients: Vec<Client> = (0..count).map(|_| Client::silent(&server.native)).collect();
    clients.iter_mut().for_each(Client::greet);
    clients
}

fn shards_of(clients: &[Client]) -> BTreeSet<u16> {
    clients.iter().map(|client| client.shard).collect()
}

/// The server spares a shard that its host has held up, so a test waits for a calm moment. The simulation has
/// the exact rule.
fn await_even_burst(server: &Server, shards: usize) -> Vec<Client> {
    await_some("one connection on each shard", || {
        Some(burst(server, shards)).filter(|clients| shards_of(clients).len() == shards)
    })
}

#[test]
fn a_burst_gives_each_shard_one_connection_and_reconnecting_reaches_each() {
    for io in BACKENDS {
        // By hash, 16 connections would reach 16 shards once in a million bursts.
        let server = start(16, &["--io", io]);
        let _first = await_even_burst(&server, 16);
        let _idle = burst(&server, 100);
        let _second = await_even_burst(&server, 16);
        let _crowd = [(); 20].map(|()| server.connect_to_shard(3));
        let reached: BTreeSet<u16> = (0..30 * 16).map(|_| server.connect().shard).collect();
        assert_eq!(reached.len(), 16, "{io}");
    }
}

#[test]
fn unix_sockets_are_handed_over_and_hash_hands_over_nothing() {
    for io in BACKENDS {
        let folder = scratch();
        let path = folder.path().join("socket");
        let server = start(16, &["--io", io, "--native-unix", &path.to_string_lossy()]);
        await_some("one Unix socket on each shard", || {
            (shards_of(&[(); 16].map(|()| Client::connect_unix(&path))).len() == 16).then_some(())
        });
        server.await_metric("ringbolt_connections_handed_over_total", |count| count > 0.0);

        let server = start(4, &["--io", io, "--connection-placement", "hash"]);
        let _clients = burst(&server, 20);
        server.await_metric("ringbolt_connections", |count| count == 20.0);
        assert_eq!(server.metric("ringbolt_connections_handed_over_total"), 0.0);
    }
}

#[test]
fn the_shards_page_shows_the_shares_of_work_and_of_connections_on_their_packets_cpu() {
    let server = start(2, &[]);
    let mut clients = [(); 2].map(|()| RawNats::connect(&server.nats, "{}"));
    await_some("both shares", || {
        clients.iter_mut().for_each(|client| drop(client.settle()));
        let page = http::get(&server.admin, "/shards").json();
        let work: f64 = page["shards"].as_array()?.iter().filter_map(|own| own["work_share"].as_f64()).sum();
        ((work - 1.0).abs() < 1e-6 && page["on_packet_cpu"].is_number()).then_some(())
    });
}

#[test]
#[ignore = "needs root and two cores: .ci/long partitions"]
fn connections_follow_the_cpu_that_rps_names() {
    run_inside("placement::connections_follow_the_cpu_that_rps_names", || {
        build_network(1);
        let receive_on = |cpu: u16| {
            let file = "/sys/class/net/eth0/queues/rx-0/rps_cpus";
            shell(&format!("ip netns exec n0 sh -c 'echo {} >{file}'", 1 << cpu));
        };
        for io in BACKENDS {
            let mut command = Command::new("ip");
            command.args(["netns", "exec", "n0"]).arg(ringbolt_testkit::server_program());
            let address = format!("{}:0", host(0));
            let flags = format!("--cores 0,1 --connection-placement interrupt --io {io} --open=yes --native");
            let flags: Vec<&str> = flags.split(' ').chain([address.as_str()]).collect();
            let server = Server::start_in(scratch(), command, &flags);
            let mut clients = Vec::new();
            for cpu in [0, 1, 1, 0, 1, 0] {
                receive_on(cpu);
                let three = [(); 3].map(|()| server.connect());
                assert_eq!(shards_of(&three), [cpu].into(), "{io}");
                clients.push(three);
            }
            receive_on(1);
            let all = [(); 100].map(|()| server.connect());
            let elsewhere = all.iter().filter(|client| client.shard == 0).count();
            assert!((30..50).contains(&elsewhere), "{io}: {elsewhere} of 100 are off their packets' CPU");
        }
    });
}
