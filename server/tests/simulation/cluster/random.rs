//! Random topologies, clients and faults. At all times no message is duplicated or reordered. Once the faults
//! end, links and interest converge, and each message reaches every subscription and one member per group.

use super::world::{MILLISECOND, SECOND, World, gateways, hub, leaf, member, publish, routes, with_gateways};
use ringbolt_protocol::subject::matches;
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_shard::cluster::{LinkSettings, Liveness, Role};
use ringbolt_shard::metrics::Counter;
use std::collections::{BTreeMap, BTreeSet};

const SUBJECTS: [&str; 4] = ["a.x", "a.y", "b.x", "c"];
const PATTERNS: [&str; 7] = ["a.x", "a.y", "b.x", "c", "a.*", "*.x", ">"];

/// Short, so that faults outlast it.
const LIVENESS: Liveness =
    Liveness { handshake_nanos: SECOND, ping_interval_nanos: SECOND, pings_max: 1, send_stall_nanos: None };

struct Subscription {
    client: Socket,
    pattern: &'static str,
    group: &'static str,
    is_active: bool,
}

struct Run {
    world: World,
    /// By host: the settings, and the hosts of its cluster.
    servers: Vec<(LinkSettings, std::ops::Range<Host>)>,
    /// If set, a cluster without a hub joins these, of which one host each is given.
    supercluster: Option<Vec<(&'static str, Host)>>,
    clients: Vec<(Socket, Host)>,
    /// By subscription id.
    subscriptions: Vec<Subscription>,
    /// By message number: publisher, subject and header.
    published: Vec<(Socket, &'static str, &'static str)>,
    /// Message numbers with a subscription id or a group name.
    delivered: BTreeSet<(usize, String)>,
    latest: BTreeMap<(usize, (Socket, &'static str, &'static str)), usize>,
}

impl Run {
    fn new(world: World) -> Run {
        let (servers, clients, subscriptions, published, delivered, latest) = Default::default();
        Run { world, servers, supercluster: None, clients, subscriptions, published, delivered, latest }
    }

    /// Adds a cluster in which each server knows an earlier one, or all.
    fn add_cluster(
        &mut self,
        size: usize,
        name: &'static str,
        pool_sizes: &[u16],
        hubs: &[Host],
    ) -> Vec<Host> {
        let hosts = self.servers.len() as Host..(self.servers.len() + size) as Host;
        let all: Vec<Host> = hosts.clone().collect();
        for (place, &host) in all.iter().enumerate() {
            let seeds = if self.world.below(size) == 0 {
                all.clone()
            } else {
                vec![self.world.pick(&all[..place.max(1)])]
            };
            let mut settings = if size == 1 { hub(host) } else { member(host, name, &seeds) };
            if size > 1 {
                routes(&mut settings).pool_size = self.world.pick(pool_sizes);
                routes(&mut settings).liveness = LIVENESS;
            }
            if !hubs.is_empty() {
                settings = leaf(settings, self.world.pick(hubs));
                settings.leaf_remotes[0].liveness = LIVENESS;
            } else if let Some(earlier) = &self.supercluster {
                let seed = (!earlier.is_empty()).then(|| self.world.pick(earlier));
                settings = with_gateways(settings, (host, name), seed.as_slice());
                gateways(&mut settings).liveness = LIVENESS;
            }
            settings.leaf_listener.iter_mut().for_each(|listener| listener.liveness = LIVENESS);
            self.world.start(host, &settings);
            self.servers.push((settings, hosts.clone()));
        }
        self.supercluster.iter_mut().filter(|_| hubs.is_empty()).for_each(|own| own.push((name, all[0])));
        all
    }

    fn hosts(&self) -> std::ops::Range<Host> {
        0..self.servers.len() as Host
    }

    fn total(&mut self, counter: Counter) -> u64 {
        self.hosts().map(|host| self.world.count(host, counter)).sum()
    }

    fn is_connected(&self) -> bool {
        let pool_size = |host: Host| {
            self.servers[usize::from(host)].0.routes.as_ref().map_or(0, |routes| routes.pool_size)
        };
        let leaves = self.servers.iter().map(|(settings, _)| 2 * settings.leaf_remotes.len()).sum::<usize>();
        let clusters = self.supercluster.as_ref().map_or(0, Vec::len);
        let outbound = |settings: &LinkSettings| settings.gateways.as_ref().map_or(0, |_| clusters - 1);
        let inbound =
            self.hosts().flat_map(|host| self.world.links(host)).filter(|link| link.role == Role::Inbound);
        self.hosts().zip(&self.servers).all(|(host, (settings, cluster))| {
            let sizes = cluster
                .clone()
                .filter(|&other| other != host)
                .map(|other| (pool_size(host), pool_size(other)));
            let routes: u16 =
                sizes.map(|(own, other)| if own.min(other) == 0 { 1 } else { own.max(other) + 1 }).sum();
            let status = self.world.status(host);
            (status.peers, status.routes) == (cluster.len() - 1, routes.into())
                && status.name == self.world.status(cluster.start).name
                && status.gateways.len() == outbound(settings)
        }) && inbound.count() == self.servers.iter().map(|(settings, _)| outbound(settings)).sum::<usize>()
            && self.hosts().map(|host| self.world.status(host).leaves).sum::<usize>() == leaves
    }

    fn converge(&mut self) {
        self.world.heal();
        for _ in 0..40 {
            self.world.run(SECOND / 2);
            self.world.settle();
            if self.is_connected() {
                return self.collect();
            }
        }
        panic!("no convergence: {:#?}", self.hosts().map(|host| self.world.status(host)).collect::<Vec<_>>());
    }

    fn change_interest(&mut self) {
        if self.clients.len() < 2 || self.world.below(4) == 0 {
            let host = self.world.below(self.servers.len()) as Host;
            return self.clients.push((self.world.client(host, "", ""), host));
        }
        let (client, sid) = (self.world.pick(&self.clients).0, self.subscriptions.len());
        match self.world.below(12) {
            0 => self.disconnect(|socket, _| socket == client),
            1..4 if sid > 0 => {
                let sid = self.world.below(sid);
                self.subscriptions[sid].is_active = false;
                self.world.write(self.subscriptions[sid].client, format!("UNSUB {sid}\r\n").as_bytes());
            }
            _ => {
                let groups = if self.world.seed % 4 == 1 { &[""][..] } else { &["", "", "q", "r"] };
                let (pattern, group) = (self.world.pick(&PATTERNS), self.world.pick(groups));
                self.subscriptions.push(Subscription { client, pattern, group, is_active: true });
                self.world.write(client, format!("SUB {pattern} {group} {sid}\r\n").as_bytes());
            }
        }
    }

    fn disconnect(&mut self, which: impl Fn(Socket, Host) -> bool) {
        for (client, _) in self.clients.extract_if(.., |&mut (socket, host)| which(socket, host)) {
            self.world.close(client);
            self.subscriptions
                .iter_mut()
                .for_each(|subscription| subscription.is_active &= subscription.client != client);
        }
    }

    fn publish_burst(&mut self) {
        if self.clients.is_empty() {
            return;
        }
        let (client, subject) = (self.world.pick(&self.clients).0, self.world.pick(&SUBJECTS));
        let header = self.world.pick(&["", "", "", "A: b", "Ringbolt-Priority: high"]);
        let subjects = format!("{subject}{}", self.world.pick(&["", "", " reply"]));
        for _ in 0..=self.world.below(6) {
            let width = self.world.pick(&[0, 0, 0, 0, 0, 40, 600, 1500]);
            self.world.write(
                client,
                publish(&subjects, header, &format!("{:<width$}", self.published.len())).as_bytes(),
            );
            self.published.push((client, subject, header));
        }
    }

    fn fault(&mut self) {
        let [one, other] = [(); 2].map(|()| self.world.below(self.servers.len()) as Host);
        match self.world.below(5) {
            0 => self.world.cut(one, other),
            1 => self.hosts().for_each(|host| {
                [(one, host), (host, one)].into_iter().for_each(|(from, to)| self.world.cut(from, to));
            }),
            2 => {
                self.disconnect(|_, host| host == one);
                self.world.kill(one);
                self.world.start(one, &self.servers[usize::from(one)].0);
            }
            _ => self.world.heal(),
        }
    }

    fn churn(&mut self, steps: usize) {
        for _ in 0..steps {
            self.change_interest();
            self.publish_burst();
            let nanos = self.world.pick(&[0, 0, 50_000, MILLISECOND]);
            self.world.run(nanos);
        }
        self.collect();
    }

    fn recipient(&self, sid: usize) -> String {
        Some(self.subscriptions[sid].group)
            .filter(|group| !group.is_empty())
            .map_or(sid.to_string(), str::to_owned)
    }

    fn collect(&mut self) {
        for (client, _) in self.clients.clone() {
            for message in self.world.messages(client) {
                let [number, sid] =
                    [&message.body, &message.sid].map(|text| text.parse::<usize>().expect("a number"));
                let flow = self.published[number];
                assert!(
                    flow.1 == message.subject && matches(self.subscriptions[sid].pattern, flow.1),
                    "{message:?}"
                );
                assert!(self.delivered.insert((number, self.recipient(sid))), "duplicate {message:?}");
                let is_ordered = self.latest.insert((sid, flow), number) < Some(number);
                assert!(is_ordered || !self.subscriptions[sid].group.is_empty(), "reordered {message:?}");
            }
        }
    }

    fn check_delivery(&mut self) {
        let first = self.published.len();
        (0..12).for_each(|_| self.publish_burst());
        self.collect();
        let mut expected = BTreeSet::new();
        for (sid, subscription) in self.subscriptions.iter().enumerate().filter(|(_, own)| own.is_active) {
            let numbers = (first..self.published.len())
                .filter(|&number| matches(subscription.pattern, self.published[number].1));
            expected.extend(numbers.map(|number| (number, self.recipient(sid))));
        }
        let delivered = self.delivered.split_off(&(first, String::new()));
        assert_eq!(expected.symmetric_difference(&delivered).next(), None, "missing or unexpected");
    }

    /// Each server knows exactly the interest of the others.
    fn check_interest(&mut self) {
        // A request that has crossed a gateway stands in for the interest in its reply for two seconds.
        self.world.run(if self.supercluster.is_some() { 3 * SECOND } else { 0 });
        let host_of =
            |client| self.clients.iter().find(|(socket, _)| *socket == client).map(|(_, host)| *host);
        for host in self.hosts() {
            let remote =
                self.subscriptions.iter().filter(|own| own.is_active && host_of(own.client) != Some(host));
            let expected: BTreeSet<_> =
                remote.map(|own| (own.pattern.to_owned(), own.group.to_owned())).collect();
            let known = self.world.links(host).into_iter().flat_map(|link| link.interest);
            let known = known.map(|(_, pattern, group)| (pattern, group.unwrap_or_default()));
            assert_eq!(
                known
                    .filter(|(pattern, _)| !pattern.starts_with("$LDS.") && pattern != "_GR_.>")
                    .collect::<BTreeSet<_>>(),
                expected,
                "n{host}"
            );
        }
    }

    fn run(&mut self, faults: usize) {
        self.converge();
        self.churn(30 + self.servers.len());
        self.check_delivery();
        for _ in 0..faults {
            self.fault();
            self.churn(5);
            let nanos = self.world.pick(&[MILLISECOND, SECOND, 3 * SECOND]);
            self.world.run(nanos);
        }
        self.converge();
        let lost = self.total(Counter::LinksLost);
        self.check_interest();
        self.check_delivery();
        self.disconnect(|_, _| true);
        self.world.run(2 * SECOND);
        self.check_interest();
        assert_eq!(self.total(Counter::LinksLost), lost, "links flap");
        assert_eq!(self.world.logged("Loop detected"), 0);
        if self.hosts().flat_map(|host| self.world.links(host)).all(|link| link.role == Role::Route) {
            // A router keeps the freed nodes of its trie.
            let spare = 192 * self.world.shards_max * self.servers.len();
            assert!(self.total(Counter::MemoryInterest) <= spare as u64, "interest has leaked");
        }
    }
}

#[test]
fn clusters_converge_after_partitions_and_restarts() {
    for mut run in World::each(9).map(Run::new) {
        let (size, name) = (2 + run.world.below(4), run.world.pick(&["c", "c", ""]));
        run.add_cluster(size, name, &[0, 1, 3, 3], &[]);
        run.run(6);
    }
}

#[test]
fn trees_of_leaf_nodes_converge_after_partitions_and_restarts() {
    for mut run in World::each(9).map(Run::new) {
        let size = 1 + run.world.below(3);
        let mut hubs = vec![run.add_cluster(size, "hub", &[0, 2], &[])];
        for name in ["x", "y", "z"] {
            let (size, parent) = (run.world.pick(&[1, 1, 2]), run.world.below(hubs.len()));
            hubs.push(run.add_cluster(size, name, &[0, 2], &hubs[parent]));
        }
        run.run(6);
    }
}

#[test]
fn superclusters_with_leaf_nodes_converge_after_partitions_and_restarts() {
    for mut run in World::each(9).map(Run::new) {
        run.supercluster = Some(Vec::new());
        for (name, edge) in [("a", "x"), ("b", "y"), ("c", "z")] {
            let [size, leaves] = [3, 2].map(|bound| run.world.below(bound));
            let hubs = run.add_cluster(1 + size, name, &[0, 2], &[]);
            if leaves > 0 {
                let size = run.world.pick(&[1, 1, 2]);
                run.add_cluster(size, edge, &[0, 2], &hubs);
            }
        }
        run.run(6);
    }
}

#[test]
fn sixty_four_servers_form_a_mesh_with_few_dials() {
    for mut run in World::each(1).take(4).map(Run::new) {
        (run.world.events_per_check, run.world.shards_max) = (1000, 2);
        // The clients read only after a whole round.
        run.world.outbox_bytes_max = 4 << 20;
        // The seed also selects the budgets, and the smallest would take minutes here.
        run.world.seed = run.world.seed * 3 + 2;
        run.add_cluster(64, "c", &[0, 0, 0, 2], &[]);
        run.converge();
        let (dials, connections) = (run.total(Counter::LinkDials), run.total(Counter::Routes) / 2);
        assert!(dials <= 2 * connections, "{dials} dials for {connections} connections");
        run.run(2);
    }
}

#[test]
#[should_panic(expected = "missing or unexpected")]
fn the_oracle_notices_lost_messages() {
    let mut run = Run::new(World::new(1));
    run.add_cluster(2, "c", &[0], &[]);
    run.converge();
    run.churn(60);
    run.world.cut(0, 1);
    run.world.cut(1, 0);
    run.check_delivery();
}
