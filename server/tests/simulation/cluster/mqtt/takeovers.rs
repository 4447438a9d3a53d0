//! What an earlier connection, or an earlier run of its node, can still do to a session.

use super::access::with_users;
use super::device::{Device, Site, v5};
use crate::simulation::cluster::streams::leader_of;
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World};
use ringbolt_server::sim::cluster::Host;
use ringbolt_server::sim::mqtt_client::Message;

fn isolate(world: &mut World, host: Host) {
    for other in (0..3).filter(|&other| other != host) {
        world.cut(host, other);
        world.cut(other, host);
    }
}

#[test]
fn the_will_of_an_earlier_connection_precedes_the_messages_of_the_next() {
    for (_, mut world) in Site::worlds(&Site::STORING, 4, |_| {}) {
        let world = &mut world;
        let mut watcher = Device::connect(world, v5(""));
        watcher.listen(world, "state", 1);
        for round in 0..12 {
            let login = v5("d").with_will(Message::new("state", "offline", 1).retained());
            let mut device = Device::connect(world, login);
            device.send(world, Message::new("state", "online", round % 2).retained());
            watcher.expect(world, if round == 0 { "online" } else { "offline online" });
            watcher.listen(world, "state", 1);
            watcher.expect(world, "online");
        }
    }
}

#[test]
fn a_node_that_missed_a_takeover_changes_neither_subscriptions_nor_retained_messages() {
    for (_, mut world) in Site::worlds(&[Site::Cluster], 4, |_| {}) {
        let world = &mut world;
        let mut observer = Device::connect(world, v5(""));
        observer.send(world, Message::new("state", "first", 1).retained());
        let leader = leader_of(&world.info((0, ""), "$MQTT"));
        let stale = (leader + 1) % 3;
        let [mut subscriber, mut publisher] =
            ["s", "p"].map(|id| Device::connect_to(world, stale, v5(id).persistent(600)));
        subscriber.listen(world, "base", 1);
        isolate(world, stale);
        subscriber.subscribe("old", 1, &[]);
        publisher.publish(Message::new("state", "old", (world.seed % 2) as u8).retained());
        [&mut subscriber, &mut publisher].into_iter().for_each(|device| device.transfer(world));
        world.run(10 * MILLISECOND);

        let [mut subscriber, mut publisher] =
            ["s", "p"].map(|id| Device::connect_to(world, leader, v5(id).persistent(600)));
        subscriber.listen(world, "new", 1);
        publisher.send(world, Message::new("state", "new", 1).retained());
        world.heal();
        world.run(10 * SECOND);
        publisher.send(world, Message::new("new", "queued", 1));
        subscriber.expect(world, "queued");
        observer.listen(world, "state", 1);
        observer.expect(world, "new");
    }
}

#[test]
fn a_session_gets_its_messages_soon_after_the_leader_hears_its_node_again() {
    for (_, mut world) in Site::worlds(&[Site::Cluster], 2, |_| {}) {
        let world = &mut world;
        Device::connect(world, v5("")).send(world, Message::new("state", "first", 1).retained());
        let leader = leader_of(&world.info((0, ""), "$MQTT"));
        let mut publisher = Device::connect_to(world, leader, v5(""));
        let mut device = Device::connect_to(world, (leader + 1) % 3, v5("d").persistent(600));
        device.listen(world, "t", 1);
        world.run(SECOND);
        [1, 2].into_iter().for_each(|step| world.cut(device.host, (device.host + step) % 3));
        world.run(3 * SECOND);
        publisher.send(world, Message::new("t", "m", 1));
        world.heal();
        let start = world.now;
        device.expect(world, "m");
        assert!(world.now.since(start) < 5 * SECOND);
    }
}

#[test]
fn a_pull_of_an_earlier_run_of_a_node_reaches_no_client() {
    let prepare = |world: &mut World| {
        with_users(world);
        world.shards_max = 1;
    };
    for (site, mut world) in Site::worlds(&[Site::Cluster], 2, prepare) {
        let world = &mut world;
        let login = |user: &str| v5("d").persistent(600).as_user(user, "p");
        let leaders = ["A", "B"].map(|user| {
            let mut device = Device::connect(world, login(user));
            device.listen(world, "t", 1);
            device.leave(world);
            leader_of(&world.info((0, user), "$MQTT"))
        });
        let host = (0..3).find(|host| !leaders.contains(host)).unwrap();
        let mut publisher = Device::connect_to(world, leaders[0], v5("").as_user("A", "p"));
        (0..30).for_each(|_| publisher.send(world, Message::new("other", "raises the sequence", 1)));
        let [_, mut of_b] = ["A", "B"].map(|user| {
            world.kill(host);
            site.start(host, world);
            world.run(3 * SECOND);
            let device = Device::connect_to(world, host, login(user));
            world.run(SECOND / 2);
            device
        });
        publisher.send(world, Message::new("t", "secret", 1));
        of_b.expect(world, "");
        Device::connect(world, login("A")).expect(world, "secret");
    }
}
