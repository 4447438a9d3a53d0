//! `tasks` against real servers: each kind of queue and layout, and the faults that it must find.

use crate::support::{Finished, launch, loadgen};
use ringbolt_driver::client::shard_of;
use ringbolt_loadgen::dialect::Dialect;
use ringbolt_loadgen::launcher::ServerProcess;
use ringbolt_loadgen::transport::Transport;
use ringbolt_needs::needs;
use ringbolt_ring::Address;
use ringbolt_testkit::nats::RawNats;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use tempfile::TempDir;

const WAITING: &str = "waiting --workers 2ms,3x20ms --load 0.3";

fn run(flags: &str) -> (Finished, TempDir) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let line = format!("tasks {flags} --warm-up 30ms -d 200ms --out {}", folder.path().display());
    (loadgen(&line.split(' ').collect::<Vec<_>>()), folder)
}

fn figures(folder: &TempDir) -> Value {
    serde_json::from_slice(&std::fs::read(folder.path().join("tasks.json")).expect("a file")).expect("JSON")
}

/// Returns the figures, in which every job is accounted for.
fn passes(flags: &str) -> Value {
    let (Finished { code, stdout, stderr }, folder) = run(flags);
    assert_eq!(code, Some(0), "{flags}\n{stdout}{stderr}");
    assert!(stdout.contains("; 0 lost, 0 repeated"), "{stdout}");
    let figures = figures(&folder);
    let jobs = figures["jobs"].as_u64().expect("a count");
    assert!(jobs > 0, "{stdout}");
    assert_eq!(column(&figures, "jobs").iter().sum::<u64>(), jobs, "{stdout}");
    assert_eq!(figures["waiting"]["samples"], jobs, "{stdout}");
    figures
}

fn column(figures: &Value, name: &str) -> Vec<u64> {
    let workers = figures["workers"].as_array().expect("a list");
    workers.iter().map(|worker| worker[name].as_u64().expect("a number")).collect()
}

/// The first `count` cores, as a list.
fn cores(count: usize) -> String {
    let available = core_affinity::get_core_ids().unwrap_or_default();
    let cores = &available[..count];
    cores.iter().map(|core| core.id.to_string()).collect::<Vec<_>>().join(",")
}

fn start(cores: &str, flags: &str) -> (ServerProcess, SocketAddr) {
    let server = ServerProcess::start(&launch(cores, flags, Dialect::Nats, &Transport::default()))
        .expect("the server starts");
    let Address::Inet(address) = *server.address() else { panic!("it listens on TCP") };
    (server, address)
}

#[test]
fn output_is_read_back_and_suspended_tasks_wake() {
    for (flags, figure, least) in [
        ("output --tasks 20", "chunks_read_back", 40.0),
        ("output --tasks 20 --gather 8", "chunks_read_back", 320.0),
        ("viewing", "samples", 1.0),
        ("suspended --tasks 1200", "tasks_woken", 400.0),
    ] {
        let (Finished { code, stdout, stderr }, folder) = run(flags);
        assert_eq!(code, Some(0), "{flags}\n{stdout}{stderr}");
        assert!(figures(&folder)[figure].as_f64() >= Some(least), "{flags}\n{stdout}");
    }
}

#[test]
fn every_kind_of_task_is_checked_in_the_mixed_load() {
    let mix = "output=0.2,children=0.2,signal=0.15,timer=0.15,lasting=0.15";
    for layout in ["--rate 400", "--window 64 --payload 4096 --tenants 0 --nodes 3 --replicas 3"] {
        let (Finished { code, stdout, stderr }, folder) =
            run(&format!("mixed --capabilities 5 --mix {mix} {layout}"));
        assert_eq!(code, Some(0), "{layout}\n{stdout}{stderr}");
        let figures = figures(&folder);
        for kind in ["plain", "output", "children", "signal", "timer", "lasting"] {
            assert!(figures[format!("checked_{kind}")].as_f64() > Some(0.0), "{stdout}");
        }
        for amount in ["resident_bytes", "disk_bytes"] {
            assert!(figures["history"][30][amount].as_u64() > Some(0), "{stdout}");
        }
    }
}

#[test]
fn a_store_that_still_grows_fails_the_mixed_load() {
    let line = "tasks mixed --capabilities 2 --warm-up 0s -d 3s --drift 0.01";
    let Finished { code, stdout, stderr } = loadgen(&line.split(' ').collect::<Vec<_>>());
    assert!(code == Some(1) && stdout.contains("from the middle third to the last"), "{stdout}{stderr}");
}

#[test]
fn a_mixed_load_that_submits_nothing_fails() {
    let (Finished { code, stdout, stderr }, _) = run("mixed --capabilities 1 --rate 0.01");
    assert!(code == Some(1) && stdout.contains("no task was submitted"), "{stdout}{stderr}");
}

#[test]
fn a_mixed_load_omits_the_figures_that_it_has_not_measured() {
    let (Finished { code, stdout, stderr }, _) = run("mixed --capabilities 1 --mix lasting=1");
    assert!(code == Some(0) && stdout.contains("checked lasting"), "{stdout}{stderr}");
    assert!(!stdout.contains("plain call") && !stdout.contains("micros per task"), "{stdout}");
}

#[test]
fn calls_end_after_a_number_of_tasks() {
    let line = "tasks calls --tasks 300 --window 64 --warm-up 0s -d 1h";
    let Finished { code, stdout, stderr } = loadgen(&line.split(' ').collect::<Vec<_>>());
    assert!(code == Some(0) && stdout.contains("all 300 results"), "{stdout}{stderr}");
}

#[test]
fn every_kind_of_queue_gets_the_same_arrivals() {
    let jobs = ["memory", "durable", "pull"].map(|queue| {
        let figures = passes(&format!("{WAITING} --queue {queue} --seed 5"));
        for worker in figures["workers"].as_array().expect("a list") {
            let number = |value: &Value| value.as_f64().expect("a number");
            let least = number(&worker["jobs"]) * number(&worker["work_micros"]) / 1e6;
            let share = number(&worker["utilisation"]);
            assert!(share <= 1.0 && share * number(&figures["seconds"]) >= least - 1e-9, "{figures}");
        }
        figures["jobs"].clone()
    });
    assert!(jobs[0] == jobs[1] && jobs[1] == jobs[2], "{jobs:?}");
}

#[test]
fn the_trip_is_measured_only_for_jobs_that_waited_for_an_answer() {
    let trips = |flags: &str| {
        let figures = passes(&format!("saturated --workers 1ms {flags}"));
        [&figures["trip"]["samples"], &figures["jobs"]].map(|count| count.as_u64().expect("a count"))
    };
    let [measured, jobs] = trips("--prefetch 1 --window 8");
    assert_eq!(measured, jobs - 1);
    assert_eq!(trips("--prefetch 1 --window 1")[0], 0);
    assert_eq!(trips("--prefetch 2 --window 8")[0], 0);
}

#[needs(two_cores)]
#[test]
fn workers_are_spread_over_shards() {
    let cores = cores(2);
    let layout = format!("--shards 2 --server-cores {cores}");
    assert_eq!(column(&passes(&format!("{WAITING} {layout}")), "shard"), [0, 1, 1, 1]);
    let figures = passes(&format!("saturated --workers 4x0s --inflight 4 --window 64 {layout}"));
    assert_eq!(column(&figures, "shard"), [0, 1, 0, 1]);
    assert!(figures["cpu_nanos_per_job"].as_f64() > Some(0.0), "{figures}");
    assert_eq!(figures["servers"], format!("ringbolt-server on cores {cores}"));
}

/// NATS clients are not told their shard, so the placement relies on how the server numbers connections.
#[needs(two_cores)]
#[test]
fn the_number_of_a_connection_shows_its_shard() {
    let cores = cores(2);
    let (server, address) = start(&cores, "--admin 127.0.0.1:0");
    let connect = |_| {
        let mut socket = RawNats::over(TcpStream::connect(address).expect("it listens"));
        let greeting = socket.read_past("\r\n");
        socket.say("CONNECT {\"verbose\":false}\r\n");
        socket.settle();
        let info: Value = serde_json::from_str(&greeting["INFO ".len()..]).expect("JSON");
        (info["client_id"].as_u64().expect("a number"), socket)
    };
    let clients: BTreeMap<u64, _> = (0..40).map(connect).collect();
    let (mut admin, mut page) =
        (TcpStream::connect(server.admin().expect("a port")).expect("it listens"), String::new());
    admin.write_all(b"GET /overview/connections HTTP/1.0\r\nHost: localhost\r\n\r\n").expect("it reads");
    admin.read_to_string(&mut page).expect("it answers");
    let table: Value = serde_json::from_str(page.split_once("\r\n\r\n").expect("a body").1).expect("JSON");
    let mut seen = BTreeSet::new();
    for row in table["rows"].as_array().expect("a list") {
        let [id, shard] = ["cid", "shard"].map(|key| row["values"][key].as_u64().expect("a number"));
        assert!(clients.contains_key(&id) && shard_of(id, 2) as u64 == shard, "{row}");
        seen.insert(shard);
    }
    assert_eq!(seen.len(), 2);
}

#[test]
fn workers_are_spread_over_the_nodes_of_a_cluster() {
    for queue in ["memory", "durable --replicas 3"] {
        assert_eq!(column(&passes(&format!("{WAITING} --nodes 3 --queue {queue}")), "node"), [0, 1, 2, 1]);
    }
}

#[needs(nats_server)]
#[test]
fn nats_server_serves_the_same_workers_with_a_pull_consumer() {
    let command = ringbolt_testkit::nats_server();
    let figures = passes(&format!("{WAITING} --nats-server {}", command.get_program().display()));
    assert_eq!(figures["group"], Value::Null);
}

#[test]
fn every_result_reaches_its_publisher_and_is_stored() {
    let figures = passes("results --window 64 --prefetch 4");
    assert_eq!(figures["result"]["samples"], figures["jobs"]);
    assert!(figures["stored_results"].as_u64() > figures["jobs"].as_u64(), "{figures}");
}

#[test]
fn every_call_of_a_task_returns_its_result() {
    for layout in ["--nodes 1", "--nodes 3 --replicas 3"] {
        let figures = passes(&format!("calls --window 64 --prefetch 4 {layout}"));
        assert_eq!(figures["result"]["samples"], figures["jobs"]);
    }
}

#[test]
fn a_running_server_is_measured_without_a_claim_about_shards() {
    let cores = cores(1);
    let store = tempfile::tempdir().expect("a temporary directory");
    let (server, address) = start(&cores, &format!("--streams-directory={}", store.path().display()));
    let flags = format!("--queue pull --window 16 --prefetch 2 --server-pid {}", server.pid());
    let figures = passes(&format!("saturated {flags} --address {address}"));
    assert!(figures["workers"][0]["shard"].is_null() && figures["cpu_nanos_per_job"].is_f64(), "{figures}");
}

#[test]
fn jobs_that_a_full_group_drops_are_reported_as_lost() {
    let (finished, folder) =
        run("saturated --workers 10ms --prefetch 1 --window 50 --group-options pending=1");
    assert_eq!(finished.code, Some(1), "{}{}", finished.stdout, finished.stderr);
    assert!(finished.stdout.contains("jobs reached no worker"), "{}", finished.stdout);
    assert!(figures(&folder)["lost"].as_u64() > Some(0));
}

#[test]
fn a_job_that_is_delivered_twice_fails_the_run() {
    let options = "wait=100ms;max=2;backoff=1ms..1ms;breaker=off";
    let (finished, folder) =
        run(&format!("saturated --workers 2x1s --prefetch 1 --window 1 --group-options {options}"));
    assert_eq!(finished.code, Some(1), "{}{}", finished.stdout, finished.stderr);
    assert!(figures(&folder)["repeated"].as_u64() > Some(0), "{}", finished.stdout);
}

#[test]
fn a_refused_group_is_an_error() {
    let (Finished { code, stderr, .. }, _) = run("waiting --group-options colour=red");
    assert!(code == Some(2) && stderr.contains("Invalid Queue Group Options"), "{stderr}");
}

#[test]
fn compare_reads_the_waiting_times() {
    let (finished, folder) = run(WAITING);
    assert_eq!(finished.code, Some(0), "{}{}", finished.stdout, finished.stderr);
    let file = folder.path().join("waiting.hgrm").display().to_string();
    let Finished { code, stdout, stderr } = loadgen(&["compare", &file, &file]);
    let samples = format!("{0} → {0} samples", figures(&folder)["jobs"]);
    assert!(code == Some(0) && stdout.contains(&samples), "{stdout}{stderr}");
}
