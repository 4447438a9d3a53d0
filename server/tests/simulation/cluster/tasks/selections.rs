//! Lists, counts and the deletions of tenants find exactly the tasks that a look at each task finds.
//!
//! The leader answers them from a summary in memory. The model here shares nothing with that: it takes the
//! ids from the subjects of `TASKS`, and reads each task by its id.

use super::agents::ANY_SIGNAL;
use super::backups::replacing;
use super::deletion::CANCEL;
use super::fleet::{Fleet, MINUTE};
use super::limits::submit_many;
use super::replays::move_leader;
use crate::simulation::cluster::world::{SECOND, World};
use jiff::Timestamp;
use ringbolt_shard::metrics::Counter;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const STATES: [&str; 9] =
    ["", "submitted", "delayed", "working", "suspended", "asking", "completed", "failed", "canceled"];
const TENANTS: [&str; 4] = ["", "red", "green", "blue"];
/// Only `c` has a worker.
const CAPABILITIES: [&str; 3] = ["c", "idle", "other"];

/// By capability, state and error.
pub type Counts = BTreeMap<[String; 3], u64>;

fn text<'v>(status: &'v Value, member: &str) -> &'v str {
    status[member].as_str().unwrap_or_default()
}

fn label(status: &Value) -> &str {
    match text(status, "state") {
        state if status["waiting"].is_null() => state,
        "submitted" => "delayed",
        _ => "suspended",
    }
}

fn changed(status: &Value) -> Timestamp {
    let member = if status["finished"].is_null() { "submitted" } else { "finished" };
    text(status, member).parse().expect("a time")
}

impl Fleet {
    /// The members of all pages of a list, which are `tasks` or `counts`.
    #[track_caller]
    pub fn all_pages(&mut self, subject: &str, headers: &[&str], member: &str) -> Vec<Value> {
        let mut found = Vec::new();
        let mut cursor = None;
        loop {
            let answer = self.request(subject, &[headers, cursor.as_deref().as_slice()].concat(), "");
            assert_eq!(answer.task_status(), 200, "{answer:?}");
            let page = answer.task_json();
            found.extend_from_slice(page[member].as_array().expect("a page"));
            let Some(next) = page["cursor"].as_str() else { return found };
            cursor = Some(format!("Task-Cursor: {next}"));
        }
    }

    #[track_caller]
    pub fn counts(&mut self, subject: &str, headers: &[&str]) -> Counts {
        let mut counts = Counts::new();
        for group in self.all_pages(subject, headers, "counts") {
            let key = ["capability", "state", "error"].map(|member| text(&group, member).to_owned());
            *counts.entry(key).or_default() += group["count"].as_u64().expect("a count");
        }
        counts
    }
}

/// An empty text selects every task.
#[derive(Debug, Default)]
struct Query {
    state: &'static str,
    capability: &'static str,
    tenant: &'static str,
    denied: &'static str,
    id_prefix: &'static str,
    since: Option<Timestamp>,
    skips_waiting: bool,
}

impl Query {
    fn random(world: &mut World, tasks: &[Value]) -> Query {
        let has_time = !tasks.is_empty() && world.below(4) == 0;
        Query {
            state: world.pick(&STATES),
            capability: world.pick(&["", "", "", "c", "idle", "absent"]),
            tenant: world.pick(&["", "", "", "red", "green", "absent"]),
            denied: world.pick(&["", "", "", "c", "idle other"]),
            id_prefix: world.pick(&["", "", "", "", "t1"]),
            since: has_time.then(|| changed(&tasks[world.below(tasks.len())])),
            skips_waiting: world.below(6) == 0,
        }
    }

    fn subject(&self) -> String {
        format!("$TASKAPI.list.{}", self.capability).trim_end_matches('.').to_owned()
    }

    fn headers(&self, other: &str) -> String {
        let since = self.since.map(|time| time.to_string()).unwrap_or_default();
        let options = [
            ("Task-State", self.state),
            ("Task-Tenant", self.tenant),
            ("Nats-Task-Denied", self.denied),
            ("Nats-Task-Id-Prefix", self.id_prefix),
            ("Nats-Task-Changed-Since", &since),
            ("Nats-Task-Skip-Waiting", if self.skips_waiting { "true" } else { "" }),
        ];
        let named = options.iter().filter(|(_, value)| !value.is_empty());
        named.fold(other.to_owned(), |lines, (name, value)| format!("{lines}\r\n{name}: {value}"))
    }

    fn selects(&self, task: &Value) -> bool {
        let is_in_state = match self.state {
            "" => true,
            "asking" => task["waiting"]["signal"].is_string(),
            state => state == text(task, "state") || state == label(task),
        };
        let is_reached = match self.capability {
            "" => !self.denied.split(' ').any(|denied| task["capability"] == denied),
            capability => task["capability"] == capability,
        };
        is_in_state
            && is_reached
            && (self.tenant.is_empty() || task["tenant"] == self.tenant)
            && text(task, "id").starts_with(self.id_prefix)
            && self.since.is_none_or(|since| changed(task) >= since)
            && (!self.skips_waiting || task["waiting"].is_null())
    }
}

struct Scene {
    fleet: Fleet,
    /// The status of each task, as of the last scan.
    tasks: Vec<Value>,
    backup: Option<Vec<u8>>,
    /// The tasks that the lists should have found so far.
    selected: usize,
}

impl Scene {
    fn scan(&mut self) -> Vec<Value> {
        let fleet = &mut self.fleet;
        let subjects = fleet.records("*.submitted");
        let ids = subjects.iter().map(|subject| subject.trim_end_matches(".submitted"));
        let get = |id| fleet.send("$TASKAPI.get", &[&format!("Task-Id: {id}")], "");
        let tickets = Vec::from_iter(ids.map(get));
        tickets.into_iter().map(|ticket| fleet.answer(ticket).task_json()).collect()
    }

    fn submit(&mut self) {
        let site = &mut self.fleet.site;
        let mut headers = format!("Task-Id: t{}\r\nTask-Deadline: 1000h", site.below(60));
        let tenant = site.pick(&TENANTS);
        if !tenant.is_empty() {
            headers += &format!("\r\nTask-Tenant: {tenant}");
        }
        if site.below(6) == 0 {
            headers += "\r\nTask-Delay: 500h";
        }
        let capability = if site.below(2) == 0 { "c" } else { site.pick(&CAPABILITIES) };
        let script = site.pick(&["echo", "reject", "hold", "hold"]);
        self.fleet.request(&format!("$TASKAPI.submit.{capability}"), &[&headers], script);
    }

    /// The task may have changed since the last scan, so a refusal is no fault.
    fn change_task(&mut self) {
        let fleet = &mut self.fleet;
        let Some(task) = self.tasks.get(fleet.site.below(self.tasks.len().max(1))) else { return };
        let (id, capability) = (text(task, "id"), text(task, "capability"));
        let name = &*format!("Task-Id: {id}");
        match fleet.site.below(8) {
            0 => _ = fleet.request(&format!("$TASKAPI.cancel.{capability}"), &[name], ""),
            1 | 2 => _ = fleet.request(&format!("$TASKAPI.retry.{capability}"), &[name], ""),
            3 => _ = fleet.try_delete("$TASKAPI.delete", &[name, CANCEL]),
            4 => _ = fleet.request(&format!("$TASKAPI.signal.{capability}"), &[name], ""),
            5 => {
                let kind = fleet.site.pick(&["submitted", "final", "working.1", ">"]);
                fleet.api("STREAM.PURGE.TASKS", &json!({ "filter": format!("$TASK.state.{id}.{kind}") }));
            }
            _ => {}
        }
    }

    fn suspend_one(&mut self) {
        let fleet = &mut self.fleet;
        let id = format!("s{}", fleet.now());
        fleet.submit(&id, &["Task-Tenant: green", "Task-Deadline: 1000h"], "hold");
        let condition = fleet.site.pick(&[ANY_SIGNAL, "Task-Delay: 500h"]);
        fleet.end_step(&id, &[condition], "");
    }

    /// Makes a running task `submitted` again, without any new record.
    fn purge_run(&mut self) {
        let fleet = &mut self.fleet;
        let id = format!("r{}", fleet.now());
        fleet.submit(&id, &["Task-Deadline: 1000h"], "hold");
        fleet.eventually("a run", |fleet| fleet.get(&id)["state"] == "working");
        fleet.api("STREAM.PURGE.TASKS", &json!({ "filter": format!("$TASK.state.{id}.working.1") }));
    }

    /// Purges the older half, or all and so far ahead that the next tasks lie in two windows of the summary.
    fn purge(&mut self) {
        let state = self.fleet.api("STREAM.INFO.TASKS", &json!({}))["state"].take();
        let [first, last] = ["first_seq", "last_seq"].map(|name| state[name].as_u64().expect("a sequence"));
        let end = self.fleet.site.pick(&[first.midpoint(last), (last + 100).next_multiple_of(4096) - 30]);
        self.fleet.api("STREAM.PURGE.TASKS", &json!({ "seq": end }));
    }

    /// The leader misses so many changes that it needs a snapshot, and then leads again.
    fn lead_from_snapshot(&mut self) {
        let host = self.fleet.leader("TASKS");
        self.fleet.site.kill(host);
        (0..6).for_each(|_| self.change_task());
        let fleet = &mut self.fleet;
        let prefix = format!("f{}-", fleet.now());
        submit_many(fleet, &prefix, 20, &[], &format!("echo 0 {}", "x".repeat(30_000)));
        fleet.pass(40 * SECOND);
        fleet.site.start_node(host);
        move_leader(fleet, "TASKS", host);
        fleet.pass(SECOND);
        assert!((0..3).any(|host| fleet.site.count(host, Counter::ClusterCatchUps) > 0));
    }

    fn disturb(&mut self) {
        let fleet = &mut self.fleet;
        match fleet.site.below(10) {
            0 | 1 => fleet.crash_ledger(),
            2 => fleet.order("STREAM.LEADER.STEPDOWN.TASKS"),
            3 => {
                fleet.update("TASKS", &[("max_age", 8 * SECOND), ("duplicate_window", SECOND)]);
                fleet.pass(2 * SECOND);
                fleet.update("TASKS", &[("max_age", 600 * MINUTE)]);
            }
            4 => self.purge(),
            5 => match self.backup.take() {
                Some(file) => fleet.restore(&file, &[], &replacing()).expect("a restore"),
                None => self.backup = fleet.save(&mut |_| ()).ok(),
            },
            6 | 7 => self.purge_run(),
            _ => {}
        }
    }

    /// Compares only if no task has changed meanwhile. Returns whether that was so.
    fn compare_lists(&mut self) -> bool {
        self.tasks = self.scan();
        let mut answers = Vec::new();
        for round in 0..12 {
            let random = Query::random(&mut self.fleet.site, &self.tasks);
            // One count covers every task.
            let query = if round == 0 { Query::default() } else { random };
            let limit = self.fleet.site.pick(&["Task-Limit: 3", "Task-Limit: 1000"]);
            let listed = self.fleet.all_pages(&query.subject(), &[&query.headers(limit)], "tasks");
            let counts = self.fleet.counts(&query.subject(), &[&query.headers("Task-Count: states")]);
            answers.push((query, listed, counts));
        }
        let outline = |task: &Value| [label(task), text(task, "id"), text(task, "submitted")].join(" ");
        if !self.scan().iter().map(outline).eq(self.tasks.iter().map(outline)) {
            return false;
        }
        for (query, listed, counts) in answers {
            let selected = Vec::from_iter(self.tasks.iter().filter(|task| query.selects(task)));
            let mut expected = Vec::from_iter(selected.iter().copied().map(outline));
            let mut found = Vec::from_iter(listed.iter().map(outline));
            expected.sort();
            found.sort();
            assert_eq!(found, expected, "{query:?}");
            let times = listed.iter().map(|task| text(task, "submitted").parse::<Timestamp>().ok());
            assert!(times.rev().is_sorted(), "{listed:?} is not in order");
            let mut expected = Counts::new();
            for task in &selected {
                let key = [text(task, "capability"), label(task), ""].map(str::to_owned);
                *expected.entry(key).or_default() += 1;
            }
            assert_eq!(counts, expected, "{query:?}");
            self.selected += selected.len();
        }
        true
    }

    fn compare_deletion(&mut self) {
        let tenant = self.fleet.site.pick(&TENANTS[1..]);
        if self.fleet.site.below(2) == 0 {
            self.fleet.crash_ledger();
        }
        self.fleet.delete(&[&format!("Task-Tenant: {tenant}"), CANCEL]);
        let id = |task: &Value| text(task, "id").to_owned();
        let others = Vec::from_iter(self.tasks.iter().filter(|task| task["tenant"] != tenant).map(id));
        self.tasks = self.scan();
        assert_eq!(Vec::from_iter(self.tasks.iter().map(id)), others, "after the deletion of {tenant}");
    }
}

#[test]
fn lists_counts_and_deletions_find_what_a_scan_finds() {
    for mut world in World::each(4) {
        // With little cache and small chunks, building the summary waits for the disk, and so takes its time.
        world.store_sizes.chunk_bytes = world.pick(&[64, 512]);
        world.store_sizes.cache_bytes_max = world.pick(&[4 << 10, 1 << 20]);
        let mut fleet = Fleet::by_seed(world);
        (fleet.checks_keys, fleet.has_lost_records) = (false, true);
        fleet.configure(&["Task-Ack-Wait: 5s", "Task-Attempts: 100", "Task-Backoff: 10ms..100ms"]);
        fleet.add_worker(200);
        let mut scene = Scene { fleet, tasks: Vec::new(), backup: None, selected: 0 };
        for round in 0..12 {
            (0..8).for_each(|_| scene.submit());
            (0..6).for_each(|_| scene.change_task());
            scene.suspend_one();
            scene.disturb();
            if round == 5 && scene.fleet.site.nodes > 1 {
                scene.lead_from_snapshot();
            }
            let has_compared = (0..10).any(|_| {
                scene.fleet.pass(2 * SECOND);
                scene.compare_lists()
            });
            assert!(has_compared, "the tasks keep changing");
            if scene.fleet.site.below(4) == 0 {
                scene.compare_deletion();
            }
        }
        assert!(scene.selected > 20, "the lists have selected only {} tasks", scene.selected);
    }
}

#[test]
fn a_count_groups_errors_that_differ_in_numbers_and_hides_denied_tasks() {
    for mut fleet in Fleet::each_with_worker(4) {
        assert!(fleet.counts("$TASKAPI.list", &["Task-Count: errors"]).is_empty());
        for (id, error) in [("a", "HTTP 429 for r1"), ("b", "HTTP 429 for r2"), ("d", "HTTP 500 for r3")] {
            fleet.submit(id, &[], "hold");
            let job = fleet.running_job(id);
            fleet.request(&job.reply, &[], &format!("+TERM {error}"));
            fleet.ends(id, "failed");
        }
        fleet.request("$TASKAPI.submit.other", &["Task-Delay: 1h"], "");
        let group = |names: [&str; 3], count| (names.map(str::to_owned), count);
        let other = group(["other", "delayed", ""], 1);
        let expected = Counts::from([
            group(["c", "failed", "rejected: HTTP 429 for …"], 2),
            group(["c", "failed", "rejected: HTTP 500 for r3"], 1),
            other.clone(),
        ]);
        assert_eq!(fleet.counts("$TASKAPI.list", &["Task-Count: errors"]), expected);
        let permitted = fleet.counts("$TASKAPI.list", &["Task-Count: errors", "Nats-Task-Denied: c"]);
        assert_eq!(permitted, Counts::from([other]));
        for header in ["Task-Count: all", "Nats-Task-Changed-Since: noon", "Nats-Task-Skip-Waiting: 1"] {
            assert_eq!(fleet.request("$TASKAPI.list", &[header], "").task_status(), 400, "{header}");
        }
    }
}
