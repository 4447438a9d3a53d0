//! Streams across gateways. Each cluster has its own metadata, and clients name a stream wherever it is.

use super::peers::LEAF_LOGIN;
use super::world::{
    MILLISECOND, SECOND, World, accounts, denying, gateways, hub, leaf, member, publish, with_gateways,
};
use ringbolt_server::sim::cluster::{Host, LEAF_PORT, Socket};
use ringbolt_shard::auth::{Credential, Permissions, Secret, User};
use ringbolt_shard::cluster::LinkSettings;
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::AccountLimits;
use serde_json::{Value, json};

const EAST: [Host; 3] = [0, 1, 2];
const WEST: [Host; 3] = [3, 4, 5];
/// A cluster of one server without streams.
const PLAIN: Host = 6;

fn node(host: Host) -> LinkSettings {
    let (name, own, other) = if host < 3 { ("east", EAST, ("west", 3)) } else { ("west", WEST, ("east", 0)) };
    with_gateways(member(host, name, &own), (host, name), &[other])
}

impl World {
    fn start_regions(&mut self) {
        (0..2).for_each(|account| self.access.allow_streams(account, Some(AccountLimits::NONE)));
        (self.events_per_check, self.shards_max) = (256, 2);
        for host in 0..6 {
            self.disks.entry(host).or_default();
            self.start(host, &node(host));
        }
        self.start(PLAIN, &with_gateways(hub(PLAIN), (PLAIN, "plain"), &[("east", 0)]));
        self.await_regions();
    }

    fn await_regions(&mut self) {
        self.until("all nodes and gateways", |world| {
            (0..=PLAIN).all(|host| world.status(host).gateways.len() == 2)
                && (0..6).all(|host| {
                    [Counter::ClusterMetadataCurrent, Counter::ClusterNodes].map(|own| world.count(host, own))
                        == [1, 3]
                        && world.status(host).routes == 8
                })
        });
        self.run(2 * SECOND);
    }

    fn separate(&mut self) {
        for (one, other) in EAST.into_iter().flat_map(|one| [3, 4, 5, PLAIN].map(|other| (one, other))) {
            self.cut(one, other);
            self.cut(other, one);
        }
        self.until("the gateways to close", |world| {
            WEST.iter().all(|&host| world.status(host).gateways.len() == 1)
        });
        self.until("the gateways to close", |world| {
            EAST.iter().all(|&host| world.status(host).gateways.is_empty())
        });
    }

    /// The answer to an API call on a new connection to one of `hosts`, which may be an error.
    #[track_caller]
    fn api(&mut self, hosts: &[Host], call: &str, body: &Value) -> Value {
        let subject = if call.starts_with('$') { call.to_owned() } else { format!("$JS.API.{call}") };
        let (host, inbox) = (self.pick(hosts), format!("inbox.{}", self.now.0));
        let request = publish(&format!("{subject} {inbox}"), "", &body.to_string());
        let client = self.client(host, "", &format!("SUB {inbox} 1\r\n{request}"));
        let answer = self.exactly(1, client).remove(0).body;
        self.close(client);
        serde_json::from_str(&answer).expect("JSON")
    }

    #[track_caller]
    fn add_stream(&mut self, hosts: &[Host], config: &Value) -> Value {
        self.api(hosts, &format!("STREAM.CREATE.{}", config["name"].as_str().expect("a name")), config)
    }

    #[track_caller]
    fn describe(&mut self, hosts: &[Host], name: &str) -> Value {
        self.api(hosts, &format!("STREAM.INFO.{name}"), &json!({}))
    }
}

fn orders() -> Value {
    json!({ "name": "ORDERS", "subjects": ["orders.*"], "num_replicas": 3 })
}

fn error_of(answer: &Value) -> u64 {
    answer["error"]["err_code"].as_u64().unwrap_or(0)
}

#[test]
fn pipelined_gets_pulls_and_acks_reach_their_stream_from_any_cluster() {
    /// More than a short turn passes on.
    const COUNT: usize = 200;
    for mut world in World::each(2) {
        world.start_regions();
        world.add_stream(&EAST, &json!({ "name": "ORDERS", "subjects": ["orders.*"], "allow_direct": true }));
        let config = json!({ "durable_name": "C", "ack_policy": "explicit" });
        world.api(&EAST, "CONSUMER.CREATE.ORDERS.C", &json!({ "stream_name": "ORDERS", "config": config }));
        world.run(SECOND);
        for host in [EAST[0], WEST[0]] {
            let client = world.client(host, "", &format!("SUB in.{host} 1\r\n"));
            let mut ask = |subject: &str, body: &str| {
                world.say(client, &publish(&format!("{subject} in.{host}"), "", body).repeat(COUNT));
                world.exactly(COUNT, client)
            };
            ask("orders.new", "order");
            assert!(ask("$JS.API.DIRECT.GET.ORDERS.orders.new", "").iter().all(|got| got.body == "order"));
            let stored = ask("$JS.API.STREAM.MSG.GET.ORDERS", r#"{"seq":1}"#);
            assert!(stored.iter().all(|got| got.body.contains("orders.new")));
            let deliveries = ask("$JS.API.CONSUMER.MSG.NEXT.ORDERS.C", "1");
            let acks: String =
                deliveries.iter().map(|delivery| publish(&delivery.reply, "", "+ACK")).collect();
            world.say(client, &acks);
        }
        world.run(SECOND);
        let info = world.api(&EAST, "CONSUMER.INFO.ORDERS.C", &json!({}));
        assert_eq!(info["ack_floor"]["stream_seq"], 2 * COUNT);
    }
}

#[test]
fn every_server_uses_a_stream_by_its_name() {
    for mut world in World::each(2) {
        world.start_regions();
        assert_eq!(world.add_stream(&EAST, &orders())["cluster"]["name"], "east");
        // The interest in each reply is still on its way.
        world.stall_interest(true);
        for host in 0..=PLAIN {
            assert_eq!(world.call((host, ""), "orders.new", "")["seq"], host + 1);
        }
        assert_eq!(world.describe(&WEST, "ORDERS")["state"]["messages"], 7);
        world.stall_interest(false);
        assert_eq!(
            world.add_stream(&WEST, &orders())["cluster"]["name"],
            "east",
            "creating it again finds it"
        );
        assert_eq!(
            world.api(&WEST, "STREAM.NAMES", &json!({ "subject": "orders.new" }))["streams"],
            json!(["ORDERS"])
        );
        assert_eq!(
            error_of(&world.add_stream(&WEST, &json!({ "name": "TWIN", "subjects": ["orders.>"] }))),
            10065
        );
        let consumer =
            json!({ "stream_name": "ORDERS", "config": { "durable_name": "C", "ack_policy": "explicit" } });
        assert_eq!(world.api(&WEST, "CONSUMER.CREATE.ORDERS.C", &consumer)["num_pending"], 7);
        for host in 0..=PLAIN {
            let pull = publish(&format!("$JS.API.CONSUMER.MSG.NEXT.ORDERS.C in.{host}"), "", "1");
            let client = world.client(host, "", &format!("SUB in.{host} 1\r\n{pull}"));
            let delivery = world.exactly(1, client).remove(0);
            assert_eq!(delivery.subject, "orders.new");
            world.say(client, &publish(&format!("{} in.{host}", delivery.reply), "", "+ACK"));
            assert_eq!(world.exactly(1, client)[0].headers, "");
        }
        assert_eq!(world.api(&[PLAIN], "CONSUMER.INFO.ORDERS.C", &json!({}))["ack_floor"]["stream_seq"], 7);
        let placed = json!({ "name": "PLACED", "placement": { "cluster": "west" } });
        assert_eq!(world.add_stream(&EAST, &placed)["cluster"]["name"], "west");
        assert_eq!(world.api(&EAST, "$JS.west.API.STREAM.NAMES", &json!({}))["streams"], json!(["PLACED"]));
        let moved = json!({ "name": "PLACED", "placement": { "cluster": "east" } });
        assert_eq!(error_of(&world.api(&EAST, "STREAM.UPDATE.PLACED", &moved)), 10052);
        assert_eq!(world.api(&WEST, "STREAM.DELETE.ORDERS", &json!({}))["success"], true);
        assert_eq!(error_of(&world.describe(&WEST, "ORDERS")), 10059);
        assert_eq!(world.add_stream(&WEST, &orders())["cluster"]["name"], "west");
    }
}

#[test]
fn the_streams_of_an_unreachable_cluster_are_unavailable_and_mirrors_resume() {
    for mut world in World::each(2) {
        world.start_regions();
        world.add_stream(&EAST, &orders());
        world.add_stream(&EAST, &json!({ "name": "GONE" }));
        world
            .add_stream(&WEST, &json!({ "name": "COPY", "mirror": { "name": "ORDERS" }, "num_replicas": 3 }));
        world.add_stream(&WEST, &json!({ "name": "ALL", "sources": [{ "name": "ORDERS" }] }));
        let add_and_await = |world: &mut World, total: u64| {
            world.client(1, "", &publish("orders.new", "", "").repeat(50));
            for name in ["COPY", "ALL"] {
                world.until(name, |world| world.describe(&WEST, name)["state"]["messages"] == total);
            }
        };
        add_and_await(&mut world, 50);
        world.separate();
        // This node has no file, and hears of the streams from the others.
        world.kill(5);
        world.start(5, &node(5));
        world.run(5 * SECOND);
        for host in WEST {
            assert_eq!(error_of(&world.describe(&[host], "ORDERS")), 10008);
            assert_eq!(error_of(&world.add_stream(&[host], &orders())), 10008);
            assert_eq!(
                error_of(&world.add_stream(&[host], &json!({ "name": "T", "subjects": ["orders.a"] }))),
                10065
            );
            assert_eq!(world.count(host, Counter::RemoteStreamsUnreachable), 2);
        }
        world.client(0, "", &publish("orders.new", "", "").repeat(50));
        assert_eq!(world.api(&EAST, "STREAM.DELETE.GONE", &json!({}))["success"], true);
        for (hosts, name) in [(EAST, "east"), (WEST, "west")] {
            let config = json!({ "name": name, "num_replicas": 3 });
            assert_eq!(world.add_stream(&hosts, &config)["cluster"]["name"], name);
            assert_eq!(world.call((hosts[1], ""), name, "")["seq"], 1);
        }
        world.heal();
        world.await_regions();
        add_and_await(&mut world, 150);
        for host in WEST {
            assert_eq!(error_of(&world.describe(&[host], "GONE")), 10059);
            assert_eq!(
                [Counter::RemoteStreams, Counter::StreamConflicts].map(|own| world.count(host, own)),
                [2, 0]
            );
        }
    }
}

#[test]
fn an_ordered_consumer_from_another_cluster_gets_its_first_deliveries() {
    for mut world in World::each(4) {
        world.start_regions();
        world.add_stream(&EAST, &orders());
        world.client(0, "", &publish("orders.new", "", "").repeat(5));
        // At first, all gateways of a cluster lead to the same node.
        world.separate();
        world.heal();
        world.await_regions();
        for host in WEST {
            // The nodes of the stream learn of the subscription at different times.
            world.delays = WEST.map(|other| (other, if other == host { 0 } else { 20 * MILLISECOND })).into();
            // With these delays, reading from a client can take a simulated minute. No heartbeat may be due.
            let config = json!({
                "deliver_subject": format!("to.{host}"), "ack_policy": "none", "mem_storage": true,
                "flow_control": true, "idle_heartbeat": 86_400 * SECOND,
            });
            let body = json!({ "stream_name": "ORDERS", "config": config }).to_string();
            let create = publish("$JS.API.CONSUMER.CREATE.ORDERS nobody", "", &body);
            let client = world.client(host, "", &format!("SUB to.{host} 1\r\n{create}"));
            world.exactly(5, client);
        }
    }
}

#[test]
fn a_forgotten_cluster_frees_its_names_and_a_conflict_is_reported() {
    for mut world in World::each(2) {
        world.start_regions();
        world.add_stream(&EAST, &orders());
        world.separate();
        world.forget_cluster(4, "east");
        world.run(SECOND);
        assert_eq!(WEST.map(|host| world.count(host, Counter::RemoteStreams)), [0; 3]);
        assert_eq!(world.add_stream(&WEST, &orders())["cluster"]["name"], "west");
        world.heal();
        world.await_regions();
        assert!((0..6).all(|host| world.count(host, Counter::StreamConflicts) == 1));
        assert_eq!(world.logged("Each cluster uses its own"), 6);
        for hosts in [EAST, WEST] {
            assert_eq!(world.call((hosts[0], ""), "orders.new", "")["seq"], 1);
        }
        assert_eq!(world.api(&EAST, "$JS.west.API.STREAM.DELETE.ORDERS", &json!({}))["success"], true);
        assert_eq!(world.call((WEST[2], ""), "orders.new", "")["seq"], 2);
    }
}

#[test]
fn a_denied_request_stays_denied_under_the_name_of_a_cluster() {
    let mut world = World::new(1);
    world.access = accounts(&["A"]);
    let permissions = Permissions { publish: denying("$JS.API.STREAM.DELETE.>"), ..Permissions::default() };
    let user = User::new("limited", Credential::Password(Secret::new("p")), 1);
    world.access.add_user(User { permissions: Some(permissions), ..user });
    world.start_regions();
    world.call((0, "A"), "$JS.API.STREAM.CREATE.ORDERS", &orders().to_string());
    for host in [0, 3, PLAIN] {
        let client = world.client(host, "limited", &publish("$JS.east.API.STREAM.DELETE.ORDERS in", "", ""));
        assert!(world.text(client).contains("Permissions Violation"));
        world.call((host, "limited"), "$JS.east.API.STREAM.INFO.ORDERS", "");
    }
}

#[test]
fn no_client_makes_a_server_send_a_request_to_another_cluster() {
    let mut world = World::new(1);
    world.start_regions();
    world.add_stream(&WEST, &orders());
    let republish = json!({ "src": "r.>", "dest": "$JS.west.API.STREAM.DELETE.>" });
    world.add_stream(&EAST, &json!({ "name": "R", "subjects": ["r.*"], "republish": republish }));
    world.call((0, ""), "r.ORDERS", "");
    // The empty answer to this request has its reply subject as its destination.
    let delete = "$JS.west.API.STREAM.DELETE.ORDERS";
    let consumer = json!({ "stream_name": "R", "config": { "durable_name": "C", "ack_policy": "explicit" } });
    world.api(&EAST, "CONSUMER.CREATE.R.C", &consumer);
    for host in [0, 3] {
        let ack = publish(&format!("$JS.ACK.R.C.1.1.1.1.0 {delete}"), "", "+ACK");
        world.client(host, "", &format!("SUB {delete} 1\r\nUNSUB 1\r\n{ack}"));
    }
    world.run(SECOND);
    assert_eq!(error_of(&world.describe(&WEST, "ORDERS")), 0);
}

#[test]
fn a_leaf_node_can_neither_name_a_cluster_nor_pose_as_its_streams() {
    let mut world = World::new(1);
    world.start_regions();
    world.add_stream(&EAST, &orders());
    world.start(7, &leaf(hub(7), 3));
    let peer = world.connect(0, LEAF_PORT);
    let delete = "$JS.east.API.STREAM.DELETE.ORDERS";
    let frames = format!("LMSG {delete} | $RB.streams 0\r\n\r\nLMSG _GR_.jXch21.Y8ETV2.{delete} 0\r\n\r\n");
    world.say(peer, &format!("{LEAF_LOGIN}LS+ > $RB.streams 1\r\n{frames}"));
    world.run(SECOND);
    world.client(7, "", &publish(&format!("{delete} in"), "", ""));
    world.run(SECOND);
    assert_eq!(error_of(&world.describe(&WEST, "ORDERS")), 0);
    assert_eq!(error_of(&world.add_stream(&WEST, &json!({ "name": "FREE" }))), 0);
}

#[test]
fn every_name_and_overlap_is_checked_also_under_the_name_of_a_cluster() {
    let mut world = World::new(2);
    world.start_regions();
    let config = json!({ "name": "API", "subjects": ["a.b.c", "d.*.e", "f.>", "g.*.h.i"] });
    assert_eq!(error_of(&world.add_stream(&WEST, &config)), 0);
    world.run(SECOND);
    let mut create = |name: &str, subject: &str| {
        let config = json!({ "name": name, "subjects": [subject] });
        error_of(&world.api(&EAST, &format!("$JS.east.API.STREAM.CREATE.{name}"), &config))
    };
    assert_eq!(create("API", "free"), 10058);
    for subject in ["a.b.c", "a.*.c", "a.>", "d.x.e", "d.x.*", "f.x.y", "g.x.h.i", "*.b.c"] {
        assert_eq!(create("S", subject), 10065, "{subject}");
    }
    for (name, subject) in [("A", "a.b"), ("B", "a.b.cd"), ("C", "d.x.y"), ("D", "f")] {
        assert_eq!(create(name, subject), 0, "{subject}");
    }
}

#[test]
fn a_peer_without_streams_tells_a_deleted_stream_from_a_lost_route() {
    for mut world in World::each(2) {
        world.access.allow_streams(0, Some(AccountLimits::NONE));
        world.events_per_check = 256;
        for host in 0..3 {
            world.disks.entry(host).or_default();
            world
                .start(host, &with_gateways(member(host, "east", &EAST), (host, "east"), &[("west", PLAIN)]));
        }
        // The stream nodes of the other cluster have no gateways, so the gateway ends on this server.
        world.start(PLAIN, &with_gateways(member(PLAIN, "west", &WEST), (PLAIN, "west"), &[]));
        for host in WEST {
            world.disks.entry(host).or_default();
            world.start(host, &member(host, "west", &WEST));
        }
        world.until("metadata", |world| {
            (0..6).all(|host| world.count(host, Counter::ClusterMetadataCurrent) == 1)
        });
        world.run(3 * SECOND);
        for name in ["KEPT", "GONE"] {
            assert_eq!(error_of(&world.add_stream(&WEST, &json!({ "name": name }))), 0);
        }
        assert_eq!(world.count(0, Counter::RemoteStreams), 2);
        world.api(&WEST, "STREAM.DELETE.GONE", &json!({}));
        world.run(2 * SECOND);
        WEST.into_iter().for_each(|host| world.kill(host));
        world.run(3 * SECOND);
        assert_eq!(["KEPT", "GONE"].map(|name| error_of(&world.describe(&EAST, name))), [10008, 10059]);
    }
}

#[test]
fn clusters_that_share_a_reply_subject_do_not_return_a_reply_to_each_other() {
    let mut world = World::new(1);
    world.start_regions();
    let clients = [0, 3].map(|host| world.client(host, "", &format!("SUB ask.{host} 1\r\n")));
    for (host, other) in [(0, 3), (3, 0)] {
        let request = publish(&format!("ask.{other} inbox"), "", "");
        let requester = world.client(host, "", &format!("SUB inbox 1\r\n{request}"));
        world.close(requester);
    }
    let listener = world.client(0, "", "SUB inbox 1\r\n");
    world.say(clients[1], &publish("inbox", "", "answer"));
    world.run(SECOND);
    assert_eq!(world.messages(listener).len(), 1);
}

/// A durable group in the east whose results a stream in the west stores. Returns the worker, which has the
/// inbox `done`.
fn start_group_with_remote_results(world: &mut World, config: &Value) -> Socket {
    world.start_regions();
    assert_eq!(error_of(&world.add_stream(&WEST, config)), 0);
    let worker = world.client(0, "", "SUB done 2\r\nSUB jobs w;ack;durable;wait=10m 1\r\n");
    world.run(2 * SECOND);
    worker
}

fn finish_job(world: &mut World, worker: Socket, result_subject: &str) {
    world.client(1, "", &publish("jobs", &format!("Ringbolt-Result: {result_subject}"), ""));
    let job = world.exactly(1, worker).remove(0);
    world.say(worker, &publish(&format!("{} done", job.reply), "", "result"));
}

#[test]
fn a_job_stays_until_another_region_has_stored_its_outcome() {
    for mut world in World::each(1) {
        let config = json!({ "name": "R", "subjects": ["results.*"], "max_msgs": 1, "discard": "new" });
        let worker = start_group_with_remote_results(&mut world, &config);
        let waiting = |world: &mut World| world.describe(&EAST, "GROUP_w")["state"]["messages"].clone();
        world.call((3, ""), "results.0", "");
        let readers = [1, 3, 4, 5].map(|host| world.client(host, "", "SUB results.1 1\r\n"));
        finish_job(&mut world, worker, "results.1");
        world.run(5 * SECOND);
        assert_eq!(waiting(&mut world), 1, "the stream is full");
        readers.into_iter().chain([worker]).for_each(|client| drop(world.exactly(0, client)));
        world.api(&WEST, "STREAM.PURGE.R", &json!({}));
        readers.into_iter().chain([worker]).for_each(|client| drop(world.exactly(1, client)));

        world.api(&WEST, "STREAM.PURGE.R", &json!({}));
        world.separate();
        finish_job(&mut world, worker, "results.2");
        world.run(5 * SECOND);
        assert_eq!(waiting(&mut world), 1, "the region is unreachable");
        world.exactly(0, worker);
        world.heal();
        world.exactly(1, worker);
        assert_eq!(waiting(&mut world), 0);
        assert_eq!(world.describe(&WEST, "R")["state"]["last_seq"], 3);
    }
}

#[test]
fn a_job_ends_if_another_region_has_an_earlier_outcome_and_sends_no_acks() {
    for mut world in World::each(1) {
        let config = json!({
            "name": "R", "subjects": ["results.*"], "no_ack": true,
            "max_msgs_per_subject": 1, "discard": "new", "discard_new_per_subject": true,
        });
        let worker = start_group_with_remote_results(&mut world, &config);
        let reader = world.client(1, "", "SUB results.1 1\r\n");
        for _ in 0..2 {
            finish_job(&mut world, worker, "results.1");
            world.exactly(1, worker);
        }
        world.exactly(1, reader);
    }
}

#[test]
fn a_get_from_another_region_does_not_write_to_a_denied_reply_subject() {
    for mut world in World::each(1) {
        let permissions = Some(Permissions { publish: denying("$KV.b.secret"), ..Permissions::default() });
        let user = |name| User::new(name, Credential::Password(Secret::new("p")), 0);
        world.access.add_user(user("admin"));
        world.access.add_user(User { permissions, ..user("reader") });
        world.start_regions();
        let config = json!({ "name": "KV_b", "subjects": ["$KV.b.*"], "allow_direct": true });
        world.call((3, "admin"), "$JS.API.STREAM.CREATE.KV_b", &config.to_string());
        let reader = world.client(0, "reader", "SUB $KV.b.secret 1\r\n");
        for subject in [
            "$KV.b.open",
            "$JS.east.API.$KV.b.open",
            "$JS.west.API.$KV.b.open",
            "$JS.API.DIRECT.GET.KV_b.$KV.b.open",
            "$JS.west.API.DIRECT.GET.KV_b.$KV.b.open",
        ] {
            world.say(reader, &publish(&format!("{subject} $KV.b.secret"), "", ""));
            world.exactly(1, reader);
        }
        assert_eq!(world.info((3, "admin"), "KV_b")["state"]["messages"], 3);
    }
}

impl World {
    /// Starts a node with streams whose one route leads to `seed`. Host 0 is in the cluster `east`.
    fn start_tagged(&mut self, host: Host, name: &str, seed: Host) {
        self.access.allow_streams(0, Some(AccountLimits::NONE));
        self.events_per_check = 256;
        self.shards_max = 2;
        let remote = if name == "east" { ("west", 1) } else { ("east", 0) };
        let mut settings = with_gateways(member(host, name, &[seed]), (host, name), &[remote]);
        gateways(&mut settings).tags = vec![format!("geo:{name}"), "ssd".to_owned()];
        self.disks.entry(host).or_default();
        self.start(host, &settings);
    }

    fn await_metadata(&mut self, hosts: &[Host]) {
        self.until("the metadata", |world| {
            hosts.iter().all(|&host| world.count(host, Counter::ClusterMetadataCurrent) == 1)
        });
        self.run(2 * SECOND);
    }

    /// The cluster in which a client of `host` gets a new stream, or the error code.
    #[track_caller]
    fn place(&mut self, host: Host, placement: &Value, replicas: u8) -> Value {
        let config =
            json!({ "name": format!("S{}", self.now.0), "placement": placement, "num_replicas": replicas });
        let answer = self.add_stream(&[host], &config);
        answer.pointer("/cluster/name").unwrap_or(&answer["error"]["err_code"]).clone()
    }
}

#[test]
fn a_region_of_one_node_forms_restarts_and_grows() {
    for mut world in World::each(2) {
        world.start_tagged(0, "east", 0);
        world.run(8 * SECOND);
        assert_eq!(world.logged("forming a new cluster"), 0, "no other region has been asked");
        world.start_tagged(1, "west", 1);
        world.await_metadata(&[0, 1]);
        assert_eq!(world.add_stream(&[0], &json!({ "name": "S" }))["cluster"]["name"], "east");

        world.kill(0);
        world.kill(1);
        world.start_tagged(0, "east", 0);
        world.await_metadata(&[0]);
        assert_eq!(error_of(&world.describe(&[0], "S")), 0);

        world.start_tagged(2, "east", 0);
        world.await_metadata(&[2]);
        assert_eq!(world.place(2, &json!({}), 2), "east");
        assert_eq!(world.logged("forming a new cluster"), 2);
    }
}

#[test]
fn a_seed_that_has_lost_its_store_forms_no_second_cluster() {
    for mut world in World::each(2) {
        world.start_tagged(0, "east", 0);
        (1..4).for_each(|host| world.start_tagged(host, "west", 1));
        world.await_metadata(&[0, 1, 2, 3]);
        assert_eq!(error_of(&world.add_stream(&[1], &orders())), 0);
        world.run(SECOND);

        (1..4).for_each(|host| world.kill(host));
        world.disks.remove(&1);
        world.start_tagged(1, "west", 1);
        world.until("the warning", |world| world.logged("waiting for the other nodes") == 1);
        world.run(3 * SECOND);
        (2..4).for_each(|host| world.start_tagged(host, "west", 1));
        world.await_metadata(&[1, 2, 3]);
        assert_eq!(error_of(&world.describe(&[1], "ORDERS")), 0);
        assert_eq!(world.logged("forming a new cluster"), 2);

        // An operator can give the other nodes up.
        (1..4).for_each(|host| world.kill(host));
        world.disks.remove(&1);
        world.until("the gateway to close", |world| world.status(0).gateways.is_empty());
        world.forget_cluster(0, "west");
        world.start_tagged(1, "west", 1);
        world.await_metadata(&[1]);
    }
}

#[test]
fn tags_place_a_stream_in_the_cluster_that_has_them() {
    for mut world in World::each(2) {
        world.start_tagged(0, "east", 0);
        // The gateway from east leads to a server without streams.
        world.start(1, &with_gateways(member(1, "west", &[]), (1, "west"), &[("east", 0)]));
        world.run(2 * SECOND);
        (2..4).for_each(|host| world.start_tagged(host, "west", 1));
        world.start(PLAIN, &with_gateways(hub(PLAIN), (PLAIN, "plain"), &[("east", 0)]));
        world.await_metadata(&[0, 2, 3]);
        let in_west = json!({ "tags": ["GEO:West", "ssd"] });
        for host in [0, 2, PLAIN] {
            println!("from host {host}");
            assert_eq!(world.place(host, &in_west, 1), "west");
            assert_eq!(world.place(host, &json!({ "tags": ["!geo:west"] }), 1), "east");
        }
        assert_eq!(world.place(0, &json!({ "tags": ["ssd"] }), 1), "east");
        assert_eq!(world.place(0, &json!({ "tags": ["ssd"] }), 2), "west");
        assert_eq!(world.place(0, &json!({ "tags": ["geo:west", "geo:east"] }), 1), 10005);
        assert_eq!(world.place(0, &json!({ "tags": ["geo:west"], "cluster": "east" }), 1), 10005);

        (1..4).for_each(|host| world.kill(host));
        world.until("the gateway to close", |world| world.status(0).gateways.len() == 1);
        assert_eq!(world.place(0, &in_west, 1), 10008);
    }
}
