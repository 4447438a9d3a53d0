//! Finished and deleted work never runs again, under random deletions, late and repeated requests, stalled
//! nodes, schedules, backups, restores and repairs.

use super::backups::replacing;
use super::callers::Ticket;
use super::deletion::{CANCEL, LETTERS};
use super::fleet::{Fleet, QUEUE};
use super::lists::list_of;
use super::rerun_oracle::{Deletion, Oracle};
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World, publish};
use ringbolt_server::sim::cluster::Host;
use std::collections::BTreeSet;

const TENANTS: [&str; 2] = ["x", "y"];
/// The input of the tasks that wait behind an approval which never comes.
const NEVER: &str = "echo 0 never";
/// Time enough for the other nodes to take over, and to delete both tenants.
const STALL_NANOS: u64 = 60 * SECOND;

enum Request {
    /// The place among the oracle's deletions, the headers and the list.
    Delete(usize, Vec<String>, String),
    /// The task, and when its submission was first sent.
    Submit(String, u64),
    Get(String, u64),
    Other,
}

struct Run {
    fleet: Fleet,
    oracle: Oracle,
    requests: Vec<(Ticket, Request)>,
    backups: Vec<Vec<u8>>,
    approvals: usize,
    /// The tasks behind approvals that a repair may have failed, and so may start.
    freed_approvals: usize,
    /// The node that is cut off or stopped, or the time until which one stalls.
    victim: Option<Host>,
    stalled_until: u64,
}

/// Each id has its tenant in its first letter, or in the name of its schedule.
fn tenant_of(id: &str) -> &str {
    &id.trim_start_matches("c%3A")[..1]
}

impl Run {
    fn new(world: World) -> Run {
        let nodes = [1, 3, 3, 3][world.seed as usize % 4];
        let mut fleet = Fleet::new(world, nodes);
        fleet.checks_keys = false;
        fleet.configure(&["Task-Ack-Wait: 5s", "Task-Backoff: 10ms..100ms"]);
        fleet.add_worker(3);
        fleet.add_worker(3);
        let (oracle, requests, backups) = Default::default();
        Run {
            fleet,
            oracle,
            requests,
            backups,
            approvals: 0,
            freed_approvals: 0,
            victim: None,
            stalled_until: 0,
        }
    }

    fn pass(&mut self, nanos: u64) {
        let end = self.fleet.now() + nanos;
        while self.fleet.now() < end {
            self.fleet.pass((end - self.fleet.now()).min(20 * MILLISECOND));
            self.take_answers();
        }
    }

    fn take_answers(&mut self) {
        let now = self.fleet.now();
        for (ticket, request) in std::mem::take(&mut self.requests) {
            let Some(answer) = self.fleet.callers.answers.remove(&ticket) else {
                self.requests.push((ticket, request));
                continue;
            };
            let fields: serde_json::Value = serde_json::from_str(&answer.body).unwrap_or_default();
            match (request, fields["cursor"].as_str(), fields["state"].as_str()) {
                (Request::Get(id, asked), ..) if answer.task_status() == 404 => {
                    self.oracle.on_absence(&id, asked);
                }
                _ if answer.task_status() != 200 => {}
                (Request::Submit(id, sent), ..) => self.oracle.on_submitted(id, (sent, now)),
                (Request::Delete(place, mut headers, list), Some(cursor), _) => {
                    headers.retain(|header| !header.starts_with("Task-Cursor"));
                    headers.push(format!("Task-Cursor: {cursor}"));
                    self.send_deletion(place, headers, list);
                }
                (Request::Delete(place, ..), None, _) => {
                    let deletion = &mut self.oracle.deletions[place];
                    for refused in fields["refused"].as_array().into_iter().flatten() {
                        deletion.roots.retain(|id| refused["id"] != *id);
                    }
                    deletion.ended = Some(now);
                }
                (Request::Get(_, asked), _, Some(state @ ("completed" | "failed" | "canceled"))) => {
                    let id = fields["id"].as_str().expect("an id").replace(':', "%3A");
                    let generation = fields["generation"].as_u64().expect("a generation");
                    let is_outcome = state != "canceled" && fields["reason"] != "lost";
                    self.oracle.on_end(&id, generation, is_outcome, (asked, now));
                }
                _ => {}
            }
        }
        self.oracle.check(&self.fleet);
    }

    fn send(&mut self, verb: &str, id: &str, headers: &[&str], body: &str) {
        let ticket = self.fleet.send_verb(verb, id, headers, body);
        let request = match verb {
            "get" => Request::Get(id.to_owned(), self.fleet.now()),
            "submit" => Request::Submit(id.to_owned(), self.fleet.now()),
            _ => Request::Other,
        };
        self.requests.push((ticket, request));
    }

    /// One of a few ids, so that they are used again.
    fn some_id(&mut self) -> String {
        format!("{}{}", self.fleet.site.pick(&TENANTS), self.fleet.site.below(6))
    }

    /// A task that has started lately, without those of approvals.
    fn started_id(&mut self) -> Option<String> {
        let back = self.fleet.site.below(6);
        let id = &self.fleet.starts.iter().nth_back(back)?.id;
        (!id.contains(['-', '_'])).then(|| id.clone())
    }

    fn submit(&mut self) {
        let id = &self.some_id();
        let scripts =
            ["echo 0", "echo 30", "echo 700", "reject 0", "flaky 0", "agent 0 fork", "agent 0 nest"];
        let script = self.fleet.site.pick(&scripts);
        self.send("submit", id, &[&format!("Task-Tenant: {}", tenant_of(id))], script);
    }

    /// Puts tasks behind an approval. Only the deletion of their tenant ends them.
    fn add_approval(&mut self) {
        self.settle();
        self.approvals += 1;
        let name = format!("{}_{}", self.fleet.site.pick(&TENANTS), self.approvals);
        let headers = [&*format!("Task-Tenant: {}", tenant_of(&name)), &format!("Task-Key: {name}")];
        self.fleet.submit(&name, &headers, "agent 0 signal");
        self.fleet.eventually("the question", |fleet| !fleet.get(&name)["waiting"].is_null());
        for number in 0..3 {
            self.fleet.submit(&format!("{name}_{number}"), &headers, NEVER);
        }
    }

    fn send_deletion(&mut self, place: usize, headers: Vec<String>, list: String) {
        let lines = Vec::from_iter(headers.iter().map(String::as_str));
        let ticket = self.fleet.send("$TASKAPI.delete", &lines, &list);
        self.requests.push((ticket, Request::Delete(place, headers, list)));
    }

    /// The selector is a header or a list. Half of the deletions have an identity.
    fn delete(&mut self, selector: String, is_selected: impl Fn(&str) -> bool) {
        let started = self.fleet.starts.iter().map(|start| &start.id);
        let known = BTreeSet::from_iter(self.fleet.callers.submissions.keys().chain(started));
        let roots = known.into_iter().filter(|id| is_selected(id)).cloned().collect();
        let tenant = selector.strip_prefix("Task-Tenant: ").map(str::to_owned);
        self.oracle.deletions.push(Deletion { roots, tenant, began: self.fleet.now(), ended: None });
        let place = self.oracle.deletions.len() - 1;
        let mut headers = vec![CANCEL.to_owned()];
        if self.fleet.site.below(2) == 0 {
            headers.push(format!("Nats-Task-Deletion: {}", self.fleet.site.below(1 << 30)));
        }
        if selector.starts_with('[') {
            return self.send_deletion(place, headers, selector);
        }
        headers.push(selector);
        self.send_deletion(place, headers, String::new());
    }

    fn delete_tenant(&mut self, tenant: &str) {
        self.delete(format!("Task-Tenant: {tenant}"), |id| tenant_of(id) == tenant);
    }

    fn strike(&mut self) {
        let site = &mut self.fleet.site;
        let nodes = site.nodes;
        let victim = site.below(nodes.into()) as Host;
        let fault = site.pick(&["stalls", "stalls", "stops", "is cut off", "sends nothing"]);
        match fault {
            "stalls" => {
                let nanos = site.pick(&[300, 1000, 3000, 8000]) * MILLISECOND;
                site.stall(victim, nanos);
                self.stalled_until = site.now.0 + nanos;
            }
            "stops" => site.kill(victim),
            "sends nothing" => (0..nodes).for_each(|host| site.cut(victim, host)),
            _ => (0..nodes).for_each(|host| _ = [site.cut(victim, host), site.cut(host, victim)]),
        }
        self.victim = (fault != "stalls").then_some(victim);
        self.fleet.note(&format!("{victim} {fault}"));
    }

    fn mend(&mut self) {
        let Some(victim) = self.victim.take() else { return };
        self.fleet.note(&format!("{victim} returns"));
        self.fleet.site.heal();
        if !self.fleet.site.is_running(victim) {
            self.fleet.site.start_node(victim);
        }
    }

    /// Ends all faults, and waits for all answers and for the copies that were on their way.
    fn settle(&mut self) {
        self.mend();
        let end = self.fleet.now() + 300 * SECOND;
        while !self.requests.is_empty() || self.fleet.now() < self.stalled_until {
            assert!(self.fleet.now() < end, "a request never ends");
            self.pass(SECOND);
        }
        self.pass(6 * SECOND);
    }

    fn step(&mut self) {
        let is_healthy = self.victim.is_none() && self.fleet.now() >= self.stalled_until;
        let tenant = self.fleet.site.pick(&TENANTS);
        match (self.fleet.site.below(47), self.started_id()) {
            (0..4, _) if is_healthy => self.strike(),
            (0..2, _) => self.mend(),
            (4, _) if is_healthy => {
                let stream = self.fleet.site.pick(&["TASKS", QUEUE, "TASK_SCHEDULES"]);
                self.fleet.order(&format!("STREAM.LEADER.STEPDOWN.{stream}"));
            }
            // The copies in the old connection stay on their way.
            (5..10, _) => self.fleet.reconnect_callers(),
            (10, _) => self.fleet.restart_worker(0),
            (11..13, _) => self.delete_tenant(tenant),
            (13..18, Some(id)) => self.delete(format!("Task-Id: {id}"), |own| own == id),
            (18..24, Some(id)) => self.send("get", &id, &[], ""),
            (24, Some(id)) => self.send("cancel", &id, &[], ""),
            (25, Some(id)) => self.send("retry", &id, &[], ""),
            (26, _) => {
                let [name, tenant] = ["Schedule", "Tenant"].map(|header| format!("Task-{header}: {tenant}"));
                let ticket =
                    self.fleet.send("$TASKAPI.schedule.c", &[&name, &tenant, "Task-Cron: @every 2s"], "echo");
                self.requests.push((ticket, Request::Other));
            }
            (40..42, Some(id)) => {
                let ids = [id, self.some_id(), self.some_id()].map(|id| id.replace("%3A", ":"));
                let ids = ids.each_ref().map(String::as_str);
                self.delete(list_of(&ids).to_string(), |own| ids.contains(&&*own.replace("%3A", ":")));
            }
            (42, Some(id)) => self.send("signal", &id, &[], "late"),
            (43, _) => {
                let ticket =
                    self.fleet.send("$TASKAPI.unschedule.c", &[&format!("Task-Schedule: {tenant}")], "");
                self.requests.push((ticket, Request::Other));
            }
            (44, _) => {
                let headers = [&*format!("Task-Tenant: {tenant}"), "Task-Tenant-Tasks: 1000"];
                let ticket = self.fleet.send("$TASKAPI.configure.c", &headers, "");
                self.requests.push((ticket, Request::Other));
            }
            (45..47, _) => {
                let id = self.some_id();
                self.send("get", &id, &[], "");
            }
            (27..29, _) => self.pass(2 * SECOND),
            _ => self.submit(),
        }
        let millis = self.fleet.site.pick(&[0, 1, 3, 20, 100, 300]);
        self.pass(millis * MILLISECOND);
    }

    /// A tenant is deleted at some point of the backup.
    fn back_up(&mut self) {
        self.mend();
        let tenant = self.fleet.site.pick(&TENANTS);
        let mut left = self.fleet.site.below(16);
        let began = self.fleet.now();
        let mut ticket = None;
        let selector = format!("Task-Tenant: {tenant}");
        let saved = self.fleet.save(&mut |fleet| {
            if left == 0 && ticket.is_none() {
                ticket = Some(fleet.send("$TASKAPI.delete", &[&selector, CANCEL], ""));
            }
            left = left.saturating_sub(1);
            let millis = fleet.site.pick(&[0, 1, 5, 100]);
            fleet.pass(millis * MILLISECOND);
        });
        self.backups.extend(saved.ok());
        self.requests.extend(ticket.map(|ticket| (ticket, Request::Other)));
        let known = self.fleet.callers.submissions.keys().filter(|id| tenant_of(id) == tenant);
        self.oracle.deletions.push(Deletion {
            roots: known.cloned().collect(),
            tenant: Some(tenant.to_owned()),
            began,
            ended: None,
        });
    }

    fn restore(&mut self) {
        self.settle();
        let Some(place) = self.backups.len().checked_sub(1 + self.fleet.site.below(2)) else { return };
        let (file, began) = (&self.backups[place], self.fleet.now());
        self.fleet.stop_workers();
        let mut is_refused = false;
        self.fleet.eventually("a restore", |fleet| {
            let outcome = fleet.restore(file, &[], &replacing()).inspect_err(|error| fleet.note(error));
            // The backup may be of the store that a repair has left with gaps.
            let has_gaps = outcome.as_ref().is_err_and(|error| error.contains("lacks unreadable records"));
            is_refused = has_gaps && fleet.has_lost_records;
            outcome.is_ok() || is_refused
        });
        if is_refused {
            self.fleet.add_worker(6);
            return;
        }
        let lacks = |id: &str| {
            let subject = format!("$TASK.state.{id}");
            !file.windows(subject.len()).any(|window| window == subject.as_bytes())
        };
        self.oracle.check(&self.fleet);
        self.oracle.on_restore(&self.fleet, lacks, began);
        self.fleet.add_worker(6);
    }

    fn repair(&mut self) {
        self.settle();
        self.pass(30 * SECOND);
        let nodes = self.fleet.site.nodes;
        let host = self.fleet.site.below(nodes.into()) as Host;
        let text = self.fleet.site.pick(&["1.final", "2.submitted", "3.step"]);
        self.fleet.destroy_pages(host, text);
        if nodes == 1 {
            self.freed_approvals = self.approvals;
            self.fleet.has_lost_records = true;
            self.oracle.losses.push(self.fleet.now());
        }
        self.pass(10 * SECOND);
    }

    /// Leaves a request of each kind in the socket of a node that stalls until the tenants are deleted.
    fn send_late_copies(&mut self) {
        let nodes = self.fleet.site.nodes;
        let host = self.fleet.site.below(nodes.into()) as Host;
        self.fleet.avoid(host);
        let socket = self.fleet.connect_to(host);
        self.pass(SECOND);
        self.fleet.site.stall(host, STALL_NANOS);
        self.stalled_until = self.fleet.now() + STALL_NANOS;
        let id = self.some_id();
        let [name, tenant] = [format!("Task-Id: {id}"), format!("Task-Tenant: {}", tenant_of(&id))];
        for (verb, headers, input) in [
            ("submit", format!("{name}\r\n{tenant}"), "echo"),
            ("call", tenant.clone(), "echo"),
            ("schedule", format!("Task-Schedule: late\r\nTask-Cron: @every 2s\r\n{tenant}"), "echo"),
            ("configure", format!("{tenant}\r\nTask-Tenant-Tasks: 1000"), ""),
            ("signal", name.clone(), "late"),
            ("retry", name.clone(), ""),
            ("cancel", name, ""),
        ] {
            self.fleet.write(socket, &publish(&format!("$TASKAPI.{verb}.c nobody"), &headers, input));
        }
    }

    fn finish_and_check(mut self) {
        self.settle();
        if self.fleet.site.nodes > 1 {
            self.send_late_copies();
        }
        for tenant in TENANTS {
            self.delete_tenant(tenant);
        }
        self.settle();
        let schedules = self.fleet.request("$TASKAPI.schedules", &[], "").task_json();
        assert_eq!(schedules["schedules"], serde_json::json!([]));
        assert_eq!(self.fleet.configure(&[]).get("tenants"), None);
        for start in self.fleet.starts.iter().filter(|start| start.job.body == NEVER) {
            let approval = start.id.split('_').nth(1).and_then(|number| number.parse().ok());
            assert!(approval <= Some(self.freed_approvals), "a deletion has started {}", start.id);
        }
        assert!(self.fleet.check_jobs_match().is_empty());
        if !self.fleet.has_lost_records {
            assert_eq!(self.fleet.records(">"), BTreeSet::new());
            assert_eq!(self.fleet.count_in(LETTERS), 0);
        }
    }
}

#[test]
fn ended_and_deleted_tasks_never_run_again() {
    for world in World::each(4) {
        let mut run = Run::new(world);
        for _ in 0..4 {
            run.add_approval();
            (0..30).for_each(|_| run.step());
            run.back_up();
            (0..15).for_each(|_| run.step());
            match run.fleet.site.below(4) {
                0 | 1 => run.restore(),
                2 => run.repair(),
                _ => {}
            }
        }
        run.finish_and_check();
    }
}
