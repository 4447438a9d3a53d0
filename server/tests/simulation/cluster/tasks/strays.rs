//! Jobs without records, and records that have lost their later ones.

use super::agents::ANY_SIGNAL;
use super::backups::replacing;
use super::deletion::CANCEL;
use super::fleet::{Fleet, QUEUE};
use super::limits::submit_many;
use crate::simulation::cluster::world::{SECOND, World};
use ringbolt_server::sim::cluster::Host;
use ringbolt_streams::{FileKind, Mode};
use serde_json::json;

const TENANT: &str = "Task-Tenant: blue";

impl Fleet {
    /// Stops a node, destroys both copies of the index pages that contain `text`, and repairs its store.
    pub fn destroy_pages(&mut self, host: Host, text: &str) {
        self.note(&format!("{host} loses the pages with {text}"));
        self.site.kill(host);
        let sizes = self.site.store_sizes;
        let disk = self.site.disks.get_mut(&host).expect("a disk");
        for name in [FileKind::Segment, FileKind::Index].map(|kind| disk.of(kind)).concat() {
            disk.spoil(name, |bytes| {
                // Only in a page does one subject follow another.
                let text = format!("{text}$TASK.state.");
                for start in 0..bytes.len() {
                    if bytes[start..].starts_with(text.as_bytes()) {
                        bytes[start] ^= 1;
                    }
                }
            });
        }
        for root in ringbolt_streams::open(disk, 1, 0).expect("the store opens") {
            ringbolt_streams::recover(disk, root, sizes, Mode::Repair).expect("the volume is repaired");
        }
        self.site.start_node(host);
    }
}

#[test]
fn a_tenant_that_was_deleted_during_a_backup_stays_gone_after_the_restore() {
    for mut fleet in Fleet::each(2) {
        submit_many(&mut fleet, "t", 20, &[TENANT], "echo");
        // One of the backups has the jobs, and the records after the deletion.
        for request in 0..8 {
            let mut left = request;
            let saved = fleet.save(&mut |fleet| {
                left -= 1;
                if left == -1 {
                    fleet.delete(&[TENANT, CANCEL]);
                }
            });
            fleet.restore(&saved.expect("a backup"), &[], &replacing()).expect("a restore");
            fleet.pass(3 * SECOND);
            fleet.delete(&[TENANT, CANCEL]);
            assert_eq!(["TASKS", QUEUE].map(|name| fleet.count_in(name)), [0; 2], "at request {request}");
            submit_many(&mut fleet, "t", 20, &[TENANT], "echo");
        }
    }
}

#[test]
fn no_restore_makes_a_task_of_a_job_that_the_server_has_derived() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        fleet.submit("purged", &[], "echo");
        let earlier = fleet.save(&mut |_| ()).expect("a backup");
        fleet.api("STREAM.PURGE.TASKS", &json!({}));
        fleet.check_jobs_match();
        fleet.delete(&["Task-Id: purged", CANCEL]);
        let empty = fleet.save(&mut |_| ()).expect("a backup");
        fleet.restore(&earlier, &[QUEUE], &replacing()).expect("a restore");
        fleet.pass(3 * SECOND);
        assert!(fleet.check_jobs_match().is_empty());

        fleet.api("STREAM.PURGE.TASKS", &json!({}));
        fleet.submit("later", &[], "echo");
        fleet.store_old_task("written", &[], "echo");
        fleet.restore(&empty, &["TASKS"], &replacing()).expect("a restore");
        fleet.pass(3 * SECOND);
        assert_eq!(fleet.check_jobs_match(), ["written"]);
        assert!(fleet.site.log.iter().any(|line| line.contains("has no task")), "{:?}", fleet.site.log);
    }
}

#[test]
fn a_job_that_outlives_its_records_keeps_its_tenant_also_in_a_restored_queue() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        for verb in ["PURGE", "DELETE"] {
            fleet.submit("t", &[TENANT], "echo");
            let file = fleet.save(&mut |_| ()).expect("a backup");
            fleet.restore(&file, &[], &replacing()).expect("a restore");
            fleet.pass(3 * SECOND);
            fleet.api(&format!("STREAM.{verb}.TASKS"), &json!({}));
            fleet.configure(&[]);
            fleet.pass(3 * SECOND);
            assert_eq!(fleet.get("t")["tenant"], "blue");
            assert_eq!((fleet.delete(&[TENANT, CANCEL]), fleet.count_in(QUEUE)), (1, 0));
        }
    }
}

#[test]
fn tasks_whose_steps_were_in_a_destroyed_page_fail_as_lost() {
    for world in World::each(1) {
        let mut fleet = Fleet::new(world, 1);
        let fleet = &mut fleet;
        fleet.add_worker(20);
        submit_many(fleet, "t", 20, &[], "hold");
        fleet.eventually("the starts", |fleet| fleet.starts.len() == 20);
        fleet.configure(&["Task-Ack-Wait: 1h", "Task-Pause: 1h"]);
        fleet.submit("queued", &[], "echo");
        // The steps get a page of their own.
        submit_many(fleet, "filler", 8, &["Task-Delay: 24h"], &"x".repeat(30_000));
        fleet.pass(40 * SECOND);
        let ids = Vec::from_iter((0..20).map(|number| format!("t{number}")));
        ids.iter().for_each(|id| fleet.end_step(id, &[ANY_SIGNAL], "state"));
        fleet.submit("unrecorded", &[], "echo");
        fleet.pass(40 * SECOND);
        fleet.destroy_pages(0, ".checkpoint");
        fleet.configure(&["Task-Pause: 0s"]);
        fleet.ends("queued", "completed");
        fleet.pass(5 * SECOND);
        assert_eq!(fleet.starts.len(), 21);
        for id in ids.iter().map(String::as_str).chain(["unrecorded"]) {
            assert_eq!(fleet.get(id)["reason"], "lost", "{id}");
            assert_eq!(fleet.verb("retry", id, &[], "").task_status(), 412, "{id}");
        }
    }
}
