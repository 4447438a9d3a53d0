//! Declining a job, and asking why a task does not run.

use crate::support::*;
use crate::tasks::*;
use ringbolt_client::Error;
use ringbolt_client::tasks::{Failure, WorkerOptions};
use ringbolt_protocol::tasks::headers::DECLINE;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread::{scope, spawn};
use std::time::Instant;

/// Forwards one connection, and renames the header that a leader of version 0.5.0 ignores.
fn proxy_without_declining(target: &str) -> String {
    let (listener, server) = (TcpListener::bind("127.0.0.1:0").unwrap(), TcpStream::connect(target).unwrap());
    let address = listener.local_addr().unwrap().to_string();
    spawn(move || {
        let client = listener.accept().unwrap().0;
        client.set_nodelay(true).and(server.set_nodelay(true)).unwrap();
        scope(|scope| {
            scope.spawn(|| std::io::copy(&mut &server, &mut &client));
            let mut buffer = vec![0; 1 << 16];
            while let Ok(bytes @ 1..) = (&client).read(&mut buffer) {
                let is_header = |window: &[u8]| window == DECLINE.as_bytes();
                while let Some(start) = buffer[..bytes].windows(DECLINE.len()).position(is_header) {
                    buffer[start + DECLINE.len() - 1] = b'x';
                }
                (&server).write_all(&buffer[..bytes]).ok();
            }
            server.shutdown(Shutdown::Both).ok();
        });
    });
    address
}

#[test]
fn declined_job_goes_to_another_worker_without_an_attempt_or_an_error() {
    let (server, _client, tasks) = bus();
    let (_, old) = worker(&server, WorkerOptions { attempts: Some(1), ..slots(1) });
    let task = submit(&tasks, "a");
    take(&old).fail(Failure::decline()).done();
    // The job returns to the only worker after each backoff.
    scope(|scope| {
        scope.spawn(|| old.run(|_| async { Err(Failure::decline()) }).done());
        eventually(|| task.status().done().waits_for.is_some_and(|own| own.cause == "declined"));
        let (_, new) = worker(&server, slots(1));
        let job = take(&new);
        assert_eq!((job.attempt(), job.headers().iter().count()), (1, 0));
        job.complete("done").done();
        old.stop();
    });
    assert_eq!(task.result().done(), "done");
    assert_eq!(task.status().done().errors, []);
}

#[test]
fn worker_provides_the_backoff_of_a_declined_job_under_an_older_leader() {
    let (server, _client, tasks) = bus();
    let client = client_of(&proxy_without_declining(&server.native));
    let old = client.tasks().worker("work", &WorkerOptions { attempts: Some(1), ..slots(1) }).done();
    let task = submit(&tasks, "a");
    for millis in [0, 100, 200, 400] {
        let (job, start) = (take(&old), Instant::now());
        job.fail(Failure::decline()).done();
        assert!(start.elapsed().as_millis() >= millis && job.attempt() == 1, "{job:?} before {millis} ms");
    }
    let job = take(&old);
    scope(|scope| {
        scope.spawn(|| job.fail(Failure::decline()).done());
        old.close(PATIENCE).done();
    });
    let (_, new) = worker(&server, slots(1));
    take(&new).complete("done").done();
    assert_eq!(task.result().done(), "done");
    assert_eq!(task.status().done().errors, []);
}

#[test]
fn timeout_keeps_its_error_and_is_explained_with_the_nearest_name() {
    let (server, _client, tasks) = bus();
    let (_, _worker) = worker(&server, slots(1));
    let task = tasks.submit("wrok", "", &with_id("a")).done();
    let error = task.result_within(SECOND / 100).error();
    assert_eq!(error, Error::TimedOut);
    let explain = |error: &Error| async { Ok(task.explain(error).await) }.done();
    let expected = "timed out: task a is not running: no worker serves its capability, but one serves work";
    eventually(|| explain(&error) == expected);
    assert_eq!(task.waits_for().done().unwrap().similar.as_deref(), Some("work"));
    assert_eq!(explain(&Error::Closed), Error::Closed.to_string());
    task.cancel().done();
    assert_eq!(explain(&error), "timed out");
}
