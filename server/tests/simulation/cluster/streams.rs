//! Clustered streams on whole servers: channels, ingestion, deliveries across nodes and shutdown.

use super::world::{
    MILLISECOND, Message, SECOND, World, accounts, denying, hub, leaf, member, publish, routes,
};
use ringbolt_server::sim::cluster::{Host, LEAF_PORT, ROUTE_PORT, Socket};
use ringbolt_shard::auth::{AccountLink, Credential, LinkKind, Mapping, Permissions, Secret, User};
use ringbolt_shard::cluster::LinkSettings;
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::AccountLimits;
use serde_json::{Value, json};

const NODES: [Host; 3] = [0, 1, 2];

fn node(host: Host) -> LinkSettings {
    member(host, "c", &NODES)
}

impl World {
    fn start_nodes(&mut self, settings: impl Fn(Host) -> LinkSettings) {
        (0..3).for_each(|account| self.access.allow_streams(account, Some(AccountLimits::NONE)));
        self.events_per_check = 64;
        for host in NODES {
            self.disks.entry(host).or_default();
            self.start(host, &settings(host));
        }
        self.await_nodes();
    }

    pub fn await_nodes(&mut self) {
        let is_up = |world: &mut World, host| {
            let counters =
                [Counter::ClusterMetadataCurrent, Counter::ClusterNodes, Counter::ClusterNodesDown];
            counters.map(|counter| world.count(host, counter)) == [1, 3, 0] && world.status(host).routes == 8
        };
        self.until("all nodes", |world| NODES.iter().all(|&host| is_up(world, host)));
    }

    /// Returns how long it took.
    #[track_caller]
    pub fn until(&mut self, what: &str, mut is_done: impl FnMut(&mut World) -> bool) -> u64 {
        let start = self.now;
        while !is_done(self) {
            assert!(self.now.since(start) < 30 * SECOND, "timed out waiting for {what}");
            self.run(10 * MILLISECOND);
        }
        self.now.since(start)
    }

    /// Waits for `count` messages, and a little longer for any beyond them.
    #[track_caller]
    pub fn exactly(&mut self, count: usize, client: Socket) -> Vec<Message> {
        let mut all = Vec::new();
        self.until("messages", |world| {
            all.extend(world.messages(client));
            all.len() >= count
        });
        self.run(50 * MILLISECOND);
        all.extend(self.messages(client));
        assert_eq!(all.len(), count, "{all:?}");
        all
    }

    /// Sends a request on a new connection. Exactly one answer must come.
    #[track_caller]
    pub fn call(&mut self, (host, user): (Host, &str), subject: &str, body: &str) -> Value {
        let inbox = format!("inbox.{}", self.now.0);
        let request = publish(&format!("{subject} {inbox}"), "", body);
        let client = self.client(host, user, &format!("SUB {inbox} 1\r\n{request}"));
        let answer = self.exactly(1, client).remove(0).body;
        self.close(client);
        let answer: Value = serde_json::from_str(&answer).expect("JSON");
        assert!(answer["error"].is_null(), "{subject}: {answer}");
        answer
    }

    /// Creates the stream `S`, and returns its leader.
    #[track_caller]
    fn create(&mut self, user: &str, replicas: u8) -> Host {
        let config = json!({ "name": "S", "subjects": ["s.*"], "num_replicas": replicas }).to_string();
        let host = self.pick(&NODES);
        leader_of(&self.call((host, user), "$JS.API.STREAM.CREATE.S", &config))
    }

    pub fn info(&mut self, at: (Host, &str), stream: &str) -> Value {
        self.call(at, &format!("$JS.API.STREAM.INFO.{stream}"), "")
    }
}

pub fn leader_of(info: &Value) -> Host {
    info["cluster"]["leader"].as_str().and_then(|name| name[1..].parse().ok()).expect("a leader")
}

#[test]
fn a_message_is_stored_once_wherever_it_enters() {
    for mut world in World::each(4) {
        world.start(6, &hub(6));
        world.start_nodes(|host| leaf(node(host), 6));
        // A member without streams, a leaf of a node, and a leaf of that member.
        world.start(3, &node(3));
        world.start(4, &leaf(hub(4), 1));
        world.start(5, &leaf(hub(5), 3));
        world.run(2 * SECOND);
        let replicas = world.pick(&[1, 3]);
        world.create("", replicas);
        // Plain interest brings each message to every node as well.
        let listeners = NODES.map(|host| world.client(host, "", "SUB s.* 1\r\n"));
        for host in 0..7 {
            assert_eq!(world.call((host, ""), "s.x", "")["seq"], host + 1);
        }
        listeners.into_iter().for_each(|listener| drop(world.exactly(7, listener)));
        (0..4).for_each(|host| assert_eq!(world.info((host, ""), "S")["state"]["messages"], 7));
    }
}

#[test]
fn a_hubs_message_is_stored_once_after_a_mapping_of_the_leaf_cluster() {
    for mut world in World::each(2) {
        world.start(6, &hub(6));
        world.map("old.*", "s.$1");
        world.start_nodes(|host| leaf(node(host), 6));
        world.create("", 3);
        let member = world.client(0, "", "SUB s.* q 1\r\n");
        for sequence in 1..=3 {
            assert_eq!(world.call((6, ""), "old.x", "")["seq"], sequence);
        }
        world.exactly(3, member);
    }
}

#[test]
fn imported_messages_and_requests_are_handled_once() {
    for mut world in World::each(3) {
        world.access = accounts(&["A", "B"]);
        let link = |kind, pattern: &str, mapping| AccountLink {
            kind,
            from: 1,
            pattern: pattern.into(),
            to: 2,
            mapping,
            allows_trace: false,
        };
        world.access.links = vec![
            link(LinkKind::Stream, "news", Mapping::Prefix("s".into())),
            link(LinkKind::Service, "store", Mapping::To("s.asked".into())),
            link(LinkKind::Service, "info", Mapping::To("$JS.API.STREAM.INFO.S".into())),
        ];
        world.start_nodes(node);
        world.start(3, &node(3));
        world.run(2 * SECOND);
        world.create("B", 3);
        for host in 0..4 {
            world.client(host, "A", &publish("news", "", ""));
            assert_eq!(world.call((host, "A"), "store", "")["seq"], 2 * host + 2);
            assert_eq!(world.call((host, "A"), "info", "")["state"]["messages"], 2 * host + 2);
        }
    }
}

#[test]
fn consumers_deliver_and_take_acks_on_every_node() {
    for mut world in World::each(3) {
        world.start_nodes(node);
        world.create("", 3);
        let bodies: Vec<String> = (0..20).map(|number| number.to_string().repeat(1000)).collect();
        world.client(0, "", &bodies.iter().map(|body| publish("s.x", "", body)).collect::<String>());
        for (host, pushes) in NODES.into_iter().flat_map(|host| [(host, false), (host, true)]) {
            let name = format!("{pushes}{host}");
            let config = json!({
                "durable_name": name, "ack_policy": "all", "deliver_subject": if pushes { &name } else { "" },
            });
            let body = json!({ "stream_name": "S", "config": config }).to_string();
            world.call((host, ""), &format!("$JS.API.CONSUMER.CREATE.S.{name}"), &body);
            // The pull travels on a channel, and may arrive before the interest in its inbox.
            let pull = publish(&format!("$JS.API.CONSUMER.MSG.NEXT.S.{name} {name}"), "", "20");
            let client =
                world.client(host, "", &format!("SUB {name} 1\r\n{}", if pushes { "" } else { &pull }));
            let messages = world.exactly(20, client);
            assert!(
                messages.iter().zip(&bodies).all(|(got, body)| got.body == *body && got.subject == "s.x")
            );
            world.say(client, &publish(&format!("{} {name}", messages[19].reply), "", "+ACK"));
            world.exactly(1, client);
            let info = world.call((host, ""), &format!("$JS.API.CONSUMER.INFO.S.{name}"), "");
            assert_eq!(info["ack_floor"]["stream_seq"], 20);
        }
    }
}

#[test]
fn consumers_wait_for_a_slow_reader_on_another_node() {
    for mut world in World::each(2) {
        world.start_nodes(node);
        // Simulated outboxes are smaller than a channel's queue, so the backlog is kept short.
        let created = world.call((0, ""), "$JS.API.STREAM.CREATE.S", r#"{"name":"S","max_msgs":20}"#);
        let (leader, pushes) = (leader_of(&created), world.seed % 2 == 0);
        let config = json!({ "durable_name": "C", "deliver_subject": if pushes { "slow" } else { "" } });
        let body = json!({ "stream_name": "S", "config": config }).to_string();
        world.call((leader, ""), "$JS.API.CONSUMER.CREATE.S.C", &body);
        let pull = publish("$JS.API.CONSUMER.MSG.NEXT.S.C slow", "", "200");
        let text = format!("SUB slow 1\r\n{}", if pushes { "" } else { &pull });
        let [reader, publisher] = [world.client((leader + 1) % 3, "", &text), world.client(leader, "", "")];
        // Three times the reader's outbox.
        (0..20).for_each(|_| world.say(publisher, &publish("S", "", &"x".repeat(4000)).repeat(10)));
        world.run(SECOND);
        assert!(!world.is_closed(reader));
        world.until("the last message", |world| world.text(reader).contains("$JS.ACK.S.C.1.200."));
    }
}

#[test]
fn a_durable_group_spans_nodes_and_outlives_its_leader() {
    const JOIN: &str = "SUB jobs w;ack;durable;replicas=3;inflight=100 1\r\nSUB done 2\r\nPUB done 0\r\n\r\n";
    for mut world in World::each(3) {
        world.start_nodes(node);
        let join = |world: &mut World, host, text: &str| {
            let member = world.client(host, "", text);
            world.exactly(1, member);
            world.say(member, "UNSUB 2\r\n");
            member
        };
        // This group leaves the dead letters with one replica.
        join(&mut world, 0, &JOIN.replace("jobs w", "other v").replace("replicas=3", "replicas=1"));
        let members = NODES.map(|host| join(&mut world, host, JOIN));
        let outsiders = NODES.map(|host| world.client(host, "", "SUB $GROUP.> 1\r\nSUB $GROUP.w w 2\r\n"));
        world.client(1, "", &publish("jobs", "", "job").repeat(60));
        world.run(SECOND);
        let shares = members.map(|member| world.messages(member));
        assert!(shares.iter().all(|share| !share.is_empty()) && shares.iter().flatten().count() == 60);
        for (member, share) in members.into_iter().zip(shares) {
            let settle =
                |(job, index): (&Message, _)| publish(&job.reply, "", if index == 0 { "+TERM" } else { "" });
            world.say(member, &share.iter().zip(0..).map(settle).collect::<String>());
            world.close(member);
        }
        assert!(outsiders.iter().all(|&outsider| world.messages(outsider).is_empty()));
        world.until("acks", |world| world.info((0, ""), "GROUP_w")["state"]["messages"] == 0);
        world.call((2, ""), "jobs", "kept");
        let leader = leader_of(&world.info((0, ""), "GROUP_w"));
        world.kill(leader);
        let member = world.client((leader + 1) % 3, "", "SUB jobs w;ack;durable;replicas=3 1\r\n");
        assert_eq!(world.exactly(1, member)[0].body, "kept");
        world.run(SECOND);
        let letters = world.info(((leader + 1) % 3, ""), "DEAD_LETTERS");
        assert!(letters["state"]["messages"] == 3 && letters["config"]["num_replicas"] == 3, "{letters}");
    }
}

#[test]
fn a_group_with_fewer_replicas_than_asked_is_refused() {
    let mut world = World::new(0);
    world.start_nodes(node);
    world.client(0, "", "SUB jobs w;ack;durable;replicas=1 1\r\n");
    world.run(SECOND);
    let client = world.client(1, "", "SUB jobs w;ack;durable;replicas=3 1\r\n");
    world.until("the refusal", |world| world.text(client).contains("fewer replicas"));
}

#[test]
fn a_user_who_may_not_update_the_dead_letters_cannot_replicate_them_by_joining() {
    let mut world = World::new(0);
    world.access = accounts(&["A", "B"]);
    let permissions =
        Some(Permissions { publish: denying("$JS.API.STREAM.UPDATE.>"), ..Permissions::default() });
    world.access.add_user(User { permissions, ..User::new("u", Credential::Password(Secret::new("p")), 1) });
    world.start_nodes(node);
    world.client(0, "u", "SUB other v;ack;durable;replicas=1 1\r\n");
    world.run(SECOND);
    let client = world.client(1, "u", "SUB jobs w;ack;durable;replicas=3 1\r\n");
    world.until("the refusal", |world| world.text(client).contains("may not update"));
}

#[test]
fn a_member_joins_a_known_group_while_the_majority_is_down() {
    const JOIN: &str = "SUB jobs w;ack;durable;replicas=3 1\r\nSUB done 2\r\nPUB done 0\r\n\r\n";
    let mut world = World::new(0);
    world.start_nodes(node);
    let first = world.client(1, "", JOIN);
    world.exactly(1, first);
    (1..3).for_each(|host| world.kill(host));
    let member = world.client(0, "", JOIN);
    assert!(world.until("the join", |world| !world.messages(member).is_empty()) < 4 * SECOND);
    (1..3).for_each(|host| world.start(host, &node(host)));
    world.await_nodes();
    world.call((0, ""), "jobs", "job");
    assert_eq!(world.exactly(1, member)[0].body, "job");
}

#[test]
fn a_node_that_lacks_the_account_does_not_keep_the_leadership() {
    let mut world = World::new(0);
    world.access = accounts(&["A", "B"]);
    world.start_nodes(node);
    let leader = world.create("B", 3);
    world.kill(leader);
    world.access.allow_streams(2, None);
    world.start(leader, &node(leader));
    world.await_nodes();
    for _ in 0..4 {
        world.run(SECOND);
        world.call(((leader + 1) % 3, "B"), "s.x", "");
        world.call(((leader + 1) % 3, "B"), "$JS.API.STREAM.LEADER.STEPDOWN.S", "");
    }
}

#[test]
fn a_stopping_node_hands_over_leadership_and_all_nodes_can_stop() {
    for mut world in World::each(4) {
        world.start_nodes(node);
        let leader = world.create("", 3);
        let others = [1, 2].map(|step| (leader + step) % 3);
        world.call((leader, ""), "s.x", "");
        if world.seed % 2 == 0 {
            world.drain(leader);
        } else {
            world.lame_duck(leader);
        }
        assert!(world.until("the stop", |world| !world.is_running(leader)) < 2 * SECOND);
        let start = world.now;
        assert_eq!(world.call((others[0], ""), "s.x", "")["seq"], 2);
        assert!(world.now.since(start) < 150 * MILLISECOND, "no election timeout has passed");
        others.into_iter().for_each(|host| world.drain(host));
        assert!(
            world.until("the stop", |world| others.iter().all(|&host| !world.is_running(host))) < 3 * SECOND
        );
        world.start_nodes(node);
        assert_eq!(world.call((leader, ""), "s.x", "")["seq"], 3);
    }
}

#[test]
fn a_restarted_node_knows_new_streams_before_it_accepts_clients() {
    for mut world in World::each(4) {
        world.shards_max = 1;
        world.start_nodes(node);
        world.kill(2);
        world.until("the loss", |world| (0..2).all(|host| world.count(host, Counter::ClusterNodesDown) == 1));
        world.run(SECOND);
        world.call((0, ""), "$JS.API.STREAM.CREATE.S", r#"{"name":"S","num_replicas":2}"#);
        world.start(2, &node(2));
        world.until("the start", |world| world.count(2, Counter::ClusterStarted) > 0);
        assert_eq!(world.call((2, ""), "S", "")["seq"], 1);
    }
}

#[test]
fn channels_return_soon_after_a_partition() {
    for mut world in World::each(2) {
        world.start_nodes(node);
        let leader = world.create("", 3);
        let channels = NODES.map(|host| world.count(host, Counter::ClusterChannels));
        for host in NODES {
            world.cut(host, leader);
            world.cut(leader, host);
        }
        let nanos = world.pick(&[5, 20]) * SECOND;
        world.run(nanos);
        assert_eq!(world.count(leader, Counter::ClusterChannels), 0);
        assert_eq!(world.call(((leader + 1) % 3, ""), "s.x", "")["seq"], 1);
        world.heal();
        let are_back =
            |world: &mut World| NODES.map(|host| world.count(host, Counter::ClusterChannels)) == channels;
        assert!(world.until("the channels", are_back) < 3 * SECOND);
        world.await_nodes();
        assert_eq!(world.call((leader, ""), "s.x", "")["seq"], 2);
    }
}

#[test]
fn frames_need_the_login_of_a_route() {
    let mut world = World::new(1);
    world.start_nodes(|host| {
        let mut settings = node(host);
        let routes = routes(&mut settings);
        routes.access.add_user(User::new("u", Credential::Password(Secret::new("p")), 0));
        (routes.login.user, routes.login.password) = ("u".into(), "p".into());
        settings
    });
    let mut connect = |port, pass, cluster, serial, frame: &str| {
        let channel = json!({ "node": 7, "number": 0, "serial": serial });
        let login = json!({ "user": "u", "pass": pass, "cluster": cluster, "stream_channel": channel });
        let socket = world.connect(0, port);
        world.say(socket, &format!("CONNECT {login}\r\nPING\r\n"));
        world.say(socket, frame);
        (socket, (world.is_closed(socket), world.count(0, Counter::ClusterInvalidFrames)))
    };
    let frame = "\x04\0\0\0~~\r\n";
    for (port, pass, cluster) in [(ROUTE_PORT, "x", "c"), (ROUTE_PORT, "p", "d"), (LEAF_PORT, "p", "d")] {
        assert_eq!(connect(port, pass, cluster, 1, frame).1, (true, 0));
    }
    assert_eq!(connect(ROUTE_PORT, "p", "c", 1, "~~~~").1, (true, 0), "the frame is too long");
    let (first, outcome) = connect(ROUTE_PORT, "p", "c", 2, frame);
    assert_eq!((outcome, connect(ROUTE_PORT, "p", "c", 3, frame).1), ((false, 1), (false, 2)));
    assert!(world.is_closed(first), "the later connection replaces it");
}

#[test]
fn a_copy_of_a_store_gets_no_route_to_the_original() {
    let mut world = World::new(0);
    world.start_nodes(node);
    let copy = world.disks[&0].clone();
    world.disks.insert(3, copy);
    world.start(3, &member(3, "c", &[0]));
    world.run(SECOND);
    assert!(world.logged("copy of the same store") > 0 && world.status(3).peers == 0);
}

#[test]
fn a_node_without_its_hub_hands_over_its_streams() {
    for mut world in World::each(2) {
        world.start(6, &hub(6));
        // Only node 2 has a hub that exists.
        world.start_nodes(|host| {
            let mut settings = leaf(node(host), 4 + host);
            settings.leaf_remotes[0].migrate_nanos = Some(SECOND);
            settings
        });
        if world.create("", 3) == 2 {
            world.call((0, ""), "$JS.API.STREAM.LEADER.STEPDOWN.S", "");
        }
        world.run(5 * SECOND);
        assert_eq!(leader_of(&world.info((0, ""), "S")), 2);
    }
}

#[test]
fn no_cluster_forms_while_a_route_leads_to_a_nats_server_with_jetstream() {
    for mut world in World::each(2) {
        world.disks.entry(0).or_default();
        world.start(0, &node(0));
        let peer = world.connect(0, ROUTE_PORT);
        world.say(
            peer,
            "CONNECT {}\r\nINFO {\"server_id\":\"F\",\"server_name\":\"f\",\"jetstream\":true}\r\n",
        );
        for host in [1, 2] {
            world.disks.entry(host).or_default();
            world.start(host, &node(host));
        }
        world.run(8 * SECOND);
        assert_eq!(NODES.map(|host| world.count(host, Counter::ClusterMetadataCurrent)), [0; 3]);
        assert_eq!(world.logged("route peer \"f\" is a nats-server with JetStream"), 1);
        world.close(peer);
        world.await_nodes();
    }
}
