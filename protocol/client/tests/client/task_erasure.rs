//! Deletions of ids and of listed tasks, which only this client has, and the text of an unfinished one.

use crate::support::*;
use crate::task_scenarios::script;
use crate::tasks::*;
use ringbolt_client::tasks::{Deletion, Filter, TaskOptions};
use ringbolt_client::*;

#[test]
fn unfinished_deletion_says_what_it_waits_for() {
    let server = start(&["--streams-directory", ""]);
    let steps = r#"[{"expect": {}, "body": {"deleted": 1, "cursor": "next", "waiting": "a handler"}}]"#;
    let answers = script::answer(&server, serde_json::from_str(steps).unwrap());
    let tasks = client_of(&server.native).tasks();
    let error = tasks.delete_tenant("t", None, &Deletion::new().timeout(3 * SECOND)).error();
    assert!(error.to_string().contains("1 deleted; waiting: a handler"), "{error}");
    answers.join().unwrap();
}

#[test]
fn ids_that_exceed_one_list_are_not_canceled_in_parts() {
    let server = start(&["--payload-bytes-max", "4KiB"]);
    let tasks = client_of(&server.native).tasks();
    let ids = Vec::from_iter((0..17).map(|number| submit(&tasks, &number.to_string()).id().to_owned()));
    let error = tasks.delete_ids(&ids, None, &Deletion::new().cancel(true)).error();
    assert!(matches!(&error, Error::Invalid(text) if text.contains("cancel the selection first")), "{error}");
    assert_eq!(tasks.cancel_all(&Filter::new().capability("work")).done().changed.len(), 17);
    assert_eq!(tasks.delete_ids(&ids, None, &Deletion::new()).done().deleted, 17);
}

#[test]
fn list_that_would_split_a_running_family_is_refused() {
    let server = start(&["--payload-bytes-max", "4KiB"]);
    let tasks = client_of(&server.native).tasks();
    let (_client, worker) = worker(&server, slots(1));
    tasks.submit_with("work", "", &TaskOptions::new().tenant("t")).done();
    let job = take(&worker);
    for _ in 0..16 {
        job.spawn("part", "", &TaskOptions::new()).done();
    }
    let (all, options) = (Filter::new().tenant("t"), Deletion::new().cancel(true));
    let changes = async { Ok(tasks.delete_each(&tasks.deletable(&all).await?, &options).await) }.done();
    assert_eq!((changes.changed.len(), changes.refused.len()), (0, 17));
    assert_eq!(tasks.cancelable(&all).done().len(), 17);
}
