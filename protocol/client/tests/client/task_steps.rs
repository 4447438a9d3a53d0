//! Checkpoints, suspensions, signals and children.

use crate::support::*;
use crate::tasks::*;
use ringbolt_client::tasks::{Failure, Filter, Job, State, Status, TaskOptions, Wake, Woken};
use ringbolt_client::*;
use rustix::process::Signal;
use std::collections::HashMap;
use std::time::{Duration, SystemTime};

/// The documentation of the module `tasks` shows this handler.
async fn total(job: Job, numbers: Vec<u64>) -> Result<u64, Failure> {
    match job.woken() {
        None if numbers.len() == 1 => Ok(numbers[0] * numbers[0]),
        None => {
            for number in numbers {
                job.spawn_json("total", [number], &TaskOptions::new()).await?;
            }
            job.suspend("", &Wake::new().children())
        }
        Some(Woken::Children) => {
            let sum = job.children().await?.iter().map(Status::result_json::<u64>).sum::<Result<u64>>()?;
            job.write(format!("The sum is {sum}.")).await?;
            job.suspend_json(sum, &Wake::new().signal("approval").note("Publish it?"))
        }
        Some(_) => Ok(job.state_json()?.unwrap_or_default()),
    }
}

#[tokio::test]
async fn parent_children_and_approval_share_one_slot() {
    let (_server, _client, tasks) = bus();
    let worker = tasks.worker("total", &slots(1)).done();
    let working = tokio::spawn(async move { worker.run_json(total).await });
    let calling = async {
        let task = tasks.submit_json("total", [2, 3, 3], &TaskOptions::new()).await?;
        let status = task.wait_for_signal().await?;
        assert_eq!((status.state, status.label(), status.children), (State::Working, "suspended", 3));
        let refused = tasks.call_json::<u64>("total", "text", &TaskOptions::new()).await.unwrap_err();
        assert!(refused.to_string().contains("(rejected): the input is not"), "{refused}");
        if let Some(question) = task.question().await? {
            assert_eq!(question.note.as_deref(), Some("Publish it?"));
            task.answer(&question, "yes").await?;
        }
        task.result_json::<u64>().await
    };
    assert_eq!(tokio::time::timeout(PATIENCE, calling).await.unwrap(), Ok(22));
    working.abort();
}

#[test]
fn number_that_json_lacks_is_refused_at_any_depth() {
    #[derive(serde::Serialize)]
    enum Score {
        Single(f32),
        Range(f64, f64),
        Named { value: Option<f64> },
    }
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let options = TaskOptions::new();
    let submit = |score| tasks.submit_json("work", HashMap::from([("a", vec![score])]), &options);
    for score in
        [Score::Single(f32::NAN), Score::Range(0.0, f64::INFINITY), Score::Named { value: Some(f64::NAN) }]
    {
        let error = submit(score).error();
        assert!(matches!(&error, Error::Invalid(text) if text.contains("not a finite number")), "{error}");
    }
    submit(Score::Named { value: None }).done();
    let job = take(&worker);
    assert_eq!(job.data(), r#"{"a":[{"Named":{"value":null}}]}"#);
    assert!(matches!(job.complete_json(f64::NEG_INFINITY).error(), Error::Invalid(_)));
}

#[test]
fn inspection_has_an_input_that_is_no_text() {
    let (_server, _client, tasks) = bus();
    let task = tasks.submit_with("work", b"\xff", &TaskOptions::new()).done();
    assert_eq!(task.inspect().done().input.as_deref(), Some(&b"\xff"[..]));
}

#[test]
fn invalid_suspension_is_refused() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let task = submit(&tasks, "a");
    let job = take(&worker);
    let soon = || Wake::new().timeout(SECOND);
    for wake in
        [Wake::new(), soon().signal(""), soon().until(SystemTime::now()), soon().note("é".repeat(400))]
    {
        assert!(matches!(job.end_step("", &wake).error(), Error::Invalid(_)), "{wake:?}");
    }
    assert!(matches!(job.end_step(vec![0; 2 << 20], &soon()).error(), Error::Invalid(_)));
    assert!(task.result().error().to_string().contains("cannot send the state"));
}

#[test]
fn concurrent_spawns_keep_their_order_through_a_restart() {
    let (mut server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    submit(&tasks, "a");
    let job = take(&worker);
    let options = TaskOptions::new();
    server.kill();
    let [first, abandoned, last] = ["x", "y", "z"].map(|name| {
        let mut spawn = Box::pin(job.spawn_named(name, "part", "", &options));
        assert!(spawn.as_mut().wait_timeout(SECOND / 100).is_none());
        spawn
    });
    drop(abandoned);
    server.restart();
    async { tokio::try_join!(last, first) }.done();
    assert_eq!(Vec::from_iter(job.children().done().into_iter().map(|child| child.id)), ["a-1-x", "a-1-z"]);
}

#[test]
fn concurrent_spawns_are_sent_together_and_keep_their_order() {
    let (server, _client, tasks) = bus();
    let (client, worker) = worker(&server, slots(1));
    submit(&tasks, "a");
    let (job, options) = (take(&worker), TaskOptions::new());
    signal(&server, Signal::STOP);
    let sent = client.statistics().published;
    let spawns = Vec::from_iter((0..300).map(|number| {
        // The first child of a capability waits for its queue, and the next would overtake it.
        let capability = if number == 20 { "new" } else { "work" };
        let mut spawn = Box::pin(job.spawn(capability, number.to_string(), &options));
        assert!(spawn.as_mut().wait_timeout(Duration::ZERO).is_none());
        spawn
    }));
    assert!((256..300).contains(&(client.statistics().published - sent)), "{:?}", client.statistics());
    signal(&server, Signal::CONT);
    let spawned = Vec::from_iter(spawns.into_iter().map(|spawn| spawn.done().id().to_owned()));
    assert_eq!(Vec::from_iter(job.children().done().into_iter().map(|child| child.id)), spawned);
}

#[test]
fn watch_shows_a_suspension_and_the_next_step() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let task = submit(&tasks, "a");
    let watch = task.watch().done();
    let mut updates = std::iter::from_fn(|| watch.next().done());
    updates.next();
    take(&worker).end_step("", &Wake::new().signal("go")).done();
    assert!(updates.any(|update| update.label() == "suspended"));
    task.signal("go", "").done();
    let _job = take(&worker);
    assert!(updates.any(|update| (update.label(), update.step, update.attempt) == ("working", 2, 1)));
}

#[test]
fn repeated_attempt_finds_its_children_and_a_cancellation_reaches_them() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let mut options = TaskOptions::new().id("p".repeat(200)).tenant("a b").priority(Priority::High);
    options.headers.append("traceparent", "00-1-2-01").unwrap();
    let parent = tasks.submit_with("work", "", &options).done();
    let spawn = |job: &Job, count: u32| {
        let input: HashMap<_, _> = (0..count).zip(0..).collect();
        job.spawn_json("part", input, &TaskOptions::new()).done()
    };
    let job = take(&worker);
    job.spawn_named("slow", "part", "", &TaskOptions::new().priority(Priority::Normal)).done();
    let first = [20, 20, 30].map(|count| spawn(&job, count));
    assert!(first.iter().all(|child| !child.existed()));
    job.fail(Failure::retry("again")).done();
    let job = take(&worker);
    assert_eq!([30, 40, 20, 20].map(|count| spawn(&job, count).existed()), [true, false, true, true]);
    assert!(matches!(job.spawn("part", "", &TaskOptions::new().id("x")).error(), Error::Invalid(_)));
    assert_eq!(tasks.list_with(9, &Filter::new().parent(parent.id())).done().len(), 5);

    let parts = tasks.worker("part", &slots(1)).done();
    let child = take(&parts);
    assert_eq!((child.id(), child.parent(), child.tenant()), (first[0].id(), Some(parent.id()), Some("a b")));
    assert_eq!(child.headers(), &options.headers);
    parent.cancel().done();
    child.canceled().wait_timeout(PATIENCE).unwrap();
    assert_eq!(first[2].result().error(), Error::TaskCanceled);
}

#[test]
fn handler_that_catches_an_oversized_checkpoint_keeps_its_attempts() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    submit(&tasks, "a");
    let job = take(&worker);
    assert!(matches!(job.checkpoint(vec![0; 2 << 20]).error(), Error::Invalid(_)));
    job.checkpoint_json(7).done();
    job.fail(Failure::retry("the provider is down")).done();
    assert!(matches!(job.checkpoint("late").error(), Error::Invalid(_)));
    assert_eq!(take(&worker).state_json(), Ok(Some(7)));
}

#[test]
fn answer_that_does_not_decode_rejects_the_task_unless_the_handler_catches_that() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let task = submit(&tasks, "a");
    let decode = |job: &Job| job.received().unwrap().data_json::<bool>();
    take(&worker).end_step("", &Wake::new().signal("approval")).done();
    task.signal("approval", "yes").done();
    let job = take(&worker);
    assert!(matches!(decode(&job), Err(Error::Invalid(_))));
    job.fail(Failure::retry("the provider is down")).done();
    let job = take(&worker);
    job.fail(Failure::from(decode(&job).unwrap_err())).done();
    assert!(task.result().error().to_string().contains("(rejected): the signal is not"));
    task.retry().done();
    task.answer(&task.question().done().unwrap(), "true").done();
    assert_eq!(decode(&take(&worker)), Ok(true));
}
