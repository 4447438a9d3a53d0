//! The types of limits and schedules, and the selections that TypeScript lacks.

use crate::support::*;
use crate::tasks::*;
use ringbolt_client::tasks::{Failure, Filter, Limits, Rate, RateLimited, Recurrence, TaskOptions};
use ringbolt_client::*;
use std::time::{Duration, SystemTime};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn bad_rate_schedule_and_token_are_refused() {
    assert!(["", "5", "5/0s", "-1/1s"].iter().all(|text| text.parse::<Rate>().is_err()));
    let (_server, _client, tasks) = bus();
    let (daily, delayed) = (Recurrence::new("a", "@daily"), TaskOptions::new().delay(HOUR));
    assert!(matches!(tasks.schedule("work", &daily, "", &delayed).error(), Error::Invalid(_)));
    assert!(matches!(submit(&tasks, "a").answer("", "yes").error(), Error::Invalid(_)));
}

#[test]
fn endless_deadline_of_a_retry_and_endless_pause_are_the_longest() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let task = submit(&tasks, "a");
    take(&worker).fail(Failure::reject("no")).done();
    task.result().error();
    assert_eq!(task.retry_with_deadline(Duration::MAX).done().generation, 2);
    take(&worker).fail(RateLimited(Duration::MAX).into()).done();
    let earliest = Some(SystemTime::now() + 23 * HOUR);
    eventually(|| tasks.configure("work", &Limits::new()).done().paused_until > earliest);
}

#[test]
fn only_the_selected_tasks_are_retried_or_canceled() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    for number in 0..80 {
        submit_keyed(&tasks, &number.to_string(), "key");
        take(&worker).fail(Failure::reject(if number < 70 { "Quota" } else { "bug" })).done();
    }
    let later = SystemTime::now() + HOUR;
    tasks.submit_with("work", "", &TaskOptions::new().id("later").tenant("t").start(later)).done();
    assert_eq!(tasks.list_with(9, &Filter::new().label("delayed").unwrap()).done()[0].id, "later");
    assert!(matches!(tasks.retry_all(&Filter::new().error("")).error(), Error::Invalid(_)));
    assert!(matches!(tasks.cancel_all(&Filter::new().error("")).error(), Error::Invalid(_)));
    assert_eq!(tasks.retryable(&Filter::new().since(later)).done(), []);
    let quota = Filter::new().error("quota");
    let listed = tasks.retryable(&quota).done();
    assert_eq!(tasks.retry_all(&quota).done().changed.len(), 70);
    for number in 0..5 {
        let job = take(&worker);
        assert_eq!(job.id(), number.to_string());
        job.fail(Failure::reject("again")).done();
    }
    assert_eq!(tasks.retry_each(&listed, None).wait().changed.len(), 70);
    assert_eq!(tasks.cancel_each(&listed).wait().unchanged.len(), 70);
    assert_eq!(tasks.cancel_all(&Filter::new().tenant("t")).done().changed, ["later"]);
    assert_eq!(tasks.cancel_all(&Filter::new().capability("work")).done().changed.len(), 65);
    assert_eq!(tasks.retry_all(&Filter::new().error("again")).done().changed.len(), 5);
    assert_eq!(tasks.retry_each(&listed, None).wait().unchanged, ["0", "1", "2", "3", "4"]);
}

#[test]
fn error_filter_searches_the_whole_last_error_except_its_stack_frames() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let long = format!("{} no Quota", "x".repeat(300));
    let python = "Traceback:\n  File \"quota.py\"\n    check_quota()\nInvalid:\n  field required";
    for (id, failures) in [
        ("long", vec![Failure::reject(&long)]),
        ("earlier", vec![Failure::retry(&long).after(Duration::ZERO), Failure::reject("bug")]),
        ("python", vec![Failure::reject("bug").with_detail(python)]),
        ("node", vec![Failure::reject("bug").with_detail("Error: bug\n    at quota (a.js:1:1)")]),
        ("unfinished", vec![Failure::retry(&long).after(HOUR)]),
    ] {
        submit(&tasks, id);
        for failure in failures {
            take(&worker).fail(failure).done();
        }
    }
    eventually(|| tasks.list_with(9, &Filter::new().error("rejected")).done().len() == 4);
    let quota = Filter::new().error("quota");
    eventually(|| !tasks.cancelable(&quota).done().is_empty());
    assert_eq!(tasks.cancel_all(&quota).done().changed, ["unfinished"]);
    assert_eq!(tasks.retry_all(&quota).done().changed, ["long"]);
    assert_eq!(tasks.retry_all(&Filter::new().error("field required")).done().changed, ["python"]);
}
