//! Every workload, driven and checked against the real server.

use crate::support::{brief_run, counted_run, loadgen, short_run};

#[test]
fn every_workload_arrives_whole() {
    let cases: &[&[&str]] = &[
        &["--workload", "pubsub", "-r", "5k"],
        &["--workload", "pubsub", "-r", "5k", "-p", "3", "-s", "5", "-k", "7", "--wildcard-share", "0.5"],
        &["--workload", "pubsub", "-r", "5k", "--payload", "16:90,4096:10", "--arrival", "poisson"],
        &["--workload", "pubsub", "-r", "200", "--payload", "100000..200000"],
        &["--workload", "pubsub", "--ramp", "100..5k:200ms"],
        &["--workload", "request", "-r", "2k", "-p", "2", "-s", "2"],
        &["--workload", "request", "-p", "1", "-s", "1", "--closed"],
        &["--workload", "fanout", "-r", "200", "-p", "1", "-s", "20"],
        &["--workload", "queue", "-r", "2k", "-p", "2", "-s", "4"],
        &["--workload", "churn", "-r", "50", "-p", "4"],
        &["--workload", "pubsub", "-r", "5k", "--unix"],
        &["--workload", "pubsub", "-p", "1", "-s", "1", "--closed", "--window", "100"],
        &["--workload", "pubsub", "-p", "2", "-s", "3", "--closed", "--window", "500", "--batch", "100"],
        &["--workload", "fanout", "-s", "3", "--closed", "--window", "500", "--batch", "1000"],
        &["--workload", "sink", "-p", "2", "--closed", "--window", "1000"],
        &["--workload", "sink", "-p", "1", "--closed", "--window", "1000", "--dialect", "nats"],
        &["--workload", "sink", "-p", "1", "--closed", "--window", "1000", "--batch", "64"],
        &["--workload", "pubsub", "-r", "5k", "--prefix", "other"],
    ];
    // The kernel counts CPU time in hundredths of a second: one short run may show none.
    let mut server_cpu_seconds = 0.0;
    for case in cases {
        let (run, finished) = brief_run(case);
        let counts = run.counts;
        assert_eq!(finished.code, Some(0), "{case:?}\n{}\n{}", finished.stdout, finished.stderr);
        assert!(run.verdict.pass && counts.delivered > 0, "{case:?}");
        assert_eq!(counts.delivered, counts.expected, "{case:?}");
        let faults = counts.lost + counts.duplicated + counts.reordered + counts.corrupted + counts.refused;
        assert_eq!(faults, 0, "{case:?}");
        server_cpu_seconds += run.usage.server.expect("its own server").cpu_seconds;
    }
    assert!(server_cpu_seconds > 0.0);
}

#[test]
fn a_subscriber_that_never_reads_keeps_nothing_from_the_others() {
    let stalled = ["--workload", "fanout", "-s", "4", "--stalled", "1", "--payload", "4096"];
    let until = ["--closed", "--window", "200", "--count", "30000", "--duration", "60s"];
    let (run, finished) = short_run(&[&stalled[..], &until].concat());
    assert!(run.verdict.pass, "{}", finished.stdout);
    assert_eq!(run.counts.delivered, 3 * run.counts.sent, "three of four read");
    // Far more was sent than sockets and an outbox hold: the server had to decide about the fourth.
    let bytes = run.counts.sent * 4096;
    assert!(bytes > 100 << 20, "{bytes} bytes were sent to it");
}

const LANES: [&str; 8] = ["--workload", "queue", "-p", "5", "-k", "5", "--lanes", FIVE_LANES];
const FIVE_LANES: &str = "critical,high,normal,low,background";

#[test]
fn members_that_work_and_acknowledge_get_everything_by_lanes() {
    for dialect in ["native", "nats"] {
        let works = ["--group", "workers;ack;inflight=4", "--work", "100us", "-s", "3", "-r", "2k"];
        let case = [&LANES[..], &works, &["--dialect", dialect]].concat();
        let (run, finished) = brief_run(&case);
        assert_eq!(finished.code, Some(0), "{}\n{}", finished.stdout, finished.stderr);
        let names: Vec<&str> = run.lanes.iter().map(|lane| lane.name.as_str()).collect();
        assert_eq!(names.join(","), FIVE_LANES);
        assert!(run.lanes.iter().all(|lane| lane.delivered > 0 && lane.delivered == lane.expected));
        assert_eq!(run.lanes.iter().map(|lane| lane.delivered).sum::<u64>(), run.counts.delivered);
        assert!(finished.stdout.contains("\n  lane "), "{}", finished.stdout);
    }
}

#[test]
fn more_work_than_can_be_done_costs_the_background_and_not_the_critical() {
    // Two members do 200 a second each; a thousand come, and of the critical fewer than may wait.
    let works = ["--group", "workers;ack;inflight=1;pending=300", "--work", "5ms", "-s", "2", "-r", "1k"];
    let case = [&LANES[..], &works, &["--may-shed"]].concat();
    let (run, finished) = counted_run(1200, &case);
    assert_eq!(finished.code, Some(0), "{}\n{}", finished.stdout, finished.stderr);
    let missing = |place: usize| run.lanes[place].expected - run.lanes[place].delivered;
    assert_eq!(missing(0), 0, "{}", finished.stdout);
    assert!(missing(4) > run.lanes[4].expected / 2, "{}", finished.stdout);
}

#[test]
fn members_that_fail_get_every_message_at_least_once() {
    let group = "workers;ack;wait=200ms;max=100;poison=100;breaker=off;backoff=1ms..5ms";
    let fails = ["--workload", "queue", "-r", "2k", "--group", group, "--nak", "0.2", "--silent", "0.02"];
    for dialect in ["native", "nats"] {
        let (run, finished) = counted_run(1000, &[&fails[..], &["--dialect", dialect]].concat());
        assert_eq!(finished.code, Some(0), "{}\n{}", finished.stdout, finished.stderr);
        let members = run.members.expect("they acknowledge");
        assert_eq!(run.counts.lost, 0);
        assert!(run.counts.duplicated > 0 && members.refused > 0 && members.unanswered > 0, "{members:?}");
        assert!(members.acknowledged > members.refused, "{members:?}");
    }
}

#[test]
fn a_key_keeps_its_member() {
    // At a fixed rate, a stalled machine would cause a burst, and a member that is behind passes keys on.
    let keyed = ["--workload=queue", "--closed", "--window=1", "--group=workers;ack;key=Key", "--keys=50"];
    let amount = ["--publishers=2", "--count=500", "--duration", "1m"];
    let cores =
        if std::thread::available_parallelism().is_ok_and(|cores| cores.get() > 1) { "0,1" } else { "0" };
    for (dialect, cores) in [("native", "0"), ("nats", cores)] {
        let server = ["--dialect", dialect, "--server-cores", cores];
        let (run, finished) = short_run(&[&keyed[..], &server, &amount].concat());
        assert_eq!(finished.code, Some(0), "{}\n{}", finished.stdout, finished.stderr);
        let members = run.members.expect("they acknowledge");
        assert!(members.moved < run.counts.delivered / 10, "{members:?} of {}", run.counts.delivered);
        assert!(finished.stdout.contains("50 keys"), "{}", finished.stdout);
    }
    // The same messages spread over the members without the option.
    let spread = ["--workload", "queue", "-k", "1", "-r", "1k", "--group", "workers;ack", "--keys", "50"];
    let (run, _) = counted_run(800, &spread);
    let members = run.members.expect("they acknowledge");
    assert!(members.moved > run.counts.delivered / 2, "{members:?} of {}", run.counts.delivered);
}

#[test]
fn a_missed_target_fails_the_run_and_is_named() {
    let (run, finished) =
        short_run(&["-r", "1k", "--target", "max<1ms,rate>1M,growth<100000000MiB,moved<0.5"]);
    assert_eq!(finished.code, Some(1), "{}\n{}", finished.stdout, finished.stderr);
    assert!(finished.stdout.contains("failed: delivered at least 1 000 000 msg/s: "), "{}", finished.stdout);
    assert!(finished.stdout.contains("reached: server memory growth"), "{}", finished.stdout);
    let not_measured = &run.verdict.targets[3];
    assert!(!not_measured.pass && not_measured.seen == "not measured", "a figure nobody has is not reached");
}

#[test]
fn validation_says_of_every_target_whether_it_was_reached() {
    let finished = loadgen(&["validate", "--rows", "retries,keys", "--duration", "200ms", "--quiet"]);
    let (reached, missed) =
        (finished.stdout.matches("PASS").count(), finished.stdout.matches("FAIL").count());
    assert!(
        finished.stdout.contains("retries\n") && finished.stdout.contains("keys\n"),
        "{}",
        finished.stdout
    );
    assert_eq!(finished.code, Some(i32::from(missed > 0)), "{}\n{}", finished.stdout, finished.stderr);
    assert_eq!(reached + missed, 3, "two rows and the end: {}", finished.stdout);
    for target in ["memory growth per 100 000 messages at most", "whose key moved at most"] {
        assert!(finished.stdout.contains(target), "{}", finished.stdout);
    }
    assert_eq!(loadgen(&["validate", "--rows", "none"]).code, Some(2));
}

#[test]
fn a_count_ends_the_run() {
    let (run, _) = short_run(&["--count", "500", "-r", "5k", "--duration", "30s"]);
    assert_eq!(run.counts.sent, 500);
}

#[test]
fn the_default_load_is_light_and_does_not_follow_the_speed_of_the_host() {
    assert_eq!(brief_run(&[]).0.workload.rate_asked, Some(10_000.0));
}

#[test]
fn what_cannot_be_done_is_said_in_one_sentence() {
    let usage: &[&[&str]] = &[
        &["--rate", "fast"],
        &["--target", "p99=1ms"],
        &["--nak", "2"],
        &["--work", "12ms..4ms"],
        &["--payload", "3"],
        &["--workload", "sing"],
        &["--address", "127.0.0.1:port"],
        &["--slo", "1ms", "--find-max", "--closed"],
        &["--closed", "--rate", "5k"],
        &["--closed", "--arrival", "poisson"],
        &["--lanes", "urgent"],
        &["--lanes", "low", "--dialect", "redis"],
        &["--group", "workers;ack"],
        &["--workload", "queue", "--work", "1ms"],
        &["--may-shed"],
    ];
    for arguments in usage {
        let finished = loadgen(arguments);
        assert_eq!(finished.code, Some(2), "{arguments:?}: {}", finished.stderr);
        assert!(finished.stderr.contains("error") || finished.stderr.contains("ringbolt-loadgen:"));
    }
}
