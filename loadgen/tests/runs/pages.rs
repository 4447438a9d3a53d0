//! Tables and pages say what was measured, when, and on which hosts.

use crate::comparing::template;
use crate::histogram_files::Runs;
use ringbolt_loadgen::histogram::LatencySet;
use ringbolt_loadgen::host::Fingerprint;
use ringbolt_loadgen::observer::ServerFacts;
use ringbolt_loadgen::outage::Outage;
use ringbolt_loadgen::output::table;
use ringbolt_loadgen::result::{Histograms, Interval, RunResult, TargetSeen};
use ringbolt_loadgen::targets::Target;

const DATE: &str = "2027-01-03 02:47:24 UTC";
const COMMAND: &str = "ringbolt-loadgen -d 2s --warm-up 200ms";

fn remote(version: &str, busy_poll: &str) -> RunResult {
    let mut run = template();
    run.workload.address = "192.0.2.7:4222".to_owned();
    run.host.facts.insert("cpu.model".to_owned(), "Laptop CPU".to_owned());
    let mut host = run.host.clone();
    host.facts.insert("cpu.model".to_owned(), "Rack CPU".to_owned());
    host.facts.insert("sysctl.net.core.busy_poll".to_owned(), busy_poll.to_owned());
    let mut server = ServerFacts::default();
    (server.name, server.version) = (Some("<east>\x1b[2J".to_owned()), Some(version.to_owned()));
    server.host = Some(host);
    run.server = Some(server);
    run
}

/// The text without its tags, and with single spaces.
fn plain(text: &str) -> String {
    let pieces = text.split('<').map(|piece| piece.split_once('>').map_or(piece, |(_, rest)| rest));
    let text = pieces.collect::<Vec<_>>().join(" ").replace("&nbsp;", " ");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_shows(text: &str, parts: &[&str]) {
    let text = plain(text);
    for part in parts {
        assert!(text.contains(part), "{part} in {text}");
    }
}

#[test]
fn remote_run_says_what_was_measured_when_and_where() {
    let mut run = remote("0.6.0", "0");
    let address = "192.0.2.8:4222".to_owned();
    run.outages.push(Outage { address, start_seconds: 0.5, seconds: 0.25, connections: 8, lost: 17 });
    let runs = Runs::empty();
    runs.add("a", &run);
    let page = runs.read("a/report.html");
    for text in [&table(&run), &page] {
        assert_shows(text, &[DATE, "0.6.0", "192.0.2.7:4222", "server's host Rack CPU"]);
        assert_shows(text, &["generator's host Laptop CPU", "192.0.2.8:4222 at 0.5 s for 250 ms", "17 lost"]);
        assert!(text.contains("east") && !text.contains('\x1b'), "{text}");
    }
    assert!(page.contains(COMMAND) && !page.contains("<east>"));
}

#[test]
fn generators_host_is_never_shown_as_an_unknown_servers() {
    let mut run = RunResult { server: None, ..remote("", "") };
    assert_shows(&table(&run), &["both hosts the same machine: Laptop CPU"]);
    run.usage.server = None;
    assert_shows(&table(&run), &["server's host not recorded", "generator's host Laptop CPU"]);
}

#[test]
fn comparison_lists_how_the_servers_and_their_hosts_differ() {
    let runs = Runs::empty();
    runs.add("a", &remote("0.5.0", "0"));
    runs.add("b", &remote("0.6.0", "50"));
    let text = runs.compare("a b --html page.html --json out.json").stdout;
    for text in [&text, &runs.read("page.html")] {
        assert_shows(text, &["servers and their hosts differ", "0.5.0 → 0.6.0", "busy_poll", "0 → 50"]);
        assert!(!text.contains("generators' hosts differ"), "{text}");
    }
    assert_shows(&runs.read("page.html"), &[DATE, COMMAND, "Rack CPU", "Laptop CPU", "compare a b"]);
    assert!(runs.read("out.json").contains("server_differences"));
    runs.compare("a/run.hlog b/run.hgrm --html page.html");
    assert_shows(&runs.read("page.html"), &[DATE, "compare a/run.hlog", "not recorded"]);
}

#[test]
fn page_of_a_long_run_stays_small_and_names_its_stall() {
    let second = |nanos| {
        let mut set = LatencySet::default();
        set.record(0, 0, 50_000, 999);
        set.record(0, 0, nanos, 1);
        Histograms::of(&set)
    };
    let (mut run, calm) = (template(), second(90_000));
    let first = run.intervals.remove(0);
    let interval = |at: u32| Interval { start_seconds: at.into(), latency: calm.clone(), ..first.clone() };
    run.intervals = (0..1500).map(interval).collect();
    run.latency = second(200_000_000);
    run.intervals[1234].latency = run.latency.clone();
    let runs = Runs::empty();
    runs.add("a", &run);
    let page = runs.read("a/report.html");
    let parts =
        ["PASS:", "took 200 ms, between 1234 and 1235 s", "Latency over time", "Throughput over time"];
    assert_shows(&page, &parts);
    assert_shows(&page, &["100 ms"]);
    assert!(!plain(&page).contains("100k"), "the axis of latencies has their units");
    assert!(page.len() < 300_000, "{} bytes", page.len());
}

#[test]
fn long_latencies_are_shown_in_milliseconds() {
    let (mut run, mut set) = (template(), LatencySet::default());
    set.record(0, 0, 1_097_000_000, 1000);
    run.latency = Histograms::of(&set);
    let runs = Runs::empty();
    runs.add("a", &run);
    for text in [table(&run), runs.read("a/report.html")] {
        assert_shows(&text, &["p99 1098 ms 1098 ms"]);
    }
    assert_shows(&runs.compare("a a").stdout, &["p99 ms 1097.9 1097.9"]);
    assert_eq!("p99<100ms".parse::<Target>().expect("a target").to_string(), "response p99 at most 100 ms");
}

#[test]
fn the_result_of_a_search_is_the_headline() {
    let mut run = template();
    let (asked, seen) = ("the highest rate".to_owned(), "24 000 msg/s; the server set the limit".to_owned());
    run.verdict.targets.push(TargetSeen { asked, seen, pass: true });
    let runs = Runs::empty();
    runs.add("a", &run);
    assert_shows(&runs.read("a/report.html"), &["PASS: the highest rate is 24 000 msg/s"]);
    assert!(table(&run).trim_start().lines().next().is_some_and(|line| line.contains("24 000 msg/s")));
}

#[test]
fn a_run_records_the_resume_latency_of_every_core() {
    let cores = std::fs::read_dir("/sys/devices/system/cpu").expect("/sys is mounted").flatten();
    let files = cores.map(|core| core.path().join("power/pm_qos_resume_latency_us"));
    let values = Vec::from_iter(files.filter_map(|file| std::fs::read_to_string(file).ok()));
    let facts = Fingerprint::gather().facts;
    let recorded = facts.get("cpu.pm_qos_resume_latency_us").map_or(0, |all| all.split(' ').count());
    assert_eq!(recorded, values.len());
    let halt_poll = std::fs::read_to_string("/sys/module/haltpoll/parameters/guest_halt_poll_ns").ok();
    assert_eq!(facts.get("cpu.guest_halt_poll_ns").map(String::as_str), halt_poll.as_deref().map(str::trim));
}
