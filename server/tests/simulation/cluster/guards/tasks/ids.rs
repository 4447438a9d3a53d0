//! A task cannot block the children of another, or the schedules of another capability, by taking their ids.

use super::operations::{CHILD, RUN, start_run};
use super::support::{ask, json_of, status};
use crate::simulation::cluster::guards::site::{FAR, Hop, Site};
use crate::simulation::cluster::world::SECOND;
use ringbolt_server::sim::cluster::Host;

const ADMIN: (Host, &str) = (FAR, "A");

#[test]
fn a_time_of_a_schedule_gets_its_task_although_its_id_is_taken() {
    for mut site in Site::each(&[Hop::Shard, Hop::Route], |_| ()) {
        let schedule =
            json_of(&ask(&mut site, ADMIN, "schedule.echo", "Task-Schedule: s\r\nTask-Cron: @every 8s"));
        let time = schedule["next"].as_str().expect("a time")[..19].replace(['-', ':'], "");
        assert_eq!(
            status(&ask(&mut site, ADMIN, "submit.other", &format!("Task-Id: echo%3As%3A{time}Z"))),
            200
        );
        site.run(10 * SECOND);
        let tasks = json_of(&ask(&mut site, ADMIN, "list.echo", ""))["tasks"].take();
        assert!(
            tasks[0]["id"].as_str().is_some_and(|id| id.starts_with(&format!("echo:s:{time}Z-"))),
            "{tasks}"
        );
        assert!(tasks[1].is_null(), "{tasks}");
    }
}

#[test]
fn a_child_whose_id_is_taken_gets_one_other_id_however_often_it_is_spawned() {
    for mut site in Site::each(&[Hop::Shard, Hop::Route], |_| ()) {
        let own = &RUN.replace("RUN", &start_run(&mut site, ADMIN));
        for (index, id) in ["one-1-name", &"x".repeat(200)].into_iter().enumerate() {
            let named = &format!("Task-Id: {id}");
            let spawn = |site: &mut Site| ask(site, ADMIN, "submit.echo", &format!("{named}\r\n{CHILD}"));
            ask(&mut site, ADMIN, "submit.other", named);
            ask(&mut site, ADMIN, "submit.third", &format!("{named}\r\n{CHILD}"));
            let first = spawn(&mut site);
            assert_eq!((status(&first), first.header("Task-Existed")), (200, None), "{first:?}");
            ask(&mut site, ADMIN, "cancel.other", named);
            let second = spawn(&mut site);
            site.call(ADMIN, "$JS.API.STREAM.PURGE.TASKS", &format!(r#"{{"filter":"$TASK.state.{id}.>"}}"#));
            for again in [second, spawn(&mut site)] {
                assert_eq!(again.header("Task-Id"), first.header("Task-Id"));
                assert_eq!(again.header("Task-Existed"), Some("true"));
            }
            let children = json_of(&ask(&mut site, ADMIN, "children.echo", own));
            assert_eq!(children["tasks"][2 * index + 1]["id"].as_str(), first.header("Task-Id"));
        }
        // A parent that gives two children one name still learns of its mistake.
        let twice = &format!("Task-Id: twice\r\n{CHILD}");
        assert_eq!(
            ["submit.echo", "submit.other"].map(|verb| status(&ask(&mut site, ADMIN, verb, twice))),
            [200, 422]
        );
    }
}

#[test]
fn a_task_of_the_childs_capability_cannot_take_an_id_that_follows_from_the_parents() {
    for mut site in Site::each(&[Hop::Shard, Hop::Route], |_| ()) {
        let take = |site: &mut Site, id: &str| {
            assert_eq!(status(&ask(site, ADMIN, "submit.part", &format!("Task-Id: {id}"))), 200);
        };
        let spawn =
            |site: &mut Site, id: &str| ask(site, ADMIN, "submit.part", &format!("Task-Id: {id}\r\n{CHILD}"));
        take(&mut site, "one-1-early");
        start_run(&mut site, ADMIN);
        take(&mut site, "one-12-ended");
        ask(&mut site, ADMIN, "cancel.part", "Task-Id: one-12-ended");
        for id in ["one-1-early", "one-12-ended"] {
            let [first, again] = [(); 2].map(|()| spawn(&mut site, id));
            assert_eq!((status(&first), first.header("Task-Existed")), (200, None), "{first:?}");
            assert!(first.header("Task-Id").is_some_and(|own| own.starts_with(&format!("{id}-"))));
            assert_eq!(again.header("Task-Id"), first.header("Task-Id"));
            assert_eq!(again.header("Task-Existed"), Some("true"));
        }
        // A program may have chosen any other id to keep work from running twice.
        for id in ["invoice-1-pay", "one-pay", "one--pay", "one-1", "one1-1-pay"] {
            take(&mut site, id);
            assert_eq!(status(&spawn(&mut site, id)), 422, "{id}");
        }
    }
}
