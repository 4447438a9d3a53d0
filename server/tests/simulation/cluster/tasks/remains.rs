//! A deletion starts none of its tasks, outlasts its leader, and finds what others have left behind.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::deletion::{CANCEL, LETTERS};
use super::fleet::{DAY, Fleet, QUEUE};
use super::lists::list_of;
use super::output::{OUTPUT, Writer};
use super::replays::await_letter;
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World};
use serde_json::json;

const TENANT: &str = "Task-Tenant: blue";

/// Gives `root` children that wait for approvals, others behind their keys, and one that waits for its own.
fn add_waiting_family(fleet: &mut Fleet) {
    fleet.site.events_per_check = 64;
    fleet.submit("root", &[TENANT], "hold");
    fleet.add_child("root", "middle", "hold");
    for (name, input) in [("holder", "agent 0 signal"), ("behind", "echo"), ("last", "echo")] {
        let send = |number| {
            let parent = if number == 0 { "middle" } else { "root" };
            fleet.send_child(parent, &format!("{name}{number}"), &[&format!("Task-Key: {number}")], input)
        };
        for ticket in Vec::from_iter((0..150).map(send)) {
            fleet.succeed(ticket);
        }
        fleet.pass(3 * SECOND);
    }
    for id in ["middle", "root"] {
        fleet.end_step(id, &[CHILDREN], "");
    }
    fleet.submit("spared", &["Task-Key: 7", "Task-Tenant: red"], "echo");
    fleet.pass(3 * SECOND);
    assert_eq!(fleet.starts.len(), 152);
}

#[test]
fn a_deletion_starts_none_of_its_tasks_and_goes_on_after_a_crash() {
    for mut fleet in Fleet::each(8) {
        let fleet = &mut fleet;
        fleet.configure(&["Task-Ack-Wait: 5s"]);
        fleet.add_worker(64);
        add_waiting_family(fleet);
        let selector = [TENANT, "Task-Id: root"][fleet.site.seed as usize / 2 % 2];
        if fleet.site.seed / 4 % 2 == 0 {
            assert_eq!(fleet.delete(&[selector, CANCEL]), 452);
        } else {
            // Nobody repeats this request.
            let leader = fleet.leader("TASKS");
            fleet.site.administer(
                0,
                "A",
                "$TASKAPI.delete",
                format!("NATS/1.0\r\n{selector}\r\n{CANCEL}\r\n\r\n").as_bytes(),
            );
            assert!(fleet.within(10 * SECOND, |fleet| !fleet.callers.endings.is_empty()));
            fleet.crash(leader, SECOND);
        }
        fleet.ends("spared", "completed");
        fleet.eventually("the deletion", |fleet| fleet.records("*.submitted").len() == 1);
        let started = Vec::from_iter(fleet.starts[152..].iter().map(|start| &*start.id));
        assert!(started.iter().all(|&id| id == "spared"), "{started:?}");
    }
}

#[test]
fn a_tenant_is_deleted_beside_a_queue_that_has_lost_its_consumer() {
    for mut fleet in Fleet::each(2) {
        fleet.submit("t", &[], "echo");
        let names = fleet.api(&format!("CONSUMER.NAMES.{QUEUE}"), &json!({}));
        let name = names["consumers"][0].as_str().expect("a consumer");
        fleet.api(&format!("CONSUMER.DELETE.{QUEUE}.{name}"), &json!({}));
        fleet.verb("cancel", "t", &[], "");
        assert_eq!(fleet.delete(&[TENANT]), 0);
    }
}

#[test]
fn deleting_a_task_costs_the_same_beside_many_queued_ones() {
    for world in World::each(1) {
        let mut fleet = Fleet::new(world, 1);
        let costs = [0..100, 100..20_000].map(|numbers| {
            let deleted = numbers.start..numbers.start + 20;
            fleet.ask_each("submit", numbers, &["Task-Id: t#"]);
            fleet.pass(40 * SECOND);
            fleet.ask_each("delete", deleted, &["Task-Id: t#", CANCEL])
        });
        assert!(costs[1] < 2 * costs[0], "{costs:?}");
    }
}

/// Lets `root` and `leaf` wait for longer than the two tasks between them are kept.
fn add_family_with_a_gap(fleet: &mut Fleet) {
    fleet.submit("root", &[], "hold");
    let ticket = fleet.send_child("root", "secret", &[TENANT], "hold");
    fleet.succeed(ticket);
    for (parent, id) in [("secret", "below"), ("below", "leaf")] {
        let ticket = fleet.send_child(parent, id, &["Task-Tenant: red"], "hold");
        fleet.succeed(ticket);
    }
    for id in ["secret", "below"] {
        fleet.end_run(id, &[], id);
    }
    for id in ["root", "leaf"] {
        fleet.end_step(id, &[ANY_SIGNAL], "");
    }
    fleet.put_clocks_ahead(15 * DAY);
    fleet.eventually("the expiry", |fleet| fleet.records("*.submitted").len() == 2);
}

#[test]
fn a_deletion_finds_the_descendants_behind_expired_tasks() {
    for mut fleet in Fleet::each_with_worker(4) {
        add_family_with_a_gap(&mut fleet);
        fleet.submit("stranger", &["Task-Delay: 24h"], "echo");
        assert_eq!(fleet.delete(&["Task-Id: root", CANCEL]), 2);
        assert_eq!(fleet.unfinished(), ["stranger"]);
    }
}

/// Leaves `t0`, its child `t1` and their descendant `t20`.
fn add_chain_with_a_long_gap(fleet: &mut Fleet) {
    fleet.submit("t0", &[], "hold");
    for depth in 1..=20 {
        let parent = &format!("t{}", depth - 1);
        fleet.add_child(parent, &format!("t{depth}"), "hold");
        if depth <= 2 {
            fleet.end_step(parent, &[ANY_SIGNAL], "");
        } else {
            fleet.end_run(parent, &[], "");
        }
    }
    fleet.end_step("t20", &[ANY_SIGNAL], "");
    fleet.put_clocks_ahead(15 * DAY);
    fleet.eventually("the expiry", |fleet| fleet.records("*.submitted").len() == 3);
}

#[test]
fn a_deletion_finds_the_descendants_behind_any_number_of_expired_tasks() {
    for mut fleet in Fleet::each_with_worker(4) {
        add_chain_with_a_long_gap(&mut fleet);
        assert_eq!(fleet.delete(&["Task-Id: t0", CANCEL]), 3);
    }
}

#[test]
fn a_deletion_that_cannot_tell_the_descendants_of_a_child_is_refused() {
    for mut fleet in Fleet::each_with_worker(4) {
        add_chain_with_a_long_gap(&mut fleet);
        let (answer, count) = fleet.try_delete("$TASKAPI.delete", &["Task-Id: t1", CANCEL]);
        assert_eq!((answer.task_status(), count), (412, 0));
        assert!(answer.body.contains("t20"), "{answer:?}");
        assert_eq!(["t20", "t1"].map(|id| fleet.delete(&[&format!("Task-Id: {id}"), CANCEL])), [1, 1]);
    }
}

#[test]
fn a_distant_descendant_does_not_hinder_a_deletion_that_names_it() {
    for mut fleet in Fleet::each_with_worker(4) {
        add_chain_with_a_long_gap(&mut fleet);
        assert_eq!(fleet.delete_list(&[CANCEL], &list_of(&["t1", "t20"])), (2, vec![]));
    }
}

#[test]
fn unknown_ids_in_a_list_share_one_search() {
    for mut fleet in Fleet::each_with_worker(4) {
        let fleet = &mut fleet;
        add_family_with_a_gap(fleet);
        let list = list_of(&["a", "b", "c", "secret", "x", "y", "z"]);
        assert_eq!(fleet.delete_list(&[CANCEL, "Task-Erase: true"], &list), (1, vec![]));
        assert!(!fleet.stores("secret"));
        assert_eq!(fleet.unfinished(), ["root"]);
    }
}

#[test]
fn a_repeated_deletion_finds_the_descendants_behind_a_gap_after_their_root_is_gone() {
    for mut fleet in Fleet::each_with_worker(4) {
        let fleet = &mut fleet;
        add_family_with_a_gap(fleet);
        // Protected output holds the deletion up at the leaf.
        fleet.give_signal("leaf", "go", "yes");
        Writer::of_start(fleet, "leaf", 1).write(fleet, &["draft"]);
        let mut config = fleet.api(&format!("STREAM.INFO.{OUTPUT}"), &json!({}))["config"].take();
        config["deny_delete"] = true.into();
        fleet.api(&format!("STREAM.UPDATE.{OUTPUT}"), &config);
        assert!(fleet.verb("delete", "root", &[CANCEL], "").task_json()["waiting"].is_string());
        assert_eq!(fleet.verb("retry", "leaf", &[], "").task_status(), 412);
        fleet.pass(15 * SECOND);
        assert!(fleet.verb("delete", "root", &[CANCEL], "").task_json()["waiting"].is_string());
        fleet.order("STREAM.LEADER.STEPDOWN.TASKS");
        fleet.pass(3 * SECOND);
        fleet.api(&format!("STREAM.DELETE.{OUTPUT}"), &json!({}));
        fleet.eventually("the deletion", |fleet| fleet.count_in("TASKS") == 0);
    }
}

#[test]
fn a_parent_forgets_the_id_and_the_result_of_an_expired_child_that_is_deleted() {
    for selector in ["Task-Id: secret", TENANT] {
        for mut fleet in Fleet::each_with_worker(4) {
            let fleet = &mut fleet;
            add_family_with_a_gap(fleet);
            assert!(fleet.stores("secret"));
            fleet.delete(&[selector, CANCEL]);
            assert!(!fleet.stores("secret"));
            assert_eq!(fleet.unfinished().len(), if selector == TENANT { 2 } else { 1 });
            fleet.give_signal("root", "go", "yes");
            let job = fleet.running_job("root");
            let child = json!({ "id": "", "capability": "c", "state": "completed", "deleted": true });
            assert_eq!(fleet.ask_for_run("children", &job, "").task_json()["tasks"], json!([child]));
        }
    }
}

#[test]
fn a_deletion_finds_the_output_and_the_dead_letters_of_purged_tasks() {
    for selector in ["Task-Id: secret", TENANT] {
        for mut fleet in Fleet::each_with_worker(2) {
            let fleet = &mut fleet;
            fleet.submit("secret", &[TENANT], "hold");
            Writer::of_start(fleet, "secret", 0).write(fleet, &["secret"]);
            let job = fleet.running_job("secret");
            fleet.request(&job.reply, &[], "+TERM no");
            await_letter(fleet, "secret", 1);
            fleet.api("STREAM.PURGE.TASKS", &json!({}));
            fleet.submit("later", &[], "hold");
            Writer::of_start(fleet, "later", 0).write(fleet, &["kept"]);
            fleet.delete(&[selector]);
            assert_eq!([OUTPUT, LETTERS].map(|name| fleet.count_in(name)), [1, 0]);
            assert!(!fleet.stores("secret"));
        }
    }
}

#[test]
fn the_links_of_a_large_family_leave_in_portions() {
    for is_deleted in [false, true] {
        for world in World::each(1) {
            let mut fleet = Fleet::new(world, 1);
            let fleet = &mut fleet;
            fleet.add_worker(64);
            fleet.submit("root", &[], "hold");
            fleet.ask_each(
                "submit",
                0..6000,
                &["Task-Id: t#", "Task-Parent: root", "Task-Parent-Capability: c"],
            );
            fleet.end_step("root", &[CHILDREN], "");
            fleet.running_job("root");
            fleet.end_step("root", &[ANY_SIGNAL], "");
            fleet.put_clocks_ahead(15 * DAY);
            fleet.eventually("the expiry", |fleet| fleet.count_in("TASKS") < 6010);
            fleet.verb("cancel", "root", &[], "");
            if is_deleted {
                fleet.send_verb("delete", "root", &[], "");
            } else {
                fleet.site.sleep_until(0, 30 * DAY as i64);
                fleet.order("STREAM.INFO.TASKS");
            }
            // The info of a stream waits for the command that is being applied.
            let mut counts = Vec::new();
            while counts.last() != Some(&0) {
                counts.push(fleet.count_in("TASKS"));
                fleet.pass(if counts.last() > Some(&6000) && !is_deleted { MILLISECOND } else { 0 });
            }
            assert!(counts.iter().any(|count| (1..6000).contains(count)), "{is_deleted}: {counts:?}");
        }
    }
}
