//! Checks the guarantees of tasks against the streams themselves.

use super::fleet::{Fleet, MINUTE, QUEUE};
use super::workers::Start;
use crate::simulation::cluster::world::{Message, SECOND};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub fn decode(text: &Value) -> String {
    let bytes = BASE64_STANDARD.decode(text.as_str().unwrap_or_default().as_bytes()).expect("base64");
    String::from_utf8_lossy(&bytes).into_owned()
}

impl Fleet {
    /// The subjects in `TASKS` that match a filter, such as `*.final`, without their common prefix.
    pub fn records(&mut self, filter: &str) -> BTreeSet<String> {
        let info =
            self.api("STREAM.INFO.TASKS", &json!({ "subjects_filter": format!("$TASK.state.{filter}") }));
        let subjects = info["state"]["subjects"].as_object().into_iter().flatten();
        subjects.map(|(subject, _)| subject["$TASK.state.".len()..].to_owned()).collect()
    }

    /// The sorted ids of the tasks that have a `submitted` record and no `final` one.
    pub fn unfinished(&mut self) -> Vec<String> {
        let submitted = self.records("*.submitted");
        let finals = self.records("*.final");
        let ids = submitted.iter().filter_map(|subject| subject.strip_suffix(".submitted"));
        let mut ids =
            Vec::from_iter(ids.filter(|id| !finals.contains(&format!("{id}.final"))).map(str::to_owned));
        ids.sort();
        ids
    }

    /// The sorted ids of the jobs in the queue.
    pub fn jobs(&mut self) -> Vec<String> {
        let mut ids = Vec::new();
        let mut next = 1;
        loop {
            let body = json!({ "seq": next, "next_by_subj": "$TASK.job.c" }).to_string();
            let answer = self.request(&format!("$JS.API.STREAM.MSG.GET.{QUEUE}"), &[], &body).task_json();
            let Some(sequence) = answer["message"]["seq"].as_u64() else { break };
            let headers = decode(&answer["message"]["hdrs"]);
            let id = headers.lines().find_map(|line| line.strip_prefix("Task-Id: "));
            ids.push(id.expect("a job has an id").to_owned());
            next = sequence + 1;
        }
        ids.sort();
        ids
    }

    /// The unfinished tasks that are neither delayed nor suspended.
    fn runnable(&mut self) -> Vec<String> {
        let steps = self.records("*.step");
        let mut ids = self.unfinished();
        ids.retain(|id| !steps.contains(&format!("{id}.step")) || self.get(id)["waiting"].is_null());
        ids
    }

    /// Waits until runnable tasks and jobs match one to one, and returns their ids.
    #[track_caller]
    pub fn check_jobs_match(&mut self) -> Vec<String> {
        let end = self.now() + MINUTE;
        loop {
            let tasks = self.runnable();
            let jobs = self.jobs();
            if tasks == jobs {
                return tasks;
            }
            assert!(self.now() < end, "the runnable tasks are {tasks:?}, but the jobs are {jobs:?}");
            self.pass(SECOND / 2);
        }
    }

    /// Waits until no task is unfinished and no job is left.
    #[track_caller]
    pub fn check_all_end(&mut self) {
        let end = self.now() + 4 * MINUTE;
        while !self.unfinished().is_empty() || !self.check_jobs_match().is_empty() {
            assert!(self.now() < end, "{:?} never end; the jobs are {:?}", self.unfinished(), self.jobs());
            self.pass(SECOND);
        }
    }

    /// Checks that a completed agent was woken once by each of its signals `s0`, `s1` and so on, and only
    /// after both children of each fork.
    #[track_caller]
    pub fn check_wakes(&self, status: &Value) {
        let start = decode(&status["result"]).parse().ok().map(|run: usize| &self.starts[run]);
        let Some(Start { job, wakes: Some(wakes), .. }) = start else { return };
        let mut signals = Vec::new();
        for (step, wake) in job.body.split(' ').skip(2).zip(wakes) {
            match step {
                "signal" => signals.push(wake.clone()),
                // The late request of an earlier generation may have started a child again.
                "fork" => assert!(wake == "2/2" || status["generation"] != 1, "{wakes:?}: {status}"),
                _ => assert_eq!(wake, "time", "{status}"),
            }
        }
        signals.sort();
        let sent = (0..job.body.matches("signal").count()).map(|number| format!("s{number}"));
        assert_eq!(signals, Vec::from_iter(sent), "{status}");
        assert!(status["signals"].is_null(), "a signal was stored twice: {status}");
    }

    /// Checks that each generation of a task has ended once, and that a result comes from one of its runs.
    /// `seen` is an earlier answer to a wait. Returns the task's status.
    #[track_caller]
    pub fn check_ended_once(&mut self, id: &str, seen: Option<&Message>) -> Value {
        let status = self.get(id);
        let state = status["state"].as_str().unwrap_or_else(|| panic!("{id} is lost: {status}"));
        assert!(matches!(state, "completed" | "failed" | "canceled"), "{status}");
        let endings = self.callers.endings.get(id).map_or(0, BTreeSet::len);
        assert!(Some(endings as u64) <= status["generation"].as_u64(), "{endings} endings: {status}");
        let result = decode(&status["result"]);
        if state == "completed" {
            let start = result.parse().ok().and_then(|run: usize| self.starts.get(run));
            assert!(start.is_some_and(|start| start.id == id), "no run has returned this: {status}");
        }
        if let Some(seen) = seen.filter(|_| status["generation"] == 1) {
            assert_eq!((seen.header("Task-State"), &seen.body), (Some(state), &result), "{status}");
        }
        status
    }
}
