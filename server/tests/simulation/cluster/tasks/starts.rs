//! Requests that reach a node before it has loaded its metadata.

use super::fleet::Fleet;
use crate::simulation::cluster::world::{SECOND, World, publish};
use serde_json::json;

/// Each has a definite answer once the cluster serves. The first task has completed, and the second waits.
const REQUESTS: &[(&str, &str, u16)] = &[
    ("submit.c", "Task-Id: new", 200),
    ("submit.other", "Task-Id: first", 200),
    ("get", "Task-Id: done", 200),
    ("get", "Task-Id: unknown", 404),
    ("wait.c", "Task-Id: done", 200),
    ("list", "Task-State: asking", 200),
    ("inspect.c", "Task-Id: done", 200),
    ("output", "Task-Id: done", 200),
    ("signal.c", "Task-Id: delayed", 200),
    ("configure.c", "Task-Keep: true", 200),
    ("configure.c", "Task-Create: false", 200),
    ("schedule.c", "Task-Schedule: s\r\nTask-Cron: @daily\r\nTask-Overlap: skip", 200),
    ("schedules", "", 200),
    ("delete", "Task-Id: unknown\r\nTask-Erase: false", 200),
];

#[test]
fn a_starting_node_gives_the_right_answer_or_asks_for_a_repeat() {
    for world in World::each(3) {
        let mut fleet = Fleet::new(world, 3);
        fleet.add_worker(1);
        fleet.verb("call", "done", &[], "echo");
        fleet.submit("delayed", &["Task-Delay: 1h"], "echo");
        let host = fleet.site.pick(&[0, 1, 2]);
        fleet.site.kill(host);
        fleet.pass(2 * SECOND);
        if fleet.site.seed.is_multiple_of(3) {
            fleet.site.disks.insert(host, Default::default());
        }
        fleet.site.start_node(host);
        let socket = fleet.connect_to(host);
        for (number, (verb, headers, _)) in REQUESTS.iter().enumerate() {
            fleet.write(socket, &publish(&format!("$TASKAPI.{verb} inbox.{socket}.{number}"), headers, ""));
        }
        fleet.write(socket, "SUB jobs w;ack;durable;prefetch=2;ordered=subject group\r\n");
        fleet.pass(30 * SECOND);

        let answers = fleet.read(socket);
        assert_eq!(answers.len(), REQUESTS.len(), "{answers:#?}");
        for answer in answers {
            let number: usize =
                answer.subject.rsplit('.').next().and_then(|it| it.parse().ok()).expect("a number");
            let (verb, _, expected) = REQUESTS[number];
            assert!([expected, 409, 503].contains(&answer.task_status()), "{verb}: {answer:?}");
        }
        let group = fleet.api("CONSUMER.INFO.GROUP_w.members", &json!({}));
        assert_eq!(group["config"]["metadata"]["ringbolt.ordered_by"], "subject", "{group}");
    }
}
