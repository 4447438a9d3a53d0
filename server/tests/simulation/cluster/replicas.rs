//! The replicas of what is created without a stated number, and the loss of an only replica.

use super::durable_groups::Site;
use super::streams::leader_of;
use super::world::{SECOND, World, publish};
use ringbolt_protocol::native::control::{Control, Hello, Proof, SlowConsumer, Stream};
use ringbolt_protocol::native::streams::{Operation, StreamRequest};
use ringbolt_server::sim::SimClient;
use ringbolt_server::sim::cluster::{Host, NATIVE_PORT};
use ringbolt_shard::auth::{Credential, Permissions, Secret, User};
use ringbolt_shard::metrics::Counter;
use serde_json::{Value, json};

/// Creates or joins the group `w` without a stated number of replicas.
fn declare(site: &mut Site, host: Host, user: &str, options: &str) {
    let text = format!("SUB jobs.* w;ack;durable;declare{options} 1\r\nPING\r\n");
    let client = site.client(host, user, &text);
    site.run(5 * SECOND);
    let answer = site.text(client);
    assert!(answer.contains("PONG") && !answer.contains("-ERR"), "{answer}");
}

fn replicas(site: &mut Site, stream: &str) -> Value {
    site.info((0, "A"), stream)["config"]["num_replicas"].take()
}

fn replace_disk(site: &mut Site, host: Host) {
    site.kill(host);
    site.run(2 * SECOND);
    site.disks.insert(host, Default::default());
    site.start_node(host);
    site.run(20 * SECOND);
}

#[test]
fn a_durable_group_outlasts_the_replacement_of_each_disk() {
    for world in World::each(1) {
        let mut site = Site::new(world, 3, 2);
        declare(&mut site, 1, "A", "");
        site.call((0, "A"), "jobs.a", "job");
        assert_eq!([replicas(&mut site, "GROUP_w"), replicas(&mut site, "DEAD_LETTERS")], [3, 3]);
        (0..3).for_each(|host| replace_disk(&mut site, host));
        assert_eq!(site.stored("GROUP_w"), 1);
    }
}

#[test]
fn a_durable_group_gets_the_replicas_that_its_cluster_can_have() {
    for (nodes, is_one_down, expected) in [(1, false, 1), (2, false, 2), (3, true, 3), (5, false, 3)] {
        let mut site = Site::new(World::new(2), nodes, 2);
        if is_one_down {
            site.kill(2);
            site.run(15 * SECOND);
        }
        declare(&mut site, 0, "A", "");
        assert_eq!(replicas(&mut site, "GROUP_w"), expected, "{nodes} nodes");
    }
}

#[test]
fn a_member_without_a_stated_count_leaves_the_replicas_of_its_group() {
    let mut site = Site::new(World::new(2), 3, 2);
    declare(&mut site, 0, "A", ";replicas=1");
    declare(&mut site, 1, "A", "");
    declare(&mut site, 2, "A", ";update;pending=9");
    site.api("CONSUMER.DELETE.GROUP_w.members", &json!({}));
    declare(&mut site, 1, "A", ";pending=9");
    assert_eq!([replicas(&mut site, "GROUP_w"), replicas(&mut site, "DEAD_LETTERS")], [1, 1]);
}

#[test]
fn the_default_replicas_of_a_group_need_no_right_to_update_the_dead_letters() {
    let mut site = Site::new(World::new(2), 3, 2);
    let publish = super::world::denying("$JS.API.STREAM.UPDATE.>");
    let permissions = Some(Permissions { publish, ..Permissions::default() });
    let creator = User::new("creator", Credential::Password(Secret::new("p")), 1);
    site.access.add_user(User { permissions, ..creator });
    site.kill(1);
    site.start_node(1);
    site.await_cluster();
    site.api("STREAM.CREATE.DEAD_LETTERS", &json!({ "name": "DEAD_LETTERS", "subjects": ["$DLQ.>"] }));
    declare(&mut site, 1, "creator", "");
    assert_eq!([replicas(&mut site, "GROUP_w"), replicas(&mut site, "DEAD_LETTERS")], [3, 3]);
}

/// Creates a stream as ringbolt's clients do, and returns its replicas or the code of the error.
fn create(site: &mut Site, name: &str, mut config: Value) -> Value {
    config["name"] = json!(name);
    let subjects = format!("$JS.API.STREAM.CREATE.{name} inbox");
    let request = publish(&subjects, "Ringbolt-Replicas: auto", &config.to_string());
    let client = site.client(0, "A", &format!("SUB inbox 1\r\n{request}"));
    let mut answer: Value = serde_json::from_str(&site.exactly(1, client)[0].body).expect("JSON");
    site.close(client);
    if answer["error"].is_null() {
        answer["config"]["num_replicas"].take()
    } else {
        answer["error"]["err_code"].take()
    }
}

#[test]
fn only_a_request_that_leaves_the_replicas_to_the_server_gets_more_than_one() {
    for (nodes, expected) in [(1, 1), (3, 3)] {
        let mut site = Site::new(World::new(2), nodes, 2);
        let plain = site.api("STREAM.CREATE.PLAIN", &json!({ "name": "PLAIN", "num_replicas": 0 }));
        assert_eq!(plain["config"]["num_replicas"], 1);
        for _ in 0..2 {
            assert_eq!(create(&mut site, "NEW", json!({})), expected);
            assert_eq!(create(&mut site, "PLAIN", json!({ "num_replicas": 0 })), 1);
            assert_eq!(create(&mut site, "STATED", json!({ "num_replicas": 1 })), 1);
            assert_eq!(create(&mut site, "ASYNC", json!({ "persist_mode": "async" })), 1);
        }
        assert_eq!(create(&mut site, "PLAIN", json!({ "max_msgs": 5 })), 10058);
    }
}

#[test]
fn a_stream_that_a_native_client_creates_has_three_replicas() {
    let mut site = Site::new(World::new(2), 3, 2);
    site.access.auth_plaintext = true;
    site.kill(1);
    site.start_node(1);
    site.await_cluster();
    let (socket, mut client) = (site.connect(1, NATIVE_PORT), SimClient::default());
    client.say(&Control::Hello(Hello { authenticate: true, ..Hello::PLAIN }));
    client.say(&Control::Proof(Proof { user: "A", password: "p", ..Proof::default() }));
    site.write(socket, &client.take_written());
    site.settle();
    client.subscribe(1, "inbox", None, SlowConsumer::Default);
    let create =
        StreamRequest { operation: Operation::Create, inbox: 1, stream: "S", ..StreamRequest::default() };
    client.say(&Control::Stream(Stream { correlation_id: 7, body: &create.to_bytes() }));
    site.write(socket, &client.take_written());
    site.run(2 * SECOND);
    assert_eq!(replicas(&mut site, "S"), 3);
}

#[test]
fn a_stream_that_has_lost_its_only_replica_is_reported_until_it_is_deleted() {
    let mut site = Site::new(World::new(2), 3, 2);
    let lost = |site: &mut Site| [0, 1, 2].map(|host| site.count(host, Counter::ClusterStreamsLost));
    site.api("STREAM.CREATE.KEPT", &json!({ "name": "KEPT", "num_replicas": 3 }));
    let host = leader_of(&site.api("STREAM.CREATE.S", &json!({ "name": "S" })));
    site.kill(host);
    site.start_node(host);
    site.await_cluster();
    assert_eq!(lost(&mut site), [0; 3]);
    replace_disk(&mut site, host);
    assert_eq!(lost(&mut site), [0, 1, 2].map(|other| u64::from(other == host)));
    site.api("STREAM.DELETE.S", &json!({}));
    site.run(2 * SECOND);
    assert_eq!(lost(&mut site), [0; 3]);
}
