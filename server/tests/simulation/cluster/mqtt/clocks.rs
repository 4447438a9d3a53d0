//! Clocks that are wrong, or are set while the servers run.

use super::device::{Device, Site, v5};
use crate::simulation::cluster::world::{SECOND, World, publish};
use ringbolt_protocol::mqtt::properties::{MESSAGE_EXPIRY, Value};
use ringbolt_server::sim::mqtt_client::Message;

const HOUR: i64 = 3600 * SECOND as i64;

/// The right time starts at 2027-01-15T08:00:00Z.
fn in_2027(world: &mut World) {
    world.unix_epoch_nanos = 1_800_000_000 * SECOND;
}

/// Clusters in which the clock of host 0 is two hours ahead or behind, from its start or from a moment ago.
fn with_one_wrong_clock() -> impl Iterator<Item = World> {
    let cases = [(2 * HOUR, 2 * HOUR), (0, 2 * HOUR), (-2 * HOUR, -2 * HOUR), (0, -2 * HOUR)];
    cases.into_iter().flat_map(|(first_offset, offset)| {
        let prepare = move |world: &mut World| {
            in_2027(world);
            world.set_clock(0, first_offset);
        };
        Site::worlds(&[Site::Cluster], 1, prepare).map(move |(_, mut world)| {
            world.run(2 * SECOND);
            world.set_clock(0, offset);
            world
        })
    })
}

fn lasting_an_hour(payload: &str) -> Message {
    Message::new("t", payload, 1).with(MESSAGE_EXPIRY, Value::Long(3600))
}

#[test]
fn sessions_and_their_messages_expire_by_the_time_of_the_majority() {
    for mut world in with_one_wrong_clock() {
        let world = &mut world;
        let mut device = Device::connect_to(world, 1, v5("d").persistent(3600));
        device.listen(world, "t", 1);
        for (from, to) in [(1, 0), (0, 2)] {
            device.leave(world);
            Device::connect_to(world, from, v5("")).send(world, lasting_an_hour("kept"));
            device = Device::open(world, to, device.login.clone());
            assert!(device.greeting(world), "the session has ended");
            device.expect(world, "kept");
        }
    }
}

#[test]
fn deadlines_pass_by_the_time_of_the_majority() {
    for mut world in with_one_wrong_clock() {
        let client = world.client(0, "", "SUB t 1\r\n");
        for (hour, body) in [("07", "past"), ("09", "future")] {
            world.say(client, &publish("t", &format!("Ringbolt-Deadline: 2027-01-15T{hour}:00:00Z"), body));
        }
        world.run(SECOND);
        assert_eq!(world.bodies(client), ["future"]);
    }
}

#[test]
fn a_step_of_all_clocks_is_logged_and_ends_no_connected_session() {
    for (site, mut world) in Site::worlds(&Site::STORING, 1, in_2027) {
        let world = &mut world;
        let mut device = Device::connect(world, v5("d").persistent(3600));
        device.listen(world, "t", 2);
        site.hosts().iter().for_each(|&host| world.set_clock(host, 48 * HOUR));
        world.run(70 * SECOND);
        device.send(world, Message::new("t", "after", 2));
        device.expect(world, "after");
        assert!(device.resume(world));
        assert_eq!(world.logged("The system clock has stepped forward by 48h"), site.hosts().len());
    }
}

#[test]
fn a_session_that_closes_while_the_clock_is_behind_outlasts_its_correction() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, in_2027) {
        let world = &mut world;
        let mut device = Device::connect(world, v5("d").persistent(3600));
        device.listen(world, "t", 1);
        world.set_clock(0, -2 * HOUR);
        device.leave(world);
        Device::connect(world, v5("")).send(world, lasting_an_hour("kept"));
        world.set_clock(0, 0);
        world.run(70 * SECOND);
        assert!(device.resume(world));
        device.expect(world, "kept");
    }
}

#[test]
fn sessions_and_messages_keep_their_lifetimes_when_the_clock_jumps() {
    for (site, mut world) in Site::worlds(&[Site::Single, Site::Cluster], 1, in_2027) {
        let world = &mut world;
        let mut device = Device::connect(world, v5("d").persistent(3600));
        device.listen(world, "t", 1);
        device.leave(world);
        let mut sender = Device::connect(world, v5(""));
        sender.send(world, lasting_an_hour("queued"));
        let retained = Message::new("r", "retained", 1).retained().with(MESSAGE_EXPIRY, Value::Long(3600));
        sender.send(world, retained);
        site.hosts().iter().for_each(|&host| world.set_clock(host, 72 * HOUR));
        world.run(5 * SECOND);
        site.restart(world);
        world.run(70 * SECOND);
        assert!(device.resume(world), "the session has ended");
        device.expect(world, "queued");
        device.listen(world, "r", 1);
        device.expect(world, "retained");
    }
}
