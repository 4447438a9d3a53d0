//! Clients that wait for a task or its output reconnect, keep their inboxes, and repeat their requests.

use super::fleet::Fleet;
use super::output::{Viewer, Writer};
use crate::simulation::cluster::moves::Fate;
use crate::simulation::cluster::world::{Message, SECOND, World, publish};
use ringbolt_server::sim::cluster::{Host, Socket};

/// Connects a client that waits for the end of a task, and for its first output.
fn wait_on(fleet: &mut Fleet, host: Host, id: &str) -> Socket {
    let client = fleet.site.client(host, "A", &format!("SUB moved.{id}.* 1\r\n"));
    for verb in ["wait", "output"] {
        let subjects = format!("$TASKAPI.{verb}.c moved.{id}.{verb}");
        fleet.write(client, &publish(&subjects, &format!("Task-Id: {id}"), ""));
    }
    fleet.pass(SECOND / 5);
    client
}

#[track_caller]
fn only_answer(fleet: &mut Fleet, client: Socket) -> Message {
    fleet.pass(SECOND / 5);
    let mut answers = fleet.read(client);
    assert_eq!(answers.len(), 1, "{answers:?}");
    answers.remove(0)
}

#[test]
fn repeated_waits_for_a_task_and_its_output_are_answered_once_after_a_move() {
    for mut fleet in Fleet::each(2) {
        let nodes = fleet.site.nodes;
        let fates = [Fate::StaysUp, Fate::Restarts, Fate::Dies];
        Writer::start(&mut fleet, "first").write(&mut fleet, &["creates the stream"]);
        for fate in fates.into_iter().take(nodes.into()) {
            let id = &format!("{fate:?}");
            fleet.submit(id, &["Task-Delay: 6s"], "echo 3600000");
            let leader = fleet.leader("TASKS");
            let [old, new] = [1, 2].map(|distance| (leader + distance) % nodes);
            let first = wait_on(&mut fleet, old, id);
            fate.strike(&mut fleet.site, old, &[first]);
            fleet.pass(3 * SECOND);
            let second = wait_on(&mut fleet, new, id);
            Writer::start(&mut fleet, id).write(&mut fleet, &["a", "b"]);
            let mut viewer = Viewer::of(id);
            viewer.take(&only_answer(&mut fleet, second));
            assert_eq!(viewer.events, ["<1.1.1>", "a", "b"]);
            fleet.verb("cancel", id, &[], "");
            assert_eq!(only_answer(&mut fleet, second).header("Task-State"), Some("canceled"));
        }
    }
}

#[test]
fn a_connection_of_a_restarted_node_does_not_inherit_the_waits_of_an_earlier_one() {
    for world in World::each(1) {
        let mut fleet = Fleet::new(world, 3);
        fleet.submit("t", &[], "echo 0");
        let host = (fleet.leader("TASKS") + 1) % 3;
        // With so many, some connections of both runs have the same slot and generation.
        let wait = publish("$TASKAPI.wait.c moved", "Task-Id: t", "");
        (0..16).for_each(|_| _ = fleet.site.client(host, "A", &wait));
        fleet.pass(SECOND / 5);
        fleet.crash(host, 0);
        fleet.site.await_cluster();
        let later = [(); 16].map(|()| fleet.site.client(host, "worker", "SUB moved 1\r\n"));
        fleet.verb("cancel", "t", &[], "");
        fleet.pass(SECOND / 5);
        assert_eq!(later.map(|client| fleet.read(client).len()), [0; 16]);
    }
}
