//! The stored output of tasks.

use crate::support::*;
use crate::tasks::*;
use ringbolt_client::tasks::{Chunk, Cut, Failure, Output, OutputConfig, OutputEvent, State, Wake};
use ringbolt_client::*;
use std::time::Duration;

fn events(output: &Output) -> impl Iterator<Item = OutputEvent> {
    std::iter::from_fn(|| output.next().done())
}

fn chunks(output: &Output) -> impl Iterator<Item = Chunk> {
    events(output).filter_map(|event| if let OutputEvent::Chunk(chunk) = event { Some(chunk) } else { None })
}

fn show(event: OutputEvent) -> String {
    match event {
        OutputEvent::Start { step, attempt, .. } => format!("[{step}.{attempt}]"),
        OutputEvent::Chunk(chunk) => chunk.text().into(),
        other => format!("{other:?}"),
    }
}

#[test]
fn late_viewer_sees_each_attempt_and_continues_after_any_chunk() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let task = submit(&tasks, "a");
    assert_eq!(task.output(None).unwrap().next_within(Duration::ZERO).error(), Error::TimedOut);
    let write = |text: &str| {
        let job = take(&worker);
        text.split(',').for_each(|chunk| job.write(chunk).done());
        job
    };
    write("a,b,,c").fail(Failure::retry("again")).done();
    write("d,e").end_step("", &Wake::new().timeout(Duration::ZERO)).done();
    write("f,g,h").complete("").done();
    let all = "[1.1]abc[1.2]de[2.1]fgh";
    let rest = |cursor: &str| String::from_iter(events(&task.output(Some(cursor)).unwrap()).map(show));
    let mut cursor = String::new();
    assert_eq!(rest(&cursor), all);
    for letter in 'a'..='h' {
        cursor = chunks(&task.output(Some(&cursor)).unwrap()).next().unwrap().cursor;
        assert_eq!(rest(&cursor), all.split_once(letter).unwrap().1);
    }
    let missing = tasks.task("b", None).unwrap().output(None).unwrap();
    assert!(matches!(missing.next().error(), Error::Api { code: 404, .. }));
}

#[test]
fn viewer_gets_each_chunk_once_through_a_restart() {
    let (mut server, _client, tasks) = bus();
    let (client, worker) = worker(&server, slots(1));
    let output = submit(&tasks, "a").output(None).unwrap();
    let job = take(&worker);
    let viewer = std::thread::spawn(move || Vec::from_iter(chunks(&output).map(|chunk| chunk.data)));
    let written = Vec::from_iter((0..20_000).map(|number| number.to_string()));
    written[..10_000].iter().for_each(|chunk| job.write(chunk).done());
    server.restart();
    written[10_000..].iter().for_each(|chunk| job.write(chunk).done());
    job.complete("").done();
    assert!(viewer.join().unwrap() == written);
    assert!(client.statistics().published < 20_000, "chunks are not gathered");
}

#[test]
fn handler_and_viewer_learn_that_the_output_was_cut() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let task = submit(&tasks, "a");
    let job = take(&worker);
    assert!(matches!(job.write(vec![0; 1 << 20]).error(), Error::Invalid(_)));
    let largest = vec![0; (1 << 20) - 512];
    (0..100).for_each(|_| job.write(&largest).done());
    job.flush().done();
    assert_eq!(job.output_cut(), Some(Cut::Limit));
    job.complete("").done();
    let output = task.output(None).unwrap();
    let last = chunks(&output).last().unwrap();
    assert_eq!((last.data.len(), output.state()), (largest.len(), Some(State::Completed)));
    let rest = Vec::from_iter(events(&task.output(Some(&last.cursor)).unwrap()));
    assert_eq!(rest, [OutputEvent::Cut(Cut::Limit)]);
}

#[test]
fn refused_output_fails_the_attempt_unless_the_handler_has_seen_the_error() {
    let users = r#"authorization { users: [
        { user: mute, password: p, permissions: { publish: { deny: "$TASKAPI.write.work" } } }
    ] }"#;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, users).unwrap();
    let server = start(&["--access-file", file.path().to_str().unwrap()]);
    let tasks = client_of(&format!("ringbolt://mute:p@{}", server.native)).tasks();
    let worker = tasks.worker_with("work", &slots(1), &quick_retries()).done();
    let task = submit(&tasks, "a");
    let job = take(&worker);
    job.write("x").done();
    let error = job.flush().error();
    job.complete("done").done();
    assert_eq!(task.result().done(), "done");
    let task = submit(&tasks, "b");
    let job = take(&worker);
    job.write("x").done();
    assert_eq!(job.complete("").error(), error);
    // As for any missing permission, the worker stops before it has used up the attempts of every task.
    let stopped = std::iter::repeat_with(|| worker.next().wait_timeout(PATIENCE).unwrap())
        .take(6)
        .find_map(Result::err);
    assert_eq!(stopped, Some(error));
    eventually(|| !task.status().done().errors.is_empty());
    assert!(task.status().done().errors[0].error.starts_with("cannot store the output"));
}

#[test]
fn storage_of_output_can_be_set_up_before_its_first_use() {
    let (server, _client, tasks) = bus();
    let wanted = OutputConfig::new().replicas(1).max_age(60 * SECOND).max_bytes(1 << 20);
    assert_eq!(tasks.setup_output(&wanted).done(), wanted);
    let (_, worker) = worker(&server, slots(1));
    let output = submit(&tasks, "a").output(None).unwrap();
    let job = take(&worker);
    job.write("x").done();
    assert_eq!(chunks(&output).next().unwrap().data, "x");
    assert_eq!(tasks.setup_output(&OutputConfig::new().max_bytes(2 << 20)).done(), wanted.max_bytes(2 << 20));
}

#[test]
fn viewer_that_resumes_within_a_character_gets_all_of_it() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let task = submit(&tasks, "a");
    let job = take(&worker);
    "a🙂é".bytes().for_each(|byte| job.write([byte]).done());
    job.complete("").done();
    let mut cursor = String::new();
    let mut text = String::new();
    loop {
        let output = task.output(Some(&cursor)).unwrap();
        let Some(chunk) = chunks(&output).next() else { break };
        text += &chunk.text();
        assert_eq!(output.cursor(), chunk.cursor);
        cursor = chunk.cursor;
    }
    assert_eq!(text, "a🙂é");
    assert!(["~e", "~xy", "~é", "~f09f9982"].iter().all(|cursor| task.output(Some(cursor)).is_err()));
}
