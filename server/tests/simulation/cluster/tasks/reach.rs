//! Tasks, consumers and MQTT sessions go on while a shard is frozen or a link is cut.

use super::fleet::{Fleet, QUEUE};
use crate::simulation::cluster::mqtt::device::{Device, v5};
use crate::simulation::cluster::world::{SECOND, World, publish};
use ringbolt_server::sim::cluster::Host;
use ringbolt_server::sim::mqtt_client::{Login, Message};
use ringbolt_shard::PROBLEM_GAUGES;
use ringbolt_shard::metrics::Counter;
use serde_json::json;

const FAULT_NANOS: u64 = 40 * SECOND;

fn login(name: &str) -> Login {
    Login { user: Some("A".into()), password: Some("p".into()), ..v5(name).persistent(3600) }
}

/// Three nodes with four shards each. Node 2 leads all streams, and has no clients.
fn led_by_one_node(mut world: World) -> Fleet {
    (world.mqtt.is_enabled, world.shards_min) = (true, 4);
    let mut fleet = Fleet::with_shards(world, 3, 4);
    fleet.avoid(2);
    fleet.add_worker(2);
    fleet.submit("before", &[], "echo 0");
    fleet.ends("before", "completed");
    fleet.api("STREAM.CREATE.S", &json!({ "name": "S", "subjects": ["s"], "num_replicas": 3 }));
    let config = json!({ "durable_name": "C", "ack_policy": "none" });
    fleet.api("CONSUMER.CREATE.S.C", &json!({ "stream_name": "S", "config": config }));
    let mut device = Device::connect_to(&mut fleet.site, 0, login("subscriber"));
    device.listen(&mut fleet.site, "t", 1);
    device.leave(&mut fleet.site);
    for stream in ["TASKS", QUEUE, "S", "$MQTT"] {
        if fleet.leader(stream) != 2 {
            let placement = json!({ "placement": { "preferred": "n2" } });
            fleet.api(&format!("STREAM.LEADER.STEPDOWN.{stream}"), &placement);
        }
    }
    fleet.pass(2 * SECOND);
    fleet
}

/// Uses each kind of stream through both other nodes, which must pass their health checks.
fn assert_available(fleet: &mut Fleet, round: &str) {
    let start = fleet.now();
    fleet.send_verb("submit", round, &[], "echo 0");
    fleet.await_starts(round, 1, SECOND);
    fleet.ends(round, "completed");
    for host in [0, 1] {
        fleet.site.call((host, "A"), "s", round);
        let pull = publish("$JS.API.CONSUMER.MSG.NEXT.S.C pulled", "", "1");
        let client = fleet.site.client(host, "A", &format!("SUB pulled 1\r\n{pull}"));
        assert_eq!(fleet.site.exactly(1, client)[0].body, round);
        fleet.site.close(client);
        assert_healthy(fleet, host);
    }
    assert!(fleet.now() < start + 2 * SECOND, "it took {} ns", fleet.now() - start);
    let site = &mut fleet.site;
    Device::connect_to(site, 1, login("publisher")).send(site, Message::new("t", round, 1));
    let mut device = Device::connect_to(site, 0, login("subscriber"));
    device.expect(site, round);
    device.leave(site);
}

#[track_caller]
fn assert_healthy(fleet: &mut Fleet, host: Host) {
    let problems = PROBLEM_GAUGES.into_iter().filter(|(problem, _)| problem.fails_health_check());
    let gauges = [Counter::ClusterLeaderless, Counter::ClusterReplicasMissing];
    for gauge in problems.map(|(_, gauge)| gauge).chain(gauges) {
        assert_eq!(fleet.site.count(host, gauge), 0, "{gauge:?} of n{host}");
    }
    assert_eq!(fleet.site.count(host, Counter::ClusterMetadataCurrent), 1);
}

/// The second round follows the end of the routes that the fault affects.
fn assert_available_during_fault(fleet: &mut Fleet) {
    fleet.pass(8 * SECOND);
    assert_available(fleet, "early");
    fleet.pass(12 * SECOND);
    assert_available(fleet, "late");
}

#[test]
fn all_kinds_of_streams_leave_a_node_with_a_frozen_shard() {
    for world in World::each(4) {
        let shard = world.seed as u16 % 4;
        let mut fleet = led_by_one_node(world);
        fleet.site.freeze_shard(2, shard, FAULT_NANOS);
        assert_available_during_fault(&mut fleet);
    }
}

#[test]
fn all_kinds_of_streams_leave_the_end_of_a_cut_link() {
    for world in World::each(2) {
        let other = world.seed as Host % 2;
        let mut fleet = led_by_one_node(world);
        fleet.site.cut(2, other);
        fleet.site.cut(other, 2);
        assert_available_during_fault(&mut fleet);
    }
}
