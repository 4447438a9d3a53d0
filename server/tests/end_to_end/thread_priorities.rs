//! A killed server closes its sockets only after each thread has run, so none may have a low priority.

use crate::harness::server::{Server, await_some};
use std::fs;
use std::path::Path;

/// The nice value and the scheduling policy: fields 19 and 41 of `stat`.
fn scheduling(task: &Path) -> Option<[String; 2]> {
    let stat = fs::read_to_string(task.join("stat")).ok()?;
    let fields: Vec<&str> = stat.rsplit(')').next()?.split_whitespace().collect();
    Some([fields[16].to_owned(), fields[38].to_owned()])
}

#[test]
fn every_thread_keeps_the_priority_of_the_process() {
    let server = Server::start(&[]);
    let process = format!("/proc/{}", server.pid());
    let tasks =
        || fs::read_dir(format!("{process}/task")).expect("it runs").flatten().map(|task| task.path());
    let read = |task: &Path, name| fs::read_to_string(task.join(name)).unwrap_or_default();
    await_some("the sleep of the purge thread", || {
        tasks().find(|task| read(task, "stat").contains("(purge) S"))
    });
    let expected = scheduling(process.as_ref()).expect("it runs");
    for task in tasks() {
        assert!(scheduling(&task).is_none_or(|own| own == expected), "{}", read(&task, "comm"));
    }
}
