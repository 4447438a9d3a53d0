//! A server withdraws the retained messages of its own users from the stores of other servers.

use super::device::{Device, Site, v5};
use super::regions::{EAST, WEST, expect_retained, isolate, regions, send};
use crate::simulation::cluster::world::{
    MILLISECOND, SECOND, World, denying, hub, leaf, member, with_gateways,
};
use ringbolt_server::sim::cluster::Host;
use ringbolt_server::sim::mqtt_client::Message;
use ringbolt_shard::auth::account_policy::{Destination, SubjectMapping};
use ringbolt_shard::auth::{Access, Credential, Permissions, Secret, User};
use ringbolt_shard::cluster::LinkSettings;
use ringbolt_streams::AccountLimits;

const LEAF: Host = 6;
const OTHER_LEAF: Host = 7;

/// Each user is a name, and a subject to which it may not publish.
fn access(users: &[(&str, &str)]) -> Access {
    let mut access = Access::default();
    access.allow_streams(0, Some(AccountLimits::NONE));
    access.auth_plaintext = true;
    for (name, denied) in users {
        let permissions = Some(Permissions { publish: denying(denied), ..Permissions::default() });
        access.add_user(User { permissions, ..User::new(name, Credential::Password(Secret::new("p")), 0) });
    }
    access
}

fn before() -> Access {
    access(&[("removed", "none"), ("narrowed", "none")])
}

fn after() -> Access {
    let mut access = access(&[("narrowed", "t.secret")]);
    access.succeed(&before()).expect("a valid reload");
    access
}

fn start(world: &mut World, host: Host, access: Access, settings: &LinkSettings) {
    world.access = access;
    world.start(host, settings);
    world.run(3 * SECOND);
}

fn retain(world: &mut World, (host, user): (Host, &str), name: &str) {
    let mut device = Device::connect_to(world, host, v5("").as_user(user, "p"));
    device.send(world, Message::new(&format!("t/{name}"), name, 1).retained());
    device.leave(world);
    world.run(300 * MILLISECOND);
}

/// A hub without users, and a leaf node whose user `removed` has retained `command`.
fn leaves(domain: &'static str) -> impl Iterator<Item = World> {
    let prepare = |world: &mut World| _ = world.domains.insert(0, "hub".to_owned());
    Site::worlds(&[Site::Single], 2, prepare).map(move |(_, mut world)| {
        domain.clone_into(&mut world.mqtt.domain);
        start(&mut world, LEAF, before(), &leaf(hub(LEAF), 0));
        retain(&mut world, (LEAF, "removed"), "command");
        expect_retained(&mut world, 0, "t/+", "command");
        world
    })
}

#[test]
fn a_reload_of_a_leaf_node_withdraws_only_what_its_own_users_may_no_longer_publish() {
    for mut world in leaves("").chain(leaves("hub")) {
        let world = &mut world;
        start(world, OTHER_LEAF, before(), &leaf(hub(OTHER_LEAF), 0));
        retain(world, (OTHER_LEAF, "removed"), "namesake");
        let mut filler = Device::connect_to(world, 0, v5(""));
        (0..300).for_each(|number| filler.publish(Message::new(&format!("f/{number}"), "x", 1).retained()));
        filler.finish(world);
        for (user, name) in [("narrowed", "secret"), ("narrowed", "open"), ("removed", "replaced")] {
            retain(world, (LEAF, user), name);
        }
        send(world, 0, Message::new("t/replaced", "newer", 1).retained());
        world.reload(LEAF, &after(), &leaf(hub(LEAF), 0));
        world.run(2 * SECOND);
        expect_retained(world, 0, "t/+", "namesake open newer");
    }
}

#[test]
fn a_leaf_node_that_was_cut_off_withdraws_stored_and_waiting_messages() {
    for mut world in leaves("") {
        let world = &mut world;
        // Only then do acknowledged messages wait in the leaf node.
        world.mqtt.awaits_store = Some(false);
        world.kill(LEAF);
        start(world, LEAF, before(), &leaf(hub(LEAF), 0));
        isolate(world, LEAF);
        retain(world, (LEAF, "removed"), "waiting");
        retain(world, (LEAF, "narrowed"), "open");
        world.reload(LEAF, &after(), &leaf(hub(LEAF), 0));
        world.run(40 * SECOND);
        world.heal();
        world.run(20 * SECOND);
        expect_retained(world, 0, "t/+", "open");
    }
}

#[test]
fn a_leaf_node_that_starts_without_a_user_withdraws_messages_that_it_may_not_receive() {
    for mut world in leaves("").chain(leaves("hub")) {
        let world = &mut world;
        world.kill(LEAF);
        let mut of_hub = hub(0);
        let permissions = Some(Permissions { subscribe: denying("t.>"), ..Permissions::default() });
        let shop = User { permissions, ..User::new("shop", Credential::Password(Secret::new("p")), 0) };
        of_hub.leaf_listener.as_mut().expect("a hub").access.add_user(shop);
        world.kill(0);
        let domain = std::mem::take(&mut world.mqtt.domain);
        start(world, 0, access(&[]), &of_hub);
        world.mqtt.domain = domain;
        let mut settings = leaf(hub(LEAF), 0);
        "shop".clone_into(&mut settings.leaf_remotes[0].urls[0].user);
        "p".clone_into(&mut settings.leaf_remotes[0].urls[0].password);
        start(world, LEAF, before(), &settings);
        retain(world, (LEAF, "removed"), "own");
        retain(world, (LEAF, "narrowed"), "open");
        expect_retained(world, 0, "t/+", "command own open");
        world.kill(LEAF);
        start(world, LEAF, after(), &settings);
        // The first message has come from a leaf node of the same name, but with another login.
        expect_retained(world, 0, "t/+", "command open");
    }
}

#[test]
fn a_message_that_replaces_one_during_its_withdrawal_stays() {
    for mut world in leaves("") {
        let world = &mut world;
        retain(world, (LEAF, "removed"), "second");
        world.delays.insert(LEAF, 500 * MILLISECOND);
        world.reload(LEAF, &after(), &leaf(hub(LEAF), 0));
        world.run(1100 * MILLISECOND);
        send(world, 0, Message::new("t/command", "newer", 1).retained());
        world.run(10 * SECOND);
        expect_retained(world, 0, "t/+", "newer");
    }
}

#[test]
fn a_withdrawal_reaches_all_regions_through_any_hub() {
    for mut world in regions(1, |_| ()) {
        let world = &mut world;
        // The hub has streams, has none, or is a leaf node itself.
        for host in [WEST, 3, 5] {
            let settings = leaf(hub(LEAF), host);
            start(world, LEAF, before(), &settings);
            retain(world, (LEAF, "removed"), "command");
            expect_retained(world, EAST, "t/+", "command");
            world.reload(LEAF, &after(), &settings);
            world.run(2 * SECOND);
            [WEST, EAST].into_iter().for_each(|host| expect_retained(world, host, "t/+", ""));
            world.kill(LEAF);
        }
    }
}

#[test]
fn a_region_withdraws_the_messages_of_a_user_that_the_other_region_never_had() {
    for mut world in World::each(2) {
        let world = &mut world;
        world.mqtt.is_enabled = true;
        let region = |host, name, other| with_gateways(member(host, name, &[host]), (host, name), &[other]);
        let east = region(EAST, "east", ("west", WEST));
        world.disks.entry(WEST).or_default();
        world.disks.entry(EAST).or_default();
        start(world, WEST, access(&[("reader", "none")]), &region(WEST, "west", ("east", EAST)));
        start(world, EAST, before(), &east);
        retain(world, (EAST, "removed"), "command");
        retain(world, (EAST, "narrowed"), "open");
        world.run(3 * SECOND);
        let mut reader = Device::connect_to(world, WEST, v5("").as_user("reader", "p"));
        reader.listen(world, "t/+", 1);
        reader.expect(world, "command open");
        world.reload(EAST, &after(), &east);
        world.run(2 * SECOND);
        reader.listen(world, "t/#", 1);
        reader.expect(world, "open");
    }
}

#[test]
fn a_message_that_the_hub_has_mapped_is_judged_by_the_topic_of_its_publisher() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |world| world.map("t.*", "new.$1")) {
        let world = &mut world;
        start(world, LEAF, before(), &leaf(hub(LEAF), 0));
        retain(world, (LEAF, "narrowed"), "secret");
        retain(world, (LEAF, "narrowed"), "open");
        world.reload(LEAF, &after(), &leaf(hub(LEAF), 0));
        world.run(2 * SECOND);
        expect_retained(world, 0, "new/+", "open");
    }
}

#[test]
fn a_message_is_withdrawn_from_where_an_earlier_or_a_weighted_mapping_has_put_it() {
    for (_, mut world) in Site::worlds(&[Site::Single], 2, |_| ()) {
        let world = &mut world;
        let remap = |world: &mut World, subjects: &[&str]| {
            let weight = 100 / subjects.len().max(1) as u8;
            let to = |&subject: &&str| Destination { subject: subject.into(), weight, ..Default::default() };
            let mapping = SubjectMapping::new("t.*", subjects.iter().map(to).collect()).ok();
            let mut access = access(&[]);
            let policy = access.policy_mut(0).expect("the global account");
            policy.mappings.extend(mapping.filter(|_| !subjects.is_empty()));
            world.reload(0, &access, &hub(0));
        };
        start(world, LEAF, before(), &leaf(hub(LEAF), 0));
        for subjects in [&[][..], &["old.$1"], &["a.$1", "b.$1"]] {
            remap(world, subjects);
            (0..6).for_each(|_| retain(world, (LEAF, "removed"), "command"));
        }
        remap(world, &["new.$1"]);
        retain(world, (LEAF, "narrowed"), "command");
        world.reload(LEAF, &after(), &leaf(hub(LEAF), 0));
        world.run(3 * SECOND);
        let mut reader = Device::connect_to(world, 0, v5(""));
        reader.listen(world, "+/command", 1);
        assert_eq!(reader.exactly(world, 1)[0].topic, "new/command");
    }
}
