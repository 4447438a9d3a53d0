//! Stored output: writes, cursors, fencing and limits.

use super::fleet::Fleet;
use crate::simulation::cluster::world::{MILLISECOND, Message, SECOND};
use serde_json::json;

pub const OUTPUT: &str = "TASK_OUTPUT";

/// Writes for a run whose handler goes on for an hour.
#[derive(Clone)]
pub struct Writer {
    id: String,
    pub run: String,
    pub next: usize,
}

impl Writer {
    pub fn start(fleet: &mut Fleet, id: &str) -> Writer {
        if fleet.workers.is_empty() {
            fleet.add_worker(16);
        }
        let starts = fleet.starts_of(id).len();
        fleet.submit(id, &[], "echo 3600000");
        Writer::of_start(fleet, id, starts)
    }

    pub fn of_start(fleet: &mut Fleet, id: &str, place: usize) -> Writer {
        fleet.await_starts(id, place + 1, 60 * SECOND);
        let run = fleet.starts_of(id)[place].job.header("Task-Run").expect("a job names its run").to_owned();
        Writer { id: id.to_owned(), run, next: 0 }
    }

    /// Makes the worker lose its job. Returns the writer of the next attempt.
    pub fn next_attempt(&self, fleet: &mut Fleet) -> Writer {
        let starts = fleet.starts_of(&self.id).len();
        fleet.restart_worker(0);
        Writer::of_start(fleet, &self.id, starts)
    }

    /// The writer of a later run with the same number, as after the failure of a node.
    pub fn repeated_attempt(&self) -> Writer {
        let (attempt, time) = self.run.rsplit_once('.').expect("a run has a time");
        let run = format!("{attempt}.{}", time.parse::<u64>().expect("a time") + 1);
        Writer { id: self.id.clone(), run, next: 0 }
    }

    pub fn send(&mut self, fleet: &mut Fleet, chunks: &[&str]) -> usize {
        let lengths = Vec::from_iter(chunks.iter().map(|chunk| chunk.len().to_string())).join(",");
        let headers =
            format!("Task-Run: {}\r\nTask-Chunk: {}\r\nTask-Lengths: {lengths}", self.run, self.next);
        self.next += chunks.len();
        fleet.send_verb("write", &self.id, &[&headers], &chunks.concat())
    }

    /// Returns the reason of the cut, or else the status.
    pub fn attempt(&mut self, fleet: &mut Fleet, chunks: &[&str]) -> String {
        let ticket = self.send(fleet, chunks);
        let answer = fleet.answer(ticket);
        answer.header("Task-Cut").map_or(answer.task_status().to_string(), str::to_owned)
    }

    #[track_caller]
    pub fn write(&mut self, fleet: &mut Fleet, chunks: &[&str]) {
        assert_eq!(self.attempt(fleet, chunks), "200");
    }
}

/// Notes chunks, `<GENERATION.STEP.ATTEMPT>` for starts, `(CUT)`, and `[STATE]`.
#[derive(Default)]
pub struct Viewer {
    id: String,
    cursor: String,
    pub events: Vec<String>,
}

impl Viewer {
    pub fn of(id: &str) -> Viewer {
        Viewer { id: id.to_owned(), ..Viewer::default() }
    }

    pub fn send(&self, fleet: &mut Fleet, wait: &str) -> usize {
        let headers = format!("Task-Cursor: {}\r\nTask-Wait: {wait}", self.cursor);
        fleet.send_verb("output", &self.id, &[&headers], "")
    }

    /// Returns whether more may be stored.
    pub fn take(&mut self, answer: &Message) -> bool {
        let header = |name| answer.header(name).unwrap_or_else(|| panic!("{answer:?} lacks {name}"));
        if answer.header("Task-Chunk") == Some("0") {
            self.events.push(format!(
                "<{}>",
                ["Task-Generation", "Task-Step", "Task-Attempt"].map(header).join(".")
            ));
        }
        let mut data = &*answer.body;
        for length in answer.header("Task-Lengths").unwrap_or_default().split_terminator(',') {
            let (chunk, rest) = data.split_at(length.parse().expect("a length"));
            self.events.push(chunk.to_owned());
            data = rest;
        }
        assert_eq!(data, "", "{answer:?}");
        self.events.extend(answer.header("Task-Cut").map(|cut| format!("({cut})")));
        self.events.extend(answer.header("Task-State").map(|state| format!("[{state}]")));
        let before = std::mem::replace(&mut self.cursor, header("Task-Cursor").to_owned());
        before != self.cursor && answer.header("Task-State").is_none()
    }

    /// Reads all that is stored, and returns the events since the last call.
    pub fn read(&mut self, fleet: &mut Fleet) -> String {
        loop {
            let ticket = self.send(fleet, "0s");
            if !self.take(&fleet.succeed(ticket)) {
                return std::mem::take(&mut self.events).join(" ");
            }
        }
    }
}

fn set_limits(fleet: &mut Fleet, run: &str, task: &str) -> Message {
    let mut config = fleet.api("STREAM.INFO.TASK_OUTPUT", &json!({}))["config"].take();
    config["metadata"] =
        json!({ "ringbolt.task_output_run_bytes": run, "ringbolt.task_output_task_bytes": task });
    fleet.request("$JS.API.STREAM.UPDATE.TASK_OUTPUT", &[], &config.to_string())
}

#[test]
fn a_waiting_viewer_gets_each_chunk_and_the_end_without_a_timer() {
    for mut fleet in Fleet::each(2) {
        let mut writer = Writer::start(&mut fleet, "t");
        let mut viewer = Viewer::of("t");
        Writer::start(&mut fleet, "other").write(&mut fleet, &["x"]);
        assert_eq!(viewer.read(&mut fleet), "");
        for chunks in [&["a", "", "bc"][..], &["d"], &[]] {
            fleet.reconnect_callers();
            let ticket = viewer.send(&mut fleet, "1m");
            fleet.pass(1300 * MILLISECOND);
            assert!(!fleet.callers.answers.contains_key(&ticket));
            match chunks {
                [] => _ = fleet.verb("cancel", "t", &[], ""),
                _ => writer.write(&mut fleet, chunks),
            }
            fleet.pass(20 * MILLISECOND);
            viewer.take(&fleet.callers.answers[&ticket]);
        }
        assert_eq!(viewer.events.join(" "), "<1.1.1> a  bc d [canceled]");
        assert_eq!(writer.attempt(&mut fleet, &["late"]), "410");
        fleet.pass(10 * SECOND);
        assert_eq!(Viewer::of("t").read(&mut fleet), viewer.events.join(" "));
    }
}

#[test]
fn viewers_create_no_stream_and_are_released_by_the_end_or_the_first_write() {
    for mut fleet in Fleet::each(4) {
        let fleet = &mut fleet;
        let [_, mut writer] = ["silent", "t"].map(|id| Writer::start(fleet, id));
        assert_eq!(fleet.verb("output", "unknown", &[], "").task_status(), 404);
        assert_eq!(fleet.request("$TASKAPI.output.other", &["Task-Id: t"], "").task_status(), 404);
        for (id, expected) in [("silent", "[canceled]"), ("t", "<1.1.1> a")] {
            let mut viewer = Viewer::of(id);
            let [short, long] = ["1s", "1m"].map(|wait| viewer.send(fleet, wait));
            fleet.pass(2 * SECOND);
            viewer.take(&fleet.callers.answers[&short]);
            assert!(!fleet.callers.answers.contains_key(&long));
            assert!(!fleet.api("STREAM.NAMES", &json!({})).to_string().contains(OUTPUT));
            match id {
                "t" => writer.write(fleet, &["a"]),
                _ => _ = fleet.verb("cancel", id, &[], ""),
            }
            fleet.pass(20 * MILLISECOND);
            viewer.take(&fleet.callers.answers[&long]);
            assert_eq!(viewer.read(fleet), expected);
        }
    }
}

#[test]
fn repeats_gaps_and_superseded_runs_store_nothing() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        let mut first = Writer::start(fleet, "t");
        assert_eq!(Writer { next: 1, ..first.clone() }.attempt(fleet, &["gap"]), "412");
        first.clone().send(fleet, &["a", "b"]);
        first.write(fleet, &["a", "b"]);
        for next in [1, 3] {
            assert_eq!(Writer { next, ..first.clone() }.attempt(fleet, &["x", "y"]), "412");
        }
        let mut second = first.next_attempt(fleet);
        assert_eq!(Writer { next: 1, ..second.clone() }.attempt(fleet, &["gap"]), "412");
        second.write(fleet, &["c"]);
        fleet.pass(10 * SECOND);
        assert_eq!(first.attempt(fleet, &["x"]), "410");
        assert_eq!(Writer { next: 0, ..first }.attempt(fleet, &["x"]), "410");
        fleet.verb("cancel", "t", &[], "");
        let mut viewer = Viewer::of("t");
        assert_eq!(viewer.read(fleet), "<1.1.1> a b <1.1.2> c [canceled]");
        fleet.verb("retry", "t", &[], "");
        assert_eq!(viewer.read(fleet), "");
        assert_eq!(second.attempt(fleet, &["x"]), "410");
        Writer::of_start(fleet, "t", 2).write(fleet, &["d"]);
        assert_eq!(viewer.read(fleet), "<2.1.1> d");
    }
}

#[test]
fn a_repeated_attempt_writes_nothing_while_the_result_of_an_earlier_one_is_under_way() {
    for mut fleet in Fleet::each(4) {
        let fleet = &mut fleet;
        let mut first = Writer::start(fleet, "t");
        first.clone().write(fleet, &["whole"]);
        let mut second = first.repeated_attempt();
        // A worker repeats its last write before it sends its result.
        first.write(fleet, &["whole"]);
        if fleet.site.nodes > 1 && fleet.site.seed % 4 > 1 {
            fleet.order("STREAM.LEADER.STEPDOWN.TASK_OUTPUT");
            fleet.pass(100 * MILLISECOND);
        }
        let ticket = second.send(fleet, &["part"]);
        fleet.pass(500 * MILLISECOND);
        let subject = fleet.starts_of("t")[0].job.reply.clone();
        fleet.request(&subject, &["Ringbolt-Ack: result"], "whole");
        assert_eq!(fleet.answer(ticket).task_status(), 410);
        assert_eq!(Viewer::of("t").read(fleet), "<1.1.1> whole [completed]");
    }
}

#[test]
fn a_repeated_attempt_writes_once_the_earlier_one_has_had_two_seconds_for_its_result() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        let mut first = Writer::start(fleet, "t");
        first.clone().write(fleet, &["part"]);
        let mut second = first.repeated_attempt();
        first.write(fleet, &["part"]);
        let start = fleet.now();
        second.write(fleet, &["whole"]);
        let waited = (fleet.now() - start) / MILLISECOND;
        assert!((1900..2100).contains(&waited), "{waited} ms");
    }
}

#[test]
fn limits_cut_a_run_and_then_the_task_and_a_cursor_resumes_after_any_chunk() {
    for mut fleet in Fleet::each(1) {
        let fleet = &mut fleet;
        let mut writer = Writer::start(fleet, "t");
        writer.write(fleet, &["a"]);
        assert!(set_limits(fleet, "3 bytes", "5").body.contains("must be numbers"));
        set_limits(fleet, "3", "5");
        assert_eq!(writer.attempt(fleet, &["b", "c", "x"]), "limit");
        assert_eq!(writer.attempt(fleet, &["x"]), "limit");
        for _ in 0..2 {
            assert_eq!(writer.next_attempt(fleet).attempt(fleet, &["d", "e", "x"]), "limit");
        }
        let all = "<1.1.1> a b c (limit) <1.1.2> d e (limit) <1.1.3> (limit)";
        assert_eq!(Viewer::of("t").read(fleet), all);
        for (place, chunk) in [" a ", " b ", " c ", " d ", " e "].into_iter().enumerate() {
            let mut viewer = Viewer { cursor: format!("+{}", place + 1), ..Viewer::of("t") };
            assert_eq!(viewer.read(fleet), all.split_once(chunk).expect("a chunk").1);
        }
    }
}

#[test]
fn long_output_comes_in_pages_also_from_the_disk() {
    for mut fleet in Fleet::each(1) {
        let fleet = &mut fleet;
        let mut writers = ["t", "u"].map(|id| Writer::start(fleet, id));
        let mut expected = "<1.1.1>".to_owned();
        for (count, bytes) in [(4096, 1), (4000, 1), (3, 9000), (1, 30_000), (100, 100)].repeat(3) {
            let chunks = Vec::from_iter((0..count).map(|number| (number % 7).to_string().repeat(bytes)));
            for writer in &mut writers {
                writer.write(fleet, &Vec::from_iter(chunks.iter().map(String::as_str)));
            }
            expected = format!("{expected} {}", chunks.join(" "));
        }
        fleet.pass(120 * SECOND);
        fleet.crash(0, SECOND);
        assert!(Viewer::of("t").read(fleet) == expected);
    }
}

#[test]
fn a_new_task_with_an_old_id_has_none_of_the_old_output() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        Writer::start(fleet, "t").write(fleet, &["old"]);
        fleet.verb("cancel", "t", &[], "");
        let end = fleet.api("STREAM.MSG.GET.TASKS", &json!({ "last_by_subj": "$TASK.state.t.final" }));
        fleet.api("STREAM.MSG.DELETE.TASKS", &json!({ "seq": end["message"]["seq"] }));
        assert!(fleet.records(">").is_empty());
        let mut writer = Writer::start(fleet, "t");
        assert_eq!(Viewer::of("t").read(fleet), "");
        writer.write(fleet, &["new"]);
        assert_eq!(Viewer::of("t").read(fleet), "<1.1.1> new");
    }
}

#[test]
fn bad_requests_and_plain_publishes_store_no_output() {
    for mut fleet in Fleet::each(2) {
        assert_eq!(fleet.verb("output", "t", &[], "").task_status(), 404);
        assert_eq!(fleet.api("STREAM.NAMES", &json!({}))["total"], 0);
        let run = &*format!("Task-Run: {}", Writer::start(&mut fleet, "t").run);
        let first = "Task-Chunk: 0";
        let many = &format!("Task-Lengths: 2{}", ",0".repeat(4096));
        for (subject, headers, status) in [
            ("write", &[run, first][..], 400),
            ("write.other", &[run, first], 404),
            ("write.c", &[run], 400),
            ("write.c", &[first], 400),
            ("write.c", &["Task-Run: 1", first], 400),
            ("write.c", &["Task-Run: 2.1.1", first], 410),
            ("write.c", &[run, "Task-Chunk: -1"], 400),
            ("write.c", &[run, first, first], 400),
            ("write.c", &[run, first, "Task-Lengths: 1"], 400),
            ("write.c", &[run, first, "Task-Lengths: 1,2"], 400),
            ("write.c", &[run, first, "Task-Lengths: 2,"], 400),
            ("write.c", &[run, first, "Task-Lengths: "], 400),
            ("write.c", &[run, first, many], 400),
            ("write.c", &[run, first, "Task-Cut: limit"], 400),
            ("write.c", &[run, first, "Ringbolt-Compression: lz4"], 400),
            ("output.other", &[], 404),
            ("output", &["Task-Cursor: 1"], 400),
            ("output", &["Task-Cursor: +x"], 400),
            ("output", &["Task-Wait: long"], 400),
            ("output", &["Task-Wait: 1s"], 200),
        ] {
            let body = if subject.starts_with("write") { "ab" } else { "" };
            let answer =
                fleet.request(&format!("$TASKAPI.{subject}"), &[&["Task-Id: t"], headers].concat(), body);
            assert_eq!(answer.task_status(), status, "{subject} {headers:?}: {answer:?}");
        }
        fleet.send("$TASKDATA.output.t.1", &[], "forged");
        fleet.pass(SECOND);
        let info = fleet.api("STREAM.INFO.TASK_OUTPUT", &json!({}));
        assert_eq!(info["state"]["last_seq"], 0);
        assert_eq!(info["config"]["num_replicas"], fleet.site.replicas());
    }
}
