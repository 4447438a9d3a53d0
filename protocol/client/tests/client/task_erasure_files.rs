//! Searches every file of three real nodes for what an erasure must have overwritten.

use crate::cluster::cluster;
use crate::support::*;
use crate::tasks::{slots, take};
use ringbolt_client::streams::StreamConfig;
use ringbolt_client::tasks::{Deletion, Failure, Filter, TaskOptions, Wake};
use ringbolt_client::*;
use rustix::process::Signal;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread::{scope, sleep};
use std::time::Duration;

const TASKS: usize = 12;

fn files_with(folder: &Path, text: &str) -> Vec<PathBuf> {
    let has_text = |bytes: Vec<u8>| bytes.windows(text.len()).any(|window| window == text.as_bytes());
    let mut found = Vec::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files_with(&path, text));
        } else if fs::read(&path).is_ok_and(has_text) {
            found.push(path);
        }
    }
    found
}

fn traces(node: &Server, tenant: &str) -> Vec<PathBuf> {
    files_with(&node.directory.path().join("data"), tenant)
}

/// The tenant's name is in each id, input, chunk, state, question, result and error. A third of its tasks
/// ask.
fn populate(client: &Client, tenant: &'static str) {
    let tasks = client.tasks();
    let worker = tasks.worker_with("work", &slots(1), &Default::default()).done();
    for number in 0..TASKS {
        let options = TaskOptions::new().id(format!("{tenant}-{number}")).tenant(tenant);
        let task = tasks.submit_with("work", tenant, &options).done();
        let job = take(&worker);
        job.write(tenant).done();
        match number % 3 {
            0 => job.end_step(tenant, &Wake::new().signal("approve").note(tenant)).done(),
            1 => job.complete(tenant).done(),
            _ => job.fail(Failure::reject(tenant)).done(),
        }
        task.question().done();
        client.streams().publish("ordinary", "kept").done();
    }
    worker.close(PATIENCE).done();
}

#[test]
fn no_file_has_an_erased_tenant_after_a_crash_and_on_a_node_that_was_down() {
    let mut nodes = cluster(3, 5, &["--shards", "2", "--cluster-election-timeout", "1s"]);
    let client = client_of(&Vec::from_iter(nodes.iter().map(|node| &*node.native)).join(","));
    let (tasks, streams) = (client.tasks(), client.streams());
    eventually(|| tasks.setup(&Default::default()).wait().is_ok_and(|own| own.replicas == Some(3)));
    let subjects = vec!["ordinary".into()];
    streams
        .create_stream(&StreamConfig { name: "S".into(), subjects, num_replicas: 3, ..Default::default() })
        .done();
    for tenant in ["wombat", "spared", "quokka"] {
        populate(&client, tenant);
    }
    // A clean stop moves one node's messages from its log to segments.
    signal(&nodes[0], Signal::TERM);
    eventually(|| !nodes[0].directory.path().join("pid").exists());
    nodes[0].kill();
    nodes[0].restart();
    eventually(|| nodes.iter().all(|node| !traces(node, "wombat").is_empty()));
    let erase = |tenant| {
        let options = Deletion::new().cancel(true).erase(true).timeout(2 * PATIENCE);
        tasks.delete_tenant_with_report(tenant, None, &options).done()
    };

    let info = streams.stream_info("TASKS").done();
    let leader: usize = info.extra["cluster"]["leader"].as_str().unwrap().parse().unwrap();
    scope(|scope| {
        scope.spawn(|| erase("wombat"));
        // The scrub begins a second after the records are gone.
        eventually(|| tasks.list_with(1, &Filter::new().tenant("wombat")).done().is_empty());
        sleep(Duration::from_millis(fastrand::Rng::with_seed(ringbolt_testkit::seeds::first()).u64(..1500)));
        nodes[leader].kill();
        nodes[leader].restart();
    });
    eventually(|| nodes.iter().all(|node| traces(node, "wombat").is_empty()));

    let down = (leader + 1) % 3;
    nodes[down].kill();
    assert_eq!(erase("quokka").unreachable, [down.to_string()]);
    for (index, node) in nodes.iter().enumerate() {
        assert_eq!(traces(node, "quokka").is_empty(), index != down, "on node {index}");
    }
    nodes[down].restart();
    eventually(|| traces(&nodes[down], "quokka").is_empty());

    assert_eq!(streams.stream_info("S").done().state.messages, 3 * TASKS as u64);
    assert_eq!(tasks.list_with(99, &Filter::new()).done().len(), TASKS);
    assert_eq!(tasks.list_with(99, &Filter::new().asking()).done().len(), TASKS / 3);
    assert!(nodes.iter().all(|node| !traces(node, "spared").is_empty()));
}
