//! Nodes in network namespaces recover from partitions, one-way cuts and restarts.

use super::namespaces::{build_network, command_in, cut, heal, host, run_inside, shell};
use super::support::RINGBOLT;
use crate::harness::cluster::{Kind, Node, await_interest};
use crate::harness::nats::Nats;
use crate::harness::server::await_some;
use std::time::Duration;

/// The cluster's members, and then its leaf.
const KINDS: [Kind; 5] = [RINGBOLT, RINGBOLT, Kind::Ringbolt(1), Kind::Nats, RINGBOLT];
const MEMBERS: usize = 4;
/// Longer than a ping timeout and the reconnect after it.
const QUIET: Duration = Duration::from_secs(6);

fn partition(side: &[usize]) {
    for other in (0..KINDS.len()).filter(|other| !side.contains(other)) {
        for &own in side {
            cut(own, other);
            cut(other, own);
        }
    }
}

fn start(index: usize) -> Node {
    let urls = |port| (0..MEMBERS).map(|index| format!("nats://{}:{port}", host(index))).collect::<Vec<_>>();
    let mut file = match index {
        MEMBERS => format!("leafnodes {{ remotes: [{{ urls: {:?} }}] }}\n", urls(7422)),
        _ => format!(
            "cluster {{ name: p, port: 6222, routes: {:?}, ping_interval: \"1s\" }}
             leafnodes {{ port: 7422 }}\n",
            urls(6222)
        ),
    };
    file += match KINDS[index] {
        Kind::Nats => "ping_interval: \"4s\"",
        Kind::Ringbolt(1) => "ringbolt { leaf_ping_interval: \"1s\", io: epoll }",
        _ => "ringbolt { leaf_ping_interval: \"1s\" }",
    };
    Node::start_with(command_in(index, KINDS[index]), (&host(index), 4222), &file)
}

/// The connection ids of each node's routes and leaf connections.
fn links(nodes: &[Node]) -> Vec<[Vec<u64>; 2]> {
    let ids = |node: &Node, (page, list, id): (&str, &str, &str)| {
        let mut ids: Vec<u64> = node.page(page)[list]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|link| link[id].as_u64())
            .collect();
        ids.sort_unstable();
        ids
    };
    nodes
        .iter()
        .map(|node| [("/routez", "routes", "rid"), ("/leafz", "leafs", "id")].map(|page| ids(node, page)))
        .collect()
}

fn subscribe(node: &Node) -> Nats {
    let mut client = Nats::connect(node, "");
    client.subscribe("all");
    client.subscribe("jobs workers");
    client.drain();
    client
}

/// Waits for the full mesh. It must then stay unchanged, deliver exactly once and have no stray sockets.
fn assert_recovers(nodes: &[Node], clients: &mut [Nats]) {
    heal();
    let mut previous = Vec::new();
    let healed = await_some("all links", || {
        std::thread::sleep(Duration::from_secs(1));
        clients.iter_mut().for_each(|client| drop(client.drain()));
        let now = links(nodes);
        let is_whole = now[..MEMBERS].iter().all(|[routes, _]| routes.len() == 4 * (MEMBERS - 1))
            && now[MEMBERS][1].len() == 1
            && now.iter().map(|[_, leaves]| leaves.len()).sum::<usize>() == 2;
        Some(std::mem::replace(&mut previous, now.clone())).filter(|before| is_whole && *before == now)
    });
    for from in nodes {
        nodes.iter().for_each(|to| await_interest(from, to, ""));
        let mut publisher = Nats::connect(from, "");
        for number in 0..100 {
            for subject in ["jobs", "all"] {
                publisher.publish(subject, "", &[], &number.to_string());
            }
        }
        let mut jobs = 0;
        for client in &mut *clients {
            (0..100)
                .for_each(|number| assert_eq!(client.message("all").payload, number.to_string().as_bytes()));
            jobs += client.drain().len();
        }
        assert_eq!(jobs, 100);
    }
    std::thread::sleep(QUIET);
    assert!(clients.iter_mut().all(|client| client.drain().is_empty()), "no duplicate follows");
    assert_eq!(links(nodes), healed, "no link flaps");
    for (index, [routes, leaves]) in healed.iter().enumerate() {
        let sockets =
            format!("ip netns exec n{index} ss -Htn state established state close-wait not dst 192.0.2.99");
        await_some("stray sockets to close", || {
            (shell(&sockets).lines().count() == routes.len() + leaves.len()).then_some(())
        });
    }
}

/// The open files and threads of a ringbolt node, without the kernel's workers.
fn resources(node: &Node) -> usize {
    shell(&format!("cd /proc/{}; ls fd; grep -vh ^iou- task/*/comm || true", node.pid())).lines().count()
}

fn run_faults() {
    build_network(KINDS.len());
    let mut nodes: Vec<Node> = (0..KINDS.len()).map(start).collect();
    let mut clients: Vec<Nats> = nodes.iter().map(subscribe).collect();
    assert_recovers(&nodes, &mut clients);
    let before =
        [0, 2, MEMBERS].map(|index| (index, resources(&nodes[index]), nodes[index].anonymous_bytes()));
    partition(&[0, 1]);
    nodes[..MEMBERS].iter().for_each(|node| node.await_peers(1));
    await_interest(&nodes[0], &nodes[1], "");
    assert_recovers(&nodes, &mut clients);
    for (from, to) in [(0, 2), (0, 3), (3, 2)] {
        cut(from, to);
        for index in [from, to] {
            nodes[index].await_peers(MEMBERS - 2);
            await_interest(&nodes[index], &nodes[1], "");
        }
        assert_recovers(&nodes, &mut clients);
    }
    let hub = links(&nodes).iter().position(|[_, leaves]| !leaves.is_empty()).expect("a hub");
    cut(MEMBERS, hub);
    await_some("another hub", || {
        clients.iter_mut().for_each(|client| drop(client.drain()));
        nodes[MEMBERS].page("/leafz")["leafs"][0]["name"]
            .as_str()
            .filter(|name| *name != nodes[hub].name)
            .map(drop)
    });
    assert_recovers(&nodes, &mut clients);
    // Behind a partition, the peers do not see the old process close its connections.
    for (index, is_hidden) in [(1, false), (1, true), (3, true)] {
        partition(is_hidden.then_some(index).as_slice());
        nodes[index].signal("KILL");
        nodes[index].await_exit();
        // The kernel releases the listeners of a ring shortly after its process has gone.
        await_some("free ports", || {
            shell(&format!("ip netns exec n{index} ss -Htln")).is_empty().then_some(())
        });
        nodes[index] = start(index);
        clients[index] = subscribe(&nodes[index]);
        assert_recovers(&nodes, &mut clients);
    }
    for (index, count, bytes) in before {
        // The leaf may have moved to this node.
        await_some("files and threads to be released", || {
            (resources(&nodes[index]) <= count + 1).then_some(())
        });
        assert!(nodes[index].anonymous_bytes() < bytes + (16 << 20));
    }
    drop(clients);
    await_some("the interest to be withdrawn", || {
        let mut pages = nodes
            .iter()
            .flat_map(|node| ["/routez?subs=1", "/leafz?subs=1"].map(|page| node.page(page).to_string()));
        pages
            .all(|page| !["\"all\"", "\"jobs\"", "probe."].iter().any(|subject| page.contains(subject)))
            .then_some(())
    });
}

#[test]
#[ignore = "takes two minutes; part of the long tier"]
fn cluster_recovers_from_partitions_cuts_and_restarts() {
    run_inside("clustering::partitions::", run_faults);
}
