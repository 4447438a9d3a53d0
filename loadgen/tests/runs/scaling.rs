//! The work of each shard in a run's report, and the command that measures by number of cores.

use super::support::{WHATEVER_RATE, loadgen};
use ringbolt_loadgen::result::RunResult;
use ringbolt_testkit::Server;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

const FOUR_SHARDS: [&str; 4] = ["--shards", "4", "--oversubscribe", "yes"];

#[test]
fn a_report_shows_the_shards_from_their_threads_or_from_the_metrics() {
    let (out, server) = (tempfile::tempdir().expect("a directory"), Server::start(&FOUR_SHARDS));
    let folder = out.path().to_string_lossy();
    let run = |more: &[&str]| {
        let options = ["--address", &server.native, "-r", "2k", "-d", "1s", "--out"];
        let finished = loadgen(&[&options[..], &[&folder, "--warm-up=1s"], &WHATEVER_RATE, more].concat());
        assert_eq!(finished.code, Some(0), "{}{}", finished.stdout, finished.stderr);
        (finished.stdout, RunResult::load(&out.path().join("run.json")).expect("a result").shards)
    };
    let (report, shards) = run(&[]);
    assert!(report.contains("of 4 used; CPU time by shard") && !report.contains("packets' CPU"), "{report}");
    assert_eq!(shards.expect("a balance").busy.len(), 4);
    let (report, _) = run(&["--admin", &server.admin]);
    assert!(report.contains("of 4 used; work by shard") && report.contains("packets' CPU"), "{report}");
    let other = Server::start(&FOUR_SHARDS);
    for wrong in [&server.native, &other.admin] {
        let (report, shards) = run(&["--admin", wrong]);
        assert!(report.contains("the work of the shards is unknown") && shards.is_none(), "{report}");
    }
}

#[test]
fn every_publisher_sends_at_a_rate_below_one_message_per_millisecond() {
    let server = Server::start(&[]);
    let options = [
        "--address",
        &server.nats,
        "--dialect=nats",
        "-p",
        "4",
        "-s",
        "4",
        "-r",
        "250",
        "-d",
        "1s",
        "--warm-up=0s",
    ];
    assert_eq!(loadgen(&[&options[..], &WHATEVER_RATE].concat()).code, Some(0));
    let (mut admin, mut page) = (TcpStream::connect(&server.admin).expect("it listens"), String::new());
    write!(admin, "GET /connz?state=any HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", server.admin)
        .and_then(|()| admin.read_to_string(&mut page))
        .expect("an answer");
    let body = page.split_once("\r\n\r\n").expect("a body").1;
    let connz: serde_json::Value = serde_json::from_str(body).expect("JSON");
    let connections = connz["connections"].as_array().expect("a list").iter();
    assert_eq!(connections.filter(|own| own["in_msgs"].as_u64() > Some(10)).count(), 4, "{body}");
}

#[test]
fn oversubscribed_scaling_plots_each_step_and_says_that_it_shows_no_scaling() {
    let out = tempfile::tempdir().expect("a directory");
    let core = core_affinity::get_core_ids().expect("cores")[0].id.to_string();
    let options = "--oversubscribe 3 --rounds 1 -p 3 -s 3 --in-flight 4 -r 1k -d 500ms --warm-up 0s --out";
    let words: Vec<&str> =
        ["scaling", "--server-cores", &core].into_iter().chain(options.split(' ')).collect();
    let finished = loadgen(&[&words[..], &[&out.path().to_string_lossy()], &WHATEVER_RATE].concat());
    assert_eq!(finished.code, Some(0), "{}{}", finished.stdout, finished.stderr);
    let read = |name| fs::read_to_string(out.path().join(name)).expect("it was written");
    let summary: serde_json::Value = serde_json::from_str(&read("scaling.json")).expect("JSON");
    let steps = summary["steps"].as_array().expect("steps");
    assert_eq!(steps.iter().map(|step| step["shards"].clone()).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(steps.iter().all(|step| step["cores"] == 1 && step["per_second"].as_f64() > Some(0.0)));
    for text in [finished.stdout, read("index.html")] {
        assert!(text.contains("These figures do not show scaling"), "{text}");
    }
    assert!(read("index.html").contains("Highest rate"));
}

#[test]
fn scaling_refuses_what_it_cannot_measure_or_would_ignore() {
    for (options, reason) in [
        ("--server-cores 0", "only one core"),
        ("--server-cores 0,1 --oversubscribe 2", "must exceed the server's 2 cores"),
        ("--oversubscribe 200 --server-cores 0", "200"),
        ("--server-flags=--shards=2", "sets --shards=2 itself"),
        ("--address 127.0.0.1:1", "--address"),
        ("--closed", "--closed"),
        ("--oversubscribe 100 --server-cores 0 --workload sink", "sink requires"),
    ] {
        let finished = loadgen(&["scaling"].into_iter().chain(options.split(' ')).collect::<Vec<_>>());
        assert!(
            finished.code == Some(2) && finished.stderr.contains(reason),
            "{options}: {}",
            finished.stderr
        );
    }
}
