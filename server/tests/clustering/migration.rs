//! A nats-server cluster or supercluster is replaced by ringbolt node by node, and back, under load.
//!
//! A client that reconnects may miss what was in flight, and so may a gateway whose peer stops. Otherwise
//! nothing may be lost. Nothing may be repeated or reordered, and no client may get an error from a server.

use super::support::{RINGBOLT, private_host};
use crate::harness::cluster::{Kind, Node, await_interest};
use crate::harness::http;
use crate::harness::server::await_some;
use async_nats::{Client, ConnectOptions, Event};
use futures_util::StreamExt;
use ringbolt_needs::needs;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const NODES: usize = 4;
const CLIENT_PORT: i32 = 14222;

#[derive(Default)]
struct Observed {
    /// By publisher and subscriber: the latest sequence number.
    latest: [[u64; NODES]; NODES],
    sent: [u64; NODES],
    /// By requester.
    answered: [u64; NODES],
    /// The pairs of clients with a gap, a repeat or a failed request.
    disturbed: BTreeSet<[usize; 2]>,
    disconnected: BTreeSet<usize>,
    /// A node is stopping, so requests that cross a gateway may get no answer.
    may_lose_gateways: bool,
    errors: Vec<String>,
}

#[derive(Clone, Default)]
struct Record(Arc<Mutex<Observed>>);

impl Record {
    fn lock(&self) -> MutexGuard<'_, Observed> {
        self.0.lock().expect("no panic")
    }

    /// Waits until new messages and requests have passed between all clients.
    fn await_traffic(&self) {
        let (sent, answered) = {
            let now = self.lock();
            (now.sent, now.answered)
        };
        await_some("traffic between all clients", || {
            let now = self.lock();
            (0..NODES)
                .all(|from| {
                    now.answered[from] > answered[from] + 5
                        && now.latest[from].iter().all(|&at| at > sent[from] + 100)
                })
                .then_some(())
        });
    }
}

/// The number of clusters. The nodes belong to them in turn.
#[derive(Clone, Copy)]
struct Clusters(usize);

impl Clusters {
    /// A node's successor takes over its address.
    fn host(self, index: usize) -> String {
        private_host(141 + 10 * self.0 + index)
    }

    fn are_together(self, [one, other]: [usize; 2]) -> bool {
        one % self.0 == other % self.0
    }

    fn urls(self, cluster: usize, port: u16) -> Vec<String> {
        let nodes = (0..NODES).filter(|&index| self.are_together([cluster, index]));
        nodes.map(|index| format!("nats://r:pw@{}:{port}", self.host(index))).collect()
    }
}

fn start(kind: Kind, clusters: Clusters, index: usize) -> Node {
    let (host, name, routes) = (clusters.host(index), index % clusters.0, clusters.urls(index, 16222));
    let login = "authorization { user: r, password: pw, timeout: 20 }";
    let mut file = format!(
        "cluster {{ name: m{name}, listen: \"{host}:16222\", routes: {routes:?}, {login} }}
         lame_duck_grace_period: \"100ms\", lame_duck_duration: \"30s\"\n"
    );
    if clusters.0 > 1 {
        let remote = |other| format!("{{ name: m{other}, urls: {:?} }}", clusters.urls(other, 17222));
        let all = (0..clusters.0).map(remote).collect::<Vec<_>>().join(", ");
        file += &format!("gateway {{ name: m{name}, listen: \"{host}:17222\", gateways: [{all}], {login} }}");
    }
    let mut command = kind.command();
    command.args((kind == RINGBOLT).then_some("-lame_duck_time=200ms"));
    Node::start_with(command, (&host, CLIENT_PORT), &file)
}

/// The client is given one node, and learns the others from it.
async fn run_client(own: usize, clusters: Clusters, record: Record) -> Result<(), async_nats::Error> {
    let events = record.clone();
    let options = ConnectOptions::new().request_timeout(None).event_callback(move |event| {
        match event {
            Event::Disconnected => drop(events.lock().disconnected.insert(own)),
            Event::ServerError(_) | Event::SlowConsumer(_) => events.lock().errors.push(event.to_string()),
            _ => {}
        }
        async {}
    });
    let client = options.connect(format!("{}:{CLIENT_PORT}", clusters.host(own))).await?;
    let mut inbound = futures_util::stream::select(
        client.subscribe("load").await?,
        client.subscribe(format!("echo.{own}")).await?,
    );
    tokio::spawn(publish(client.clone(), own, record.clone()));
    tokio::spawn(request(client.clone(), own, record.clone()));
    while let Some(message) = inbound.next().await {
        if let Some(reply) = message.reply {
            client.publish(reply, message.payload).await?;
            continue;
        }
        let (from, sequence): (usize, u64) = serde_json::from_slice(&message.payload)?;
        let mut record = record.lock();
        let before = std::mem::replace(&mut record.latest[from][own], sequence);
        if before + 1 != sequence {
            record.disturbed.insert([from, own]);
        }
        if before >= sequence && record.disconnected.is_disjoint(&[from, own].into()) {
            record.errors.push(format!("{own} got {sequence} of {from} after {before}"));
        }
    }
    Ok(())
}

async fn publish(client: Client, own: usize, record: Record) {
    for sequence in 1..u64::MAX {
        client.publish("load", format!("[{own},{sequence}]").into()).await.expect("the client runs");
        record.lock().sent[own] = sequence;
        if sequence % 10 == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

async fn request(client: Client, own: usize, record: Record) {
    let other = (own + 1) % NODES;
    loop {
        // A request is given up only after a reconnect, so a slow machine cannot fail it.
        let lost = async {
            loop {
                tokio::time::sleep(Duration::from_millis(200)).await;
                let seen = record.lock();
                if seen.may_lose_gateways || !seen.disconnected.is_disjoint(&[own, other].into()) {
                    break;
                }
            }
        };
        let is_answered = tokio::select! {
            reply = client.request(format!("echo.{other}"), "ping".into()) => reply.is_ok(),
            () = lost => false,
        };
        record.lock().answered[own] += u64::from(is_answered);
        record.lock().disturbed.extend((!is_answered).then_some([own, other]));
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Nodes that dial each other at once may replace their first routes, so this waits for complete pools.
fn await_mesh(nodes: &[Node], Clusters(count): Clusters) {
    let is_complete = |node: &Node| {
        node.page("/routez")["num_routes"] == 4 * (NODES / count - 1)
            && node.page("/gatewayz")["outbound_gateways"]
                .as_object()
                .is_some_and(|all| all.len() == count - 1)
    };
    await_some("all links", || nodes.iter().all(is_complete).then_some(()));
    (0..NODES).for_each(|index| await_interest(&nodes[index], &nodes[(index + 1) % NODES], ""));
}

#[needs(nats_server)]
#[test]
fn cluster_is_replaced_under_load_and_back() {
    replace_and_back(Clusters(1));
}

#[needs(nats_server)]
#[test]
fn supercluster_is_replaced_under_load_and_back() {
    replace_and_back(Clusters(2));
}

fn replace_and_back(clusters: Clusters) {
    let mut nodes: Vec<Node> = (0..NODES).map(|index| start(Kind::Nats, clusters, index)).collect();
    await_mesh(&nodes, clusters);
    let record = Record::default();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    (0..NODES).for_each(|own| drop(runtime.spawn(run_client(own, clusters, record.clone()))));
    // The clients run until this test ends.
    let (_running, ended) = tokio::sync::oneshot::channel::<()>();
    std::thread::spawn(move || runtime.block_on(ended));
    record.await_traffic();
    record.lock().disturbed.clear();
    let mut reconnects = 0;
    for (kind, index) in
        [RINGBOLT, Kind::Nats].into_iter().flat_map(|kind| (0..NODES).map(move |index| (kind, index)))
    {
        record.lock().may_lose_gateways = clusters.0 > 1;
        nodes[index].signal("USR2");
        assert!(nodes[index].await_exit().success());
        record.await_traffic();
        record.lock().may_lose_gateways = false;
        record.await_traffic();
        record.lock().disturbed.retain(|&pair| clusters.are_together(pair));
        nodes[index] = start(kind, clusters, index);
        await_mesh(&nodes, clusters);
        record.await_traffic();
        let mut seen = record.lock();
        let moved = std::mem::take(&mut seen.disconnected);
        seen.disturbed.retain(|pair| !pair.iter().any(|client| moved.contains(client)));
        assert!(seen.disturbed.is_empty(), "node {index} to {kind:?} disturbed {:?}", seen.disturbed);
        assert_eq!(seen.errors, [""; 0]);
        reconnects += moved.len();
    }
    assert!(reconnects >= 2 * NODES, "each client has left both kinds of server");
}

#[needs(nats_server)]
#[test]
fn no_stream_cluster_forms_beside_a_nats_server_with_jetstream() {
    let hosts = [121, 122, 123].map(private_host);
    let routes = hosts.each_ref().map(|host| format!("nats://{host}:16222"));
    let start = |kind, index: usize, extra: &str| {
        let listen = &hosts[index];
        Node::start(
            kind,
            &format!("cluster {{ name: m, listen: \"{listen}:16222\", routes: {routes:?} }}\n{extra}"),
        )
    };
    let streams = "jetstream { store_dir: store }";
    let last = start(Kind::Nats, 2, streams);
    let nodes = [0, 1].map(|index| start(RINGBOLT, index, streams));
    for node in &nodes {
        node.await_log(&format!("route peer \"{}\" is a nats-server with JetStream", last.name));
        node.await_peers(2);
        assert_eq!(http::get(&node.admin, "/healthz").status, 503);
    }
    drop(last);
    let _without_streams = start(Kind::Nats, 2, "");
    for node in &nodes {
        await_some("a cluster", || (http::get(&node.admin, "/healthz").status == 200).then_some(()));
    }
}
