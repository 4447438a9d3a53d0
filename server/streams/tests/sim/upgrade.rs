//! Stores of version 0.1.0 are upgraded in place, whatever interrupts that.

#![allow(clippy::disallowed_types, reason = "tar unpacks the fixtures")]

use crate::world::{SECOND, World};
use ringbolt_streams::sim::{Disk, Fault};
use ringbolt_streams::{FileKind, FileName, Mode, Reach, Sizes, StreamId};
use std::process::Command;

/// Just after the fixtures were recorded, so that nothing in them expires.
pub const RECORDED: u64 = 1_798_533_730 * SECOND;

pub fn fixture(name: &str) -> Disk {
    unpack(&format!("0.1.0/{name}"))
}

pub fn unpack(name: &str) -> Disk {
    let archive = format!("{}/../tests/fixtures/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let tar = |arguments: &[&str]| Command::new("tar").args(arguments).output().expect("tar runs").stdout;
    let mut disk = Disk::default();
    for path in String::from_utf8_lossy(&tar(&["-tzf", &archive])).lines() {
        if let Some(name) = path.rsplit('/').next().and_then(FileName::parse) {
            disk.spoil(name, |bytes| *bytes = tar(&["-xzOf", &archive, path]));
        }
    }
    disk
}

fn world_on(disk: &Disk, seed: usize) -> World {
    let mut world = World::new(seed as u64);
    (world.disk, world.settings.sizes, world.account) = (disk.clone(), Sizes::default(), "SHOP");
    world.clock.unix = RECORDED;
    world.bus.reaches.extend(["pushed", "$GROUP.A", "$GROUP.B"].map(|to| (to.to_owned(), Reach::Nobody)));
    world
}

/// The messages, message ids and consumers of all streams.
fn contents(world: &World) -> Vec<String> {
    let ids = (0..2).flat_map(|volume| (0..100).map(move |number| StreamId { volume, number }));
    ids.flat_map(|id| world.describe(id).into_iter().skip(1)).collect()
}

/// Runs an upgrade for each write that `disturb` can affect. It returns whether there was such a write.
fn assert_survives(disturb: impl Fn(&mut World, usize) -> bool) {
    for disk in ["store-stopped", "store-killed"].map(fixture) {
        let mut undisturbed = world_on(&disk, 0);
        undisturbed.start(1);
        let before = contents(&undisturbed);
        assert!(before.len() > 400);
        for writes in 0.. {
            let mut world = world_on(&disk, writes);
            let goes_on = disturb(&mut world, writes);
            let is_acknowledged = world.take("ack").iter().any(|sent| sent.json()["seq"] != 0);
            (world.disk.fuse, world.disk.capacity) = (None, None);
            // The first start finishes the upgrade, and the second reads its result.
            for _ in 0..2 {
                world.lose_power();
                world.start(1);
                assert!(
                    world.findings.iter().all(|finding| finding.contains(".root")),
                    "{:?}",
                    world.findings
                );
                world.settle();
                let mut after = contents(&world);
                let added = after.extract_if(.., |line| line.starts_with("ORDERS_A.new ")).count();
                assert!(
                    added == 1 || !is_acknowledged,
                    "an acknowledged message is lost after {writes} writes"
                );
                assert_eq!(after.iter().zip(&before).find(|(after, before)| after != before), None);
                assert_eq!(after.len(), before.len());
            }
            world.check();
            assert!(disk.of(FileKind::State).iter().all(|old| !world.disk.files.contains_key(old)));
            if !goes_on {
                assert!(writes > 20 && is_acknowledged);
                break;
            }
        }
    }
}

fn start_and_publish(world: &mut World) {
    if let Ok(volumes) = world.recover(1, Mode::Serve) {
        world.serve(volumes, 1);
        world.send_from("ack", "ORDERS_A.new", "", b"during the upgrade");
        world.pass(SECOND);
    }
}

#[test]
fn a_power_cut_at_any_write_of_an_upgrade_loses_nothing() {
    assert_survives(|world, writes| {
        world.disk.fuse = Some(writes);
        start_and_publish(world);
        world.disk.fuse == Some(0)
    });
}

#[test]
fn a_full_disk_at_any_write_of_an_upgrade_loses_nothing() {
    assert_survives(|world, writes| {
        world.disk.fault = Some((writes, Fault::Full));
        start_and_publish(world);
        world.disk.fault.is_none()
    });
}

#[test]
fn a_store_on_a_full_disk_is_served_before_its_upgrade_completes() {
    let mut world = world_on(&fixture("store-killed"), 0);
    world.disk.capacity = Some(0);
    for _ in 0..2 {
        world.crash();
        world.pass(SECOND);
        let message = world.must("STREAM.MSG.GET.ORDERS_A", serde_json::json!({ "seq": 7 }));
        assert_eq!(message["message"]["data"], "bWVzc2FnZSA3");
    }
}
