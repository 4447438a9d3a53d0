//! The wills of devices whose server stops, fails or is cut off.

use super::access::{reload, users};
use super::device::{Device, Site, VERSIONS, v5};
use crate::simulation::cluster::streams::leader_of;
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World, denying};
use ringbolt_protocol::mqtt::properties::{CONTENT_TYPE, Value, WILL_DELAY};
use ringbolt_server::sim::cluster::Host;
use ringbolt_server::sim::mqtt_client::{Login, Message};
use ringbolt_streams::AccountLimits;
use std::collections::BTreeMap;

/// Covers an election, the lapse of a lease and the publication.
const SETTLED_NANOS: u64 = 25 * SECOND;

fn quick(world: &mut World) {
    world.shards_max = 2;
    world.events_per_check = 256;
}

fn state(name: &str, payload: &str) -> Message {
    Message::new(&format!("state/{name}"), payload, 1).retained()
}

fn login(name: &str) -> Login {
    v5(name).with_will(state(name, "offline"))
}

fn announce(world: &mut World, host: Host, login: Login) -> Device {
    let birth = Message { payload: "online".to_owned(), ..login.will.clone().expect("a will") };
    let mut device = Device::connect_to(world, host, login);
    device.send(world, Message { properties: Vec::new(), ..birth });
    device
}

fn watch(world: &mut World, host: Host) -> Device {
    let mut watcher = Device::connect_to(world, host, v5(""));
    watcher.listen(world, "state/+", 1);
    watcher
}

/// The payloads that have arrived for each device.
fn histories(watcher: &mut Device, world: &mut World) -> BTreeMap<String, Vec<String>> {
    for _ in 0..20 {
        world.run(50 * MILLISECOND);
        watcher.exchange(world);
    }
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for message in watcher.messages.drain(..) {
        all.entry(message.topic["state/".len()..].to_owned()).or_default().push(message.payload);
    }
    all
}

/// The number of records whose keys match.
fn count_records(world: &mut World, host: Host, pattern: &str) -> usize {
    let filter = format!(r#"{{"subjects_filter":"k.{pattern}"}}"#);
    let info = world.call((host, ""), "$JS.API.STREAM.INFO.$MQTT", &filter);
    info["state"]["subjects"].as_object().map_or(0, |subjects| subjects.len())
}

fn isolate(world: &mut World, host: Host) {
    for other in (0..3).filter(|&other| other != host) {
        world.cut(host, other);
        world.cut(other, host);
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fate {
    StaysAway,
    Returns,
    ReturnsWithoutWill,
    ReturnsWithAnotherId,
    HasDisconnected,
    /// It is connected to a node that stays up.
    IsElsewhere,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    Kill,
    /// The other nodes see no connection close.
    Silence,
    Drain,
    LameDuck,
}

fn end_server(site: Site, host: Host, end: End, world: &mut World) {
    match end {
        End::Kill => world.kill(host),
        End::Silence => {
            isolate(world, host);
            world.kill(host);
        }
        End::Drain => world.drain(host),
        End::LameDuck => world.lame_duck(host),
    }
    world.run_until(200 * SECOND, |network| !network.is_running(host));
    if site == Site::Single || end != End::Silence && world.below(2) == 0 {
        site.start(host, world);
    }
}

fn random_login(name: &str, fate: Fate, world: &mut World) -> Login {
    let retain = fate == Fate::ReturnsWithAnotherId || world.below(3) > 0;
    let will = Message { qos: world.pick(&[0, 1, 2]), retain, ..state(name, "offline") };
    let will = will.with(WILL_DELAY, Value::Long(world.pick(&[0, 0, 14])));
    let login = Login::new(world.pick(&VERSIONS), name).with_will(will);
    if fate != Fate::ReturnsWithAnotherId && world.below(2) == 0 { login.persistent(3600) } else { login }
}

fn check_fleet(site: Site, end: End, world: &mut World) {
    use Fate::*;
    let doomed = world.pick(site.hosts());
    let survivor = if site == Site::Single { doomed } else { (doomed + 1) % 3 };
    let fates = [
        StaysAway,
        StaysAway,
        Returns,
        ReturnsWithoutWill,
        ReturnsWithAnotherId,
        HasDisconnected,
        IsElsewhere,
    ];
    let fates = fates.repeat(2).into_iter().filter(|&fate| fate != IsElsewhere || site == Site::Cluster);
    let mut fleet = Vec::new();
    for (number, fate) in fates.enumerate() {
        let login = random_login(&number.to_string(), fate, world);
        let mut device = announce(world, if fate == IsElsewhere { survivor } else { doomed }, login);
        if fate == HasDisconnected {
            device.leave(world);
        }
        fleet.push((fate, device));
    }
    let mut sleeper = Device::connect_to(world, survivor, v5("sleeper").persistent(3600));
    // Without the retained messages.
    sleeper.listen(world, "state/+", 0x21);
    sleeper.leave(world);
    let early_watcher = (site == Site::Cluster).then(|| watch(world, survivor));
    let nanos = (200 + world.below(3000) as u64) * MILLISECOND;
    world.run(nanos);
    end_server(site, doomed, end, world);
    let mut watcher = early_watcher.unwrap_or_else(|| watch(world, survivor));

    for (fate, device) in &fleet {
        let will = device.login.will.clone().expect("a will");
        let login = match fate {
            Returns => device.login.clone(),
            ReturnsWithoutWill => Login { will: None, ..device.login.clone() },
            ReturnsWithAnotherId => {
                Login { client_id: format!("new-{}", device.login.client_id), ..device.login.clone() }
            }
            _ => continue,
        };
        let nanos = world.below(5000) as u64 * MILLISECOND;
        world.run(nanos);
        let birth = Message { payload: "back".to_owned(), properties: Vec::new(), ..will };
        Device::connect(world, login).send(world, birth);
    }
    world.run(SETTLED_NANOS);

    let live = histories(&mut watcher, world);
    let retained = histories(&mut watch(world, survivor), world);
    sleeper.resume(world);
    let queued = histories(&mut sleeper, world);
    for (fate, device) in &fleet {
        let will = device.login.will.as_ref().expect("a will");
        let views =
            [("live", &live, true), ("retained", &retained, will.retain), ("queued", &queued, will.qos > 0)];
        for (view, all, _) in views.into_iter().filter(|&(.., applies)| applies) {
            let history = all.get(&device.login.client_id).cloned().unwrap_or_default();
            let wills = history.iter().filter(|payload| *payload == "offline").count();
            let last = history.last().map_or("", String::as_str);
            let is_right = match fate {
                StaysAway => wills == 1 && last == "offline",
                HasDisconnected | IsElsewhere => wills == 0,
                // A node that has just started may not know the watcher yet.
                _ => wills <= 1 && (last == "back" || view == "live" && wills == 0),
            };
            assert!(is_right, "{end:?}, {fate:?}, {view}: {history:?} for {:?}", device.login);
        }
        assert!(*fate != IsElsewhere || !world.is_closed(device.socket));
    }
    let with_wills =
        fleet.iter().filter(|(fate, _)| matches!(fate, Returns | ReturnsWithAnotherId | IsElsewhere));
    assert_eq!(count_records(world, survivor, "w.*"), with_wills.count());
}

#[test]
fn after_a_restart_only_the_devices_that_stay_away_are_offline() {
    for end in [End::Kill, End::Drain] {
        for (site, mut world) in Site::worlds(&[Site::Single], 2, quick) {
            check_fleet(site, end, &mut world);
        }
    }
}

#[test]
fn after_the_end_of_any_node_only_the_devices_that_stay_away_are_offline() {
    for (site, mut world) in Site::worlds(&[Site::Cluster], 4, quick) {
        let end = [End::Kill, End::Silence, End::Drain, End::LameDuck][world.seed as usize % 4];
        check_fleet(site, end, &mut world);
    }
}

#[test]
fn a_will_keeps_its_delay_and_properties_whatever_the_clock_says() {
    let prepare = |world: &mut World| {
        quick(world);
        world.unix_epoch_nanos = 1_800_000_000 * SECOND;
    };
    for (site, mut world) in Site::worlds(&Site::STORING, 2, prepare) {
        let world = &mut world;
        let will = Message { qos: 2, ..state("d", "offline") }.with(CONTENT_TYPE, Value::Text("text"));
        let delayed = will.clone().with(WILL_DELAY, Value::Long(30));
        announce(world, 0, v5("d").persistent(3600).with_will(delayed));
        site.hosts().iter().for_each(|&host| world.kill(host));
        let days = if world.seed % 2 == 0 { 30 } else { -30 };
        world.set_clock(0, days * 86_400 * SECOND as i64);
        site.hosts().iter().for_each(|&host| site.start(host, world));
        let start = world.now;
        let mut watcher = Device::connect(world, v5(""));
        watcher.listen(world, "state/+", 2);
        let last = watcher.exactly(world, 2).remove(1);
        assert_eq!(Message { id: 0, ..last }.retained(), will);
        assert!((30..50).contains(&(world.now.since(start) / SECOND)));
    }
}

#[test]
fn a_node_that_was_cut_off_has_its_devices_reconnect_and_publishes_no_stale_will() {
    for seconds in [3, 40] {
        for (_, mut world) in Site::worlds(&[Site::Cluster], 2, quick) {
            let world = &mut world;
            let cut_off = world.pick(&[0, 1, 2]);
            let other = (cut_off + 1) % 3;
            let [mut staying, moving, dying] =
                ["staying", "moving", "dying"].map(|name| announce(world, cut_off, login(name)));
            isolate(world, cut_off);
            world.close(moving.socket);
            world.close(dying.socket);
            let mut moved = Device::open(world, other, v5("moving"));
            moved.publish(state("moving", "back"));
            moved.transfer(world);
            world.run(seconds * SECOND);
            world.heal();
            world.run(SETTLED_NANOS);
            let states = histories(&mut watch(world, other), world);
            assert_eq!([&states["moving"][0], &states["dying"][0]], ["back", "offline"]);
            if seconds == 3 {
                assert_eq!(states["staying"], ["online"]);
                staying.finish(world);
            } else {
                assert_eq!(states["staying"], ["offline"]);
                assert_eq!(staying.ending(world), Some(0x89));
            }
        }
    }
}

#[test]
fn a_store_without_a_majority_costs_no_device_its_state() {
    for (_, mut world) in Site::worlds(&[Site::Cluster], 2, quick) {
        let world = &mut world;
        let mut devices = [0, 1, 2].map(|host| announce(world, host, login(&host.to_string())));
        let mut leaving = announce(world, 0, login("leaving"));
        world.run(3 * SECOND);
        (0..3).for_each(|host| isolate(world, host));
        leaving.leave(world);
        world.run(40 * SECOND);
        world.heal();
        world.run(SETTLED_NANOS);
        devices.iter_mut().for_each(|device| device.finish(world));
        watch(world, 0).expect(world, "online online online online");
        assert_eq!(count_records(world, 0, "w.*"), 3);
    }
}

#[test]
fn a_store_that_refuses_all_writes_costs_no_device_its_state() {
    for (_, mut world) in Site::worlds(&[Site::Cluster], 2, quick) {
        let world = &mut world;
        let mut devices = [0, 1].map(|host| announce(world, host, login(&host.to_string())));
        let mut config = world.info((0, ""), "$MQTT")["config"].take();
        // The node without a lease is to have the first round after the refusals.
        let nanos = 3 * SECOND - world.now.0 % (2 * SECOND);
        world.run(nanos);
        world.kill(2);
        Site::Cluster.start(2, world);
        world.run(4 * SECOND);
        for bytes_max in [1, -1] {
            config["max_msg_size"] = bytes_max.into();
            world.call((0, ""), "$JS.API.STREAM.UPDATE.$MQTT", &config.to_string());
            world.run(15 * SECOND + 500 * MILLISECOND);
        }
        devices.iter_mut().for_each(|device| device.finish(world));
        watch(world, 0).expect(world, "online online");
    }
}

#[test]
fn a_login_that_breaks_off_loses_no_will() {
    for (site, mut world) in Site::worlds(&Site::STORING, 1, quick) {
        let world = &mut world;
        let logins: Vec<Login> = (0..40).map(|number| login(&number.to_string())).collect();
        logins.iter().for_each(|login| _ = announce(world, 0, login.clone()));
        site.restart(world);
        Device::connect(world, v5("first"));
        for (number, login) in (0..).zip(logins) {
            let mut device = Device::open(world, 0, login);
            device.transfer(world);
            world.run(number * number * MILLISECOND / 50);
            world.close(device.socket);
        }
        world.run(SETTLED_NANOS);
        watch(world, 0).expect(world, &"offline ".repeat(40));
    }
}

#[test]
fn a_stored_will_obeys_the_permissions_of_the_time_of_its_publication() {
    let prepare = |world: &mut World| {
        world.access = users(&["kept", "denied", "removed"].map(|name| (name, denying("other"))));
    };
    for (site, mut world) in Site::worlds(&[Site::Single], 1, prepare) {
        let world = &mut world;
        for user in ["kept", "denied", "removed", "B"] {
            Device::connect(world, v5(user).as_user(user, "p").with_will(state(user, user)));
        }
        site.restart(world);
        reload(site, users(&[("kept", denying("other")), ("denied", denying("state.*"))]), world);
        let watchers = [("A", "kept"), ("B", "B")].map(|(user, wanted)| {
            let mut watcher = Device::connect(world, v5("").as_user(user, "p"));
            watcher.listen(world, "#", 1);
            (watcher, wanted)
        });
        world.run(SETTLED_NANOS);
        watchers.into_iter().for_each(|(mut watcher, wanted)| watcher.expect(world, wanted));
    }
}

#[test]
fn a_full_store_admits_devices_and_keeps_none_online_that_is_gone() {
    let limited = |world: &mut World| {
        quick(world);
        world.access.allow_streams(0, Some(AccountLimits { max_storage: 100_000, ..AccountLimits::NONE }));
    };
    for (site, mut world) in Site::worlds(&Site::STORING, 1, limited) {
        let world = &mut world;
        let long = &"x".repeat(3000);
        announce(world, 0, v5("early").with_will(state("early", long)));
        let mut watcher = Device::connect(world, v5("watcher").persistent(3600));
        watcher.listen(world, "state/+", 0x21);
        for number in 0..100 {
            let mut filler = Device::connect(world, v5(""));
            filler.publish(Message::new(&number.to_string(), &long[..1000], 0).retained());
            filler.transfer(world);
            world.run(50 * MILLISECOND);
        }
        site.restart(world);
        // The nodes report their usage first.
        world.run(5 * SECOND);
        assert!(watcher.resume(world));
        watch(world, 0).expect(world, "online");
        let late = Device::connect(world, v5("late").with_will(Message::new("state/late", long, 1)));
        assert_eq!(world.logged("the will is not stored"), 1);
        world.close(late.socket);
        watcher.expect(world, &format!("{long} {long}"));
        watch(world, 0).expect(world, "");
    }
}

#[test]
fn a_device_reconnects_when_its_will_is_purged_or_deleted() {
    for (_, mut world) in Site::worlds(&Site::STORING, 1, quick) {
        let world = &mut world;
        for verb in ["PURGE", "DELETE"] {
            let mut device = announce(world, 0, login("d"));
            world.run(3 * SECOND);
            world.call((0, ""), &format!("$JS.API.STREAM.{verb}.$MQTT"), "");
            assert_eq!(device.ending(world), Some(0x89));
        }
        world.run(5 * SECOND);
        assert_eq!(world.call((0, ""), "$JS.API.STREAM.NAMES", "")["total"], 0);
    }
}

#[test]
fn pages_of_wills_are_published_once_and_leave_no_records() {
    for (_, mut world) in Site::worlds(&[Site::Cluster], 1, quick) {
        let world = &mut world;
        Device::connect(world, v5("")).send(world, Message::new("other", "x", 1));
        let doomed = leader_of(&world.info((0, ""), "$MQTT"));
        let survivor = (doomed + 1) % 3;
        let mut watcher = watch(world, survivor);
        for number in 0..300 {
            let name = if number % 10 == 0 { "shared".to_owned() } else { number.to_string() };
            Device::open(world, doomed, v5("").with_will(state(&name, "offline"))).transfer(world);
            world.run(MILLISECOND);
        }
        world.run(SECOND);
        world.kill(doomed);
        watcher.exactly(world, 300);
        world.run(8 * SECOND);
        watcher.expect(world, "");
        assert_eq!(count_records(world, survivor, ">"), 0);
    }
}

#[test]
fn an_idle_single_server_writes_nothing() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, quick) {
        let world = &mut world;
        announce(world, 0, login("d"));
        let [before, after] = [(); 2].map(|()| {
            world.run(10 * SECOND);
            world.info((0, ""), "$MQTT")["state"]["last_seq"].as_u64().expect("a number")
        });
        assert_eq!(before, after);
    }
}

#[test]
fn the_delayed_wills_of_one_account_do_not_hurry_those_of_another() {
    let prepare = |world: &mut World| {
        world.access = users(&[]);
        (world.shards_min, world.shards_max) = (1, 1);
        (world.memory_bytes_max, world.payload_bytes_max) = (16 << 20, 64 << 10);
        world.outbox_bytes_max = 4 << 20;
    };
    for (_, mut world) in Site::worlds(&[Site::Single], 1, prepare) {
        let world = &mut world;
        let [mut of_a, mut of_b] = ["A", "B"].map(|user| Device::connect(world, v5("").as_user(user, "p")));
        of_a.listen(world, "gone", 0);
        of_b.listen(world, "gone", 0);
        for (number, user) in [&["B"][..], &["A"; 40], &["B"]].concat().into_iter().enumerate() {
            let will = Message::new("gone", &"x".repeat(60_000), 0).with(WILL_DELAY, Value::Long(30));
            let login = v5(&number.to_string()).persistent(60).as_user(user, "p").with_will(will);
            let device = Device::connect(world, login);
            world.close(device.socket);
        }
        for _ in 0..100 {
            world.run(20 * MILLISECOND);
            of_a.exchange(world);
            of_b.exchange(world);
        }
        assert!((5..20).contains(&of_a.messages.len()), "{}", of_a.messages.len());
        assert_eq!(of_b.messages.len(), 0);
        of_b.exactly(world, 2);
        of_a.exactly(world, 40);
    }
}
