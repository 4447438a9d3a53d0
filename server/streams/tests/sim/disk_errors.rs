//! Read errors, damaged index pages and records that do not decode.

use crate::world::{SECOND, World};
use ringbolt_streams::{BLOCK_BYTES, FileKind, Incident, Mode, open, sim};
use serde_json::json;

/// 400 messages in three chunks, none of them in memory.
fn cold() -> World {
    let mut world = World::with(json!({}));
    world.fill("S", 400, 2);
    world.consume("S", json!({}));
    world.stop();
    world.start(1);
    world
}

#[test]
fn a_consumer_skips_no_message_because_of_read_errors() {
    for (is_page_cached, errors) in [(false, 1), (false, 20), (true, 1), (true, 300)] {
        let mut world = cold();
        if is_page_cached {
            world.must("STREAM.MSG.GET.S", json!({ "seq": 100 }));
        }
        world.disk.read_errors = errors;
        let inbox = world.call("CONSUMER.MSG.NEXT.S.C", json!({ "batch": 400 }));
        world.pass(errors as u64 * SECOND);
        assert!(world.take(&inbox).iter().map(|sent| sent.sequence()).eq(1..=400));
        assert!(world.bus.incidents.contains(&Incident::Disk));
        assert_eq!(world.gauge(|gauges| gauges.lost + gauges.volumes_failed), 0);
    }
}

#[test]
fn a_get_fails_while_the_disk_does_and_succeeds_afterwards() {
    let mut world = cold();
    world.must("STREAM.MSG.GET.S", json!({ "seq": 100 }));
    world.disk.read_errors = 5;
    assert_eq!(world.api("STREAM.MSG.GET.S", json!({ "seq": 1 }))["error"]["err_code"], 10077);
    world.pass(3 * SECOND);
    world.must("STREAM.MSG.GET.S", json!({ "seq": 1 }));
}

#[test]
fn a_damaged_page_is_read_from_its_copy_and_written_again() {
    let mut world = cold();
    world.disk.flip((world.disk.of(FileKind::Index)[0], 40));
    assert_eq!(world.sequences("S").len(), 400);
    assert!(world.bus.incidents.contains(&Incident::Disk));
    world.stop();
    world.recover(0, Mode::Check).expect("the store opens");
    assert_eq!(world.findings, [""; 0]);
}

#[test]
fn a_lost_page_stops_writes_until_a_repair_has_recounted_the_stream() {
    let mut world = cold();
    let [index, segment] = [FileKind::Index, FileKind::Segment].map(|kind| world.disk.of(kind)[0]);
    let head = &world.disk.files[&index].seen[..16];
    let copy = world.disk.files[&segment].seen.windows(16).position(|bytes| bytes == head).expect("a copy");
    world.disk.flip((index, 40));
    world.disk.flip((segment, copy + 40));
    world.call("STREAM.PURGE.S", json!({ "filter": "S.0" }));
    for _ in 0..2 {
        world.pass(SECOND);
        assert_eq!((world.publish("S.0", "", ""), world.pulled("S").len()), (10077, 230));
        assert_eq!(world.gauge(|gauges| gauges.lost), 170);
        world.stop();
        world.start(1);
    }
    world.kill();
    world.recover(0, Mode::Repair).expect("the store is repaired");
    world.crash();
    world.check();
    assert!(world.sequences("S").into_iter().eq((172..=400).step_by(2)));
    assert_eq!(world.publish("S.0", "", ""), 401);
}

#[test]
fn a_record_with_a_valid_checksum_that_does_not_decode_is_refused() {
    // Before the subject come its length, the command, nine bytes of time, and the entry's four fields.
    for (text, back) in [("S.odd", 2), ("S.odd", 1), ("S.odd", 15), ("max_msgs", 1)] {
        let mut world = World::with(json!({}));
        world.publish("S.odd", "", "");
        world.kill();
        let ((file, offset), roots) = (world.disk.find(FileKind::Wal, text), open(&mut world.disk, 0, 0));
        world.disk.spoil(file, |bytes| bytes[offset - back] = 0x7f);
        sim::reseal_flush(
            &mut world.disk,
            &roots.expect("a root")[0],
            file,
            offset / BLOCK_BYTES * BLOCK_BYTES,
        );
        world.disk.fuse = Some(1);
        for mode in [Mode::Serve, Mode::Check, Mode::Repair] {
            let error = world.recover(1, mode).err().unwrap_or_default();
            assert!(error.contains("0-0.wal") && error.contains("does not understand"), "{back}: {error}");
        }
        assert_eq!(world.disk.fuse, Some(1), "nothing is written");
    }
}

#[test]
fn check_and_repair_name_a_damaged_message() {
    let mut world = cold();
    world.kill();
    world.disk.flip(world.disk.find(FileKind::Segment, "00000041"));
    for mode in [Mode::Check, Mode::Repair] {
        world.recover(0, mode).expect("the store opens");
        assert!(
            matches!(&world.findings[..], [only] if only.contains("message 42 ")),
            "{:?}",
            world.findings
        );
    }
}
