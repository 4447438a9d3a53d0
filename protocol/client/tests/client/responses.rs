//! Responses to the jobs of in-memory ack groups reach their requesters, whatever the state of the job.

use crate::support::*;
use ringbolt_client::*;

/// The next job arrives only after the previous one is acknowledged.
const GROUP: &str = "w;ack;inflight=1;wait=1h";

fn job() -> Publish<'static> {
    Publish::new("jobs", b"").reply("replies")
}

/// Returns the payloads that arrive before a marker from the worker.
fn received(worker: &Client, replies: &Subscriber) -> Vec<Bytes> {
    worker.publish("replies", "end").done();
    worker.flush().done();
    std::iter::repeat_with(|| next(replies).payload).take_while(|payload| payload != "end").collect()
}

#[test]
fn responses_arrive_after_an_acknowledgement_another_response_or_a_reconnect() {
    let server = start(&["--shards", "2"]);
    let (worker, requester) = (client_of(&server.native), client_of(&server.native));
    let (jobs, replies) =
        (worker.queue_subscribe("jobs", GROUP).done(), requester.subscribe("replies").done());
    for _ in 0..3 {
        requester.send(job()).done();
    }
    let acknowledged = next(&jobs);
    worker.double_ack(&acknowledged).done();
    worker.respond(&acknowledged, "late").done();
    let repeated = next(&jobs);
    worker.respond(&repeated, "first").done();
    worker.respond(&repeated, "second").done();
    assert_eq!(received(&worker, &replies), ["late", "first", "second"]);
    requester.close().done();
    let (replies, orphan) = (client_of(&server.native).subscribe("replies").done(), next(&jobs));
    worker.respond(&orphan, "again").done();
    worker.double_ack(&orphan).done();
    assert_eq!(received(&worker, &replies), ["again"]);
}

#[test]
fn response_arrives_after_its_job_has_timed_out() {
    let server = start(&[]);
    let client = client_of(&server.native);
    let jobs = client.queue_subscribe("jobs", "w;ack;wait=100ms;max=1").done();
    let (replies, letters) = (client.subscribe("replies").done(), client.subscribe("$DLQ.>").done());
    client.send(job()).done();
    next(&letters);
    client.respond(&next(&jobs), "late").done();
    assert!(received(&client, &replies).contains(&"late".into()));
}

#[test]
fn loaned_response_acknowledges_its_job() {
    let server = start(&[]);
    let requester = client_of(&server.native);
    let replies = requester.subscribe("replies").done();
    let mut worker = Connection::connect(&addresses(&server)[2], options().loan_slots(2, 4096)).unwrap();
    worker.subscribe(Subscribe::new("jobs").queue_group(GROUP)).unwrap();
    for _ in 0..2 {
        requester.send(job()).done();
        let mut job = None;
        worker.poll(PATIENCE, |message, _| job = Some(message.to_message())).unwrap();
        let mut loan = worker.loan(4);
        loan.copy_from_slice(b"done");
        worker.send_loan(job.unwrap().view().response(b"").unwrap(), loan).unwrap();
        assert_eq!(next(&replies).payload, "done");
    }
}

#[test]
fn job_with_a_reply_subject_and_a_result_subject_gets_its_result() {
    let server = start(&[]);
    let client = client_of(&server.native);
    let (jobs, results) = (client.queue_subscribe("jobs", GROUP).done(), client.subscribe("results").done());
    let mut headers = Headers::new();
    headers.insert("Ringbolt-Result", "results").unwrap();
    client.send(job().headers(&headers)).done();
    client.respond(&next(&jobs), "done").done();
    assert_eq!(next(&results).payload, "done");
}

#[test]
fn worker_that_may_only_respond_can_also_acknowledge() {
    let access = tempfile::NamedTempFile::new().unwrap();
    let worker = "{user: w, password: p, permissions: {subscribe: jobs, allow_responses: true}}";
    std::fs::write(&access, format!("authorization {{ users: [{worker}, {{user: r, password: p}}] }}"))
        .unwrap();
    let server = start(&["--access-file", access.path().to_str().unwrap()]);
    let [worker, requester] =
        ["w", "r"].map(|user| client_of(&format!("ringbolt://{user}:p@{}", server.native)));
    let (jobs, replies) =
        (worker.queue_subscribe("jobs", GROUP).done(), requester.subscribe("replies").done());
    for acknowledges_first in [false, true] {
        requester.send(job()).done();
        let job = next(&jobs);
        if acknowledges_first {
            worker.ack(&job, Ack::Ack).done();
        }
        worker.respond(&job, "done").done();
        worker.ack(&job, Ack::Ack).done();
        worker.flush().done();
        assert_eq!(next(&replies).payload, "done");
    }
}

#[test]
fn refused_response_keeps_its_job_and_an_expired_permission_still_covers_the_result() {
    let access = tempfile::NamedTempFile::new().unwrap();
    let users = r#"authorization { users: [
        {user: mute, password: p, permissions: {publish: nothing}},
        {user: slow, password: p, permissions: {allow_responses: {max: 1, expires: "1ms"}}},
        {user: r, password: p},
    ] }"#;
    std::fs::write(&access, users).unwrap();
    let server = start(&["--access-file", access.path().to_str().unwrap()]);
    let [mute, slow, requester] =
        ["mute", "slow", "r"].map(|user| client_of(&format!("ringbolt://{user}:p@{}", server.native)));
    let (jobs, replies) = (mute.queue_subscribe("jobs", GROUP).done(), requester.subscribe("replies").done());
    requester.send(job()).done();
    mute.respond(&next(&jobs), "refused").done();
    assert!(mute.flush().wait().is_err());
    let jobs = slow.queue_subscribe("jobs", GROUP).done();
    mute.close().wait().ok();
    let again = next(&jobs);
    std::thread::sleep(std::time::Duration::from_millis(50));
    slow.respond(&again, "done").done();
    assert_eq!(next(&replies).payload, "done");
}
