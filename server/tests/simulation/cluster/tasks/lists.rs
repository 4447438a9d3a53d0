//! Deleting a list of tasks as one deletion.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::deletion::CANCEL;
use super::fleet::Fleet;
use crate::simulation::cluster::world::SECOND;
use serde_json::{Value, json};

pub fn list_of(ids: &[&str]) -> Value {
    ids.iter().map(|id| json!({ "id": id })).collect()
}

impl Fleet {
    /// Returns the number of deleted tasks, and the ids that were refused.
    #[track_caller]
    pub fn delete_list(&mut self, headers: &[&str], list: &Value) -> (u64, Vec<String>) {
        let (answer, count) = self.try_delete_with("$TASKAPI.delete", headers, &list.to_string());
        assert_eq!(answer.task_status(), 200, "{answer:?}");
        let refused = answer.task_json()["refused"].as_array().cloned().unwrap_or_default();
        (count, refused.iter().map(|task| task["id"].as_str().expect("an id").to_owned()).collect())
    }
}

#[test]
fn no_listed_task_starts_although_the_deletion_frees_its_key() {
    for mut fleet in Fleet::each(4) {
        let fleet = &mut fleet;
        fleet.configure(&["Task-Ack-Wait: 5s"]);
        fleet.add_worker(8);
        fleet.submit("holder", &["Task-Key: k"], "hold");
        fleet.end_step("holder", &[ANY_SIGNAL], "");
        fleet.submit("parent", &[], "hold");
        let ticket = fleet.send_child("parent", "child", &["Task-Key: k"], "echo");
        fleet.succeed(ticket);
        fleet.end_step("parent", &[CHILDREN], "");
        fleet.submit("next", &["Task-Key: k"], "echo");
        fleet.submit("spared", &["Task-Key: k"], "echo");
        let list = list_of(&["holder", "child", "unknown", "parent", "next"]);
        if fleet.site.seed % 4 < 2 {
            assert_eq!(fleet.delete_list(&[CANCEL], &list), (4, vec![]));
        } else {
            let leader = fleet.leader("TASKS");
            let first = fleet.send("$TASKAPI.delete", &[CANCEL], &list.to_string());
            let micros = fleet.site.pick(&[500, 1500, 3000, 6000, 10_000, 30_000]);
            fleet.pass(micros * 1000);
            fleet.crash(leader, SECOND);
            fleet.answer(first);
            fleet.delete_list(&[CANCEL], &list);
        }
        fleet.ends("spared", "completed");
        assert_eq!(
            Vec::from_iter(fleet.starts.iter().map(|start| &start.id)),
            ["holder", "parent", "spared"]
        );
        assert_eq!(fleet.records("*.submitted").len(), 1);
    }
}

#[test]
fn a_list_names_the_tasks_that_it_must_leave() {
    for mut fleet in Fleet::each_with_worker(8) {
        let fleet = &mut fleet;
        for id in ["ended", "retried", "a%20b"] {
            fleet.verb("call", id, &[], "echo");
        }
        for parent in ["failed", "running"] {
            fleet.submit(parent, &[], "hold");
            fleet.add_child(parent, &format!("of-{parent}"), "echo");
            fleet.ends(&format!("of-{parent}"), "completed");
        }
        // By itself, its child would be refused, because a retry would run that again.
        fleet.verb("cancel", "failed", &[], "");
        let mut list = list_of(&["retried", "ended", "a b", "of-failed", "failed", "running", "of-running"]);
        list[0]["generation"] = 2.into();
        let (count, mut refused) = fleet.delete_list(&[], &list);
        refused.sort();
        assert_eq!((count, refused.join(" ")), (4, "of-running retried running".to_owned()));
        assert_eq!(fleet.records("*.submitted").len(), 3);
        assert_eq!(fleet.delete_list(&["Task-Erase: true"], &json!([])), (0, vec![]));
    }
}

#[test]
fn a_bad_list_deletes_nothing() {
    for mut fleet in Fleet::each(1) {
        fleet.add_worker(1);
        fleet.verb("call", "a", &[], "echo");
        for (headers, list) in [
            (&[][..], r#"[{"id": "a"}, {"id": ""}]"#),
            (&[], r#"[{"id": "a", "state": "failed"}]"#),
            (&[], r#"[{"id": "a", "generation": 0}]"#),
            (&[], r#"{"id": "a"}"#),
            (&["Task-Id: a"], "[]"),
            (&["Task-Tenant: t"], r#"[{"id": "a"}]"#),
        ] {
            assert_eq!(fleet.request("$TASKAPI.delete", headers, list).task_status(), 400, "{list:.50}");
        }
        assert_eq!(fleet.get("a")["state"], "completed");
    }
}
