//! Stored output through failovers, cuts, purges, restores and full stores.

use super::backups::replacing;
use super::callers::is_success;
use super::fleet::Fleet;
use super::output::{OUTPUT, Viewer, Writer};
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World, publish};
use ringbolt_streams::Sizes;
use serde_json::json;

/// Separates the leader of a stream from that of `TASKS`. Both still reach the third node.
pub fn cut_from_records(fleet: &mut Fleet, stream: &str) {
    while fleet.leader(stream) == fleet.leader("TASKS") {
        fleet.order(&format!("STREAM.LEADER.STEPDOWN.{stream}"));
        fleet.pass(SECOND);
    }
    let [one, other] = [stream, "TASKS"].map(|name| fleet.leader(name));
    fleet.site.cut(one, other);
    fleet.site.cut(other, one);
    let socket = fleet.site.client(3 - one - other, "A", "");
    fleet.write(socket, &format!("SUB inbox.{socket}.> inbox\r\n"));
    fleet.callers.socket = Some(socket);
}

#[test]
fn a_live_viewer_gets_exactly_the_stored_output_through_crashes_and_elections() {
    for mut fleet in Fleet::each(4) {
        let fleet = &mut fleet;
        let mut writer = Writer::start(fleet, "t");
        let mut viewer = Viewer::of("t");
        viewer.read(fleet);
        let chunks = Vec::from_iter((0..16).map(|number| number.to_string()));
        for chunk in &chunks {
            let stream = if writer.next == 0 { "TASKS" } else { fleet.site.pick(&[OUTPUT, OUTPUT, "TASKS"]) };
            let leader = fleet.leader(stream);
            let poll = viewer.send(fleet, "2s");
            let write = writer.send(fleet, &[chunk]);
            fleet.transfers_max = fleet.site.transfers + fleet.site.below(30) as u64;
            fleet.pass(10 * MILLISECOND);
            fleet.transfers_max = u64::MAX;
            match fleet.site.below(4) {
                0 => fleet.crash(leader, SECOND),
                1 => fleet.site.reset_links(leader),
                _ => fleet.order(&format!("STREAM.LEADER.STEPDOWN.{stream}")),
            }
            fleet.succeed(write);
            viewer.take(&fleet.succeed(poll));
        }
        // This write races with the end.
        fleet.send_verb("cancel", "t", &[], "");
        writer.send(fleet, &["last"]);
        fleet.verb("wait", "t", &[], "");
        // The end is withheld while that write is in the log, so the viewer waits.
        let poll = viewer.send(fleet, "10s");
        let has_more = viewer.take(&fleet.succeed(poll));
        let seen = if has_more { viewer.read(fleet) } else { viewer.events.join(" ") };
        assert_eq!(seen.replace(" last", ""), format!("<1.1.1> {} [canceled]", chunks.join(" ")));
        fleet.pass(10 * SECOND);
        assert_eq!(Viewer::of("t").read(fleet), seen);
    }
}

#[test]
fn output_begins_while_a_node_is_down_and_ends_while_the_leaders_are_cut_apart() {
    for world in World::each(1) {
        let fleet = &mut Fleet::new(world, 3);
        let [mut early, mut late] = ["t", "u"].map(|id| Writer::start(fleet, id));
        fleet.site.kill(1);
        early.write(fleet, &["a"]);
        fleet.site.start_node(1);
        fleet.pass(10 * SECOND);
        cut_from_records(fleet, OUTPUT);
        late.write(fleet, &["b"]);
        fleet.verb("cancel", "u", &[], "");
        assert_eq!(Viewer::of("u").read(fleet), "<1.1.1> b [canceled]");
    }
}

#[test]
fn viewers_learn_of_removed_output_and_the_writer_goes_on() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        Writer::start(fleet, "silent");
        for (call, seconds) in [("PURGE", 0), ("PURGE", 10), ("DELETE", 0)] {
            let id = &format!("{call}{seconds}");
            let mut writer = Writer::start(fleet, id);
            let [mut behind, mut current, mut new] = [id; 3].map(|id| Viewer::of(id));
            writer.write(fleet, &["a"]);
            behind.read(fleet);
            writer.write(fleet, &["b"]);
            current.read(fleet);
            fleet.order(&format!("STREAM.{call}.{OUTPUT}"));
            fleet.pass((seconds + 1) * SECOND);
            assert_eq!(new.read(fleet), "(expired)");
            writer.write(fleet, &["c"]);
            assert_eq!([new, current, behind].map(|mut it| it.read(fleet)), ["c", "c", "(expired) c"]);
        }
        fleet.update(OUTPUT, &[("max_age", SECOND), ("duplicate_window", SECOND)]);
        for (id, expected) in [("DELETE0", "(expired) [canceled]"), ("silent", "[canceled]")] {
            fleet.verb("cancel", id, &[], "");
            fleet.pass(10 * SECOND);
            assert_eq!(Viewer::of(id).read(fleet), expected);
        }
    }
}

#[test]
fn cursors_keep_their_meaning_when_a_restore_reuses_sequences() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        let mut writer = Writer::start(fleet, "t");
        let mut viewers = ["t"; 3].map(Viewer::of);
        writer.write(fleet, &["a"]);
        let file = fleet.save(&mut |_| ()).expect("a backup");
        for viewer in &mut viewers[1..] {
            writer.write(fleet, &["lost"]);
            viewer.read(fleet);
        }
        let poll = viewers[2].send(fleet, "1m");
        fleet.restore(&file, &[OUTPUT], &replacing()).expect("a restore");
        for chunk in ["b", "c", "d"] {
            writer.write(fleet, &[chunk]);
        }
        fleet.succeed(poll);
        let expected = ["<1.1.1> a (expired) b c d", "(expired) b c d", "b c d"];
        assert_eq!(viewers.map(|mut viewer| viewer.read(fleet)), expected);
    }
}

#[test]
fn a_full_store_cuts_the_output_for_the_writer_and_for_later_viewers() {
    for mut world in World::each(4) {
        let has_limit = world.seed % 4 < 2;
        world.stored_bytes_max = has_limit.then_some(128 << 10);
        world.store_sizes = Sizes {
            wal_bytes: 64 << 10,
            checkpoint_bytes: 64 << 10,
            chunk_bytes: 4096,
            cache_bytes_max: 64 << 10,
        };
        let fleet = &mut Fleet::by_seed(world);
        let mut writer = Writer::start(fleet, "t");
        writer.write(fleet, &["a"]);
        fleet.api("STREAM.CREATE.OTHER", &json!({ "name": "OTHER", "num_replicas": fleet.site.replicas() }));
        for disk in fleet.site.disks.values_mut().filter(|_| !has_limit) {
            disk.capacity = Some(disk.used() + (3 << 20));
        }
        let large = &"x".repeat(8000);
        while is_success(&fleet.request("OTHER", &[], large)) {}
        fleet.pass(3 * SECOND);
        assert_eq!(writer.attempt(fleet, &[large]), "full");
        fleet.api("STREAM.PURGE.OTHER", &json!({}));
        let leader = fleet.leader(OUTPUT);
        fleet.crash(leader, SECOND);
        assert_eq!(writer.attempt(fleet, &["b"]), "full");
        assert_eq!(Viewer::of("t").read(fleet), "<1.1.1> a (full)");
    }
}

#[test]
fn output_fits_beside_reserved_storage_and_a_full_stream_keeps_that_of_unfinished_tasks() {
    for mut world in World::each(2) {
        world.stored_bytes_max = Some(4 << 20);
        let fleet = &mut Fleet::by_seed(world);
        let config =
            json!({ "name": "OTHER", "num_replicas": fleet.site.replicas(), "max_bytes": 3900 << 10 });
        fleet.api("STREAM.CREATE.OTHER", &config);
        let large = &"x".repeat(9000);
        Writer::start(fleet, "draft").write(fleet, &["a"]);
        for number in 0..10 {
            let id = &format!("ended{number}");
            Writer::start(fleet, id).write(fleet, &[large]);
            fleet.end_run(id, &[], "");
            fleet.pass(SECOND);
        }
        assert_eq!(Viewer::of("ended0").read(fleet), "(expired) [completed]");
        assert!(Viewer::of("ended9").read(fleet).contains(large));
        let mut writer = Writer::start(fleet, "t");
        let is_cut = |_| {
            fleet.pass(SECOND);
            writer.attempt(fleet, &[large]) == "full"
        };
        let count = (0..10).position(is_cut).expect("a cut");
        let text = Viewer::of("t").read(fleet).replace(large, "x");
        assert!(count > 4 && text == format!("<1.1.1> {}(full)", "x ".repeat(count)), "{text}");
        assert_eq!(Viewer::of("draft").read(fleet), "<1.1.1> a");
    }
}

#[test]
fn a_handler_goes_on_and_a_viewer_gets_the_reason_if_the_stream_cannot_be_created() {
    for mut fleet in Fleet::each(2) {
        fleet.api("STREAM.CREATE.TASK_OUTPUT", &json!({ "name": OUTPUT }));
        assert_eq!(Writer::start(&mut fleet, "t").attempt(&mut fleet, &["a"]), "full");
        let answer = fleet.verb("output", "t", &[], "");
        assert!(answer.task_status() == 507 && answer.body.contains("TASK_OUTPUT exists"), "{answer:?}");
        fleet.api("STREAM.DELETE.TASK_OUTPUT", &json!({}));
        fleet.pass(SECOND);
        assert_eq!(Viewer::of("t").read(&mut fleet), "(expired)");
    }
}

#[test]
fn waiting_viewers_are_limited_and_do_not_stop_the_writer() {
    for mut world in World::each(2) {
        let has_stream = world.seed % 2 == 1;
        world.memory_bytes_max = 32 << 20;
        let fleet = &mut Fleet::by_seed(world);
        let mut writer = Writer::start(fleet, "t");
        if has_stream {
            Writer::start(fleet, "other").write(fleet, &["x"]);
        }
        Viewer::of("t").read(fleet);
        let socket = fleet.connect().expect("a connection");
        let subjects = format!("$TASKAPI.output inbox.{socket}.{}", "x".repeat(150));
        let polls = publish(&subjects, "Task-Id: t", "").repeat(100);
        let refusal = (0..200).find_map(|_| {
            fleet.site.say(socket, &polls);
            fleet.read(socket).pop()
        });
        assert_eq!(refusal.expect("a refusal").task_status(), 429);
        fleet.site.close(socket);
        writer.write(fleet, &["a"]);
        assert_eq!(Viewer::of("t").read(fleet), "<1.1.1> a");
    }
}
