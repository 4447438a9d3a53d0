//! What holds for messages, streams and tasks alike.

use super::interrupted::Running;
use super::support::{Finished, await_true, loadgen, server_program, short_run};
use ringbolt_commands::local_admin;
use ringbolt_loadgen::result::{RunResult, decode};
use ringbolt_testkit::Server;
use rustix::process::Signal;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;
use std::{fs, io, thread};

const KINDS: [&str; 3] =
    ["--dialect nats --publishers 1 --subscribers 1", "streams stream-publish", "tasks calls --workers 0s"];

const MIXED: &str =
    "tasks mixed --capabilities 3 --tenants 5 --mix output=0.2,children=0.2,signal=0.2,lasting=0.2";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn saved(line: &str) -> (RunResult, Finished) {
    let out = tempfile::tempdir().expect("a directory");
    let finished = loadgen(&words(&format!("{line} --out {}", out.path().display())));
    let run = RunResult::load(&out.path().join("run.json"));
    (run.unwrap_or_else(|error| panic!("{line}: {error}\n{}", finished.stderr)), finished)
}

/// Each stream's number of messages.
fn streams(server: &Server) -> Vec<(String, u64)> {
    streams_at(&server.admin)
}

fn streams_at(admin: &str) -> Vec<(String, u64)> {
    let admin = local_admin::connect(admin.parse().expect("an address")).expect("it listens");
    let page = local_admin::exchange(admin, "GET", "/jsz?streams=true", Duration::from_secs(30));
    let page = page.expect("an answer");
    let page: Value = serde_json::from_slice(local_admin::split(&page).expect("a body").1).expect("JSON");
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let all = list(&page["account_details"]).into_iter().flat_map(|account| list(&account["stream_detail"]));
    let count = |stream: &Value| stream["state"]["messages"].as_u64().expect("a count");
    all.map(|stream| (stream["name"].as_str().expect("a name").to_owned(), count(&stream))).collect()
}

fn assert_nothing_is_left(server: &Server) {
    let is_clean = || streams(server).iter().all(|(name, messages)| !name.contains("rb-") && *messages == 0);
    await_true("clean server", is_clean);
}

/// Relays to a server. `admit` gets the number of each publish of 128 bytes, and may delay or drop it.
fn proxy(server: &Server, admit: fn(u64) -> bool) -> String {
    let (listener, target) = (TcpListener::bind("127.0.0.1:0").expect("a port"), server.nats.clone());
    let address = listener.local_addr().expect("an address").to_string();
    let relay = move |client: TcpStream, mut server: TcpStream| -> io::Result<()> {
        let (mut reader, mut loads) = (BufReader::new(client), 0);
        loop {
            let mut frame = Vec::new();
            if reader.read_until(b'\n', &mut frame)? == 0 {
                return server.shutdown(std::net::Shutdown::Both);
            }
            let line = String::from_utf8_lossy(&frame).into_owned();
            let sizes: Vec<u64> = line.split_whitespace().rev().map_while(|word| word.parse().ok()).collect();
            if line.starts_with("PUB ") || line.starts_with("HPUB ") {
                reader.by_ref().take(sizes[0] + 2).read_to_end(&mut frame)?;
                let is_load = sizes[0] - sizes.get(1).unwrap_or(&0) == 128 && !line.contains("$JS.API");
                loads += u64::from(is_load);
                if is_load && !admit(loads) {
                    continue;
                }
            }
            server.write_all(&frame)?;
        }
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(&target) else { return };
            let [mut back, mut from] = [&client, &server].map(|socket| socket.try_clone().expect("a socket"));
            back.set_nodelay(true).and(from.set_nodelay(true)).expect("an option");
            thread::spawn(move || (io::copy(&mut from, &mut back), back.shutdown(std::net::Shutdown::Both)));
            thread::spawn(move || relay(client, server));
        }
    });
    address
}

#[test]
fn a_stall_of_200_ms_shows_in_every_kind() {
    let server = Server::start(&[]);
    let address = proxy(&server, |number| {
        thread::sleep(Duration::from_millis(if number == 20 { 200 } else { 0 }));
        true
    });
    for kind in KINDS {
        let (run, _) = saved(&format!("{kind} --address {address} --rate 200 --warm-up 0s -d 1s"));
        let response = decode(&run.latency.response).expect("a histogram");
        assert!(response.max() >= 180_000_000, "{kind}: {}", response.max());
        assert!(response.count_between(100_000_000, u64::MAX >> 8) >= 15, "{kind}: all that were due in it");
        assert_eq!((run.counts.lost, run.workload.rate_asked), (0, Some(200.0)), "{kind}");
    }
}

#[test]
fn a_server_at_half_the_offered_rate_fails_every_kind() {
    let server = Server::start(&[]);
    let address = proxy(&server, |_| {
        thread::sleep(Duration::from_millis(5));
        true
    });
    for kind in KINDS {
        let (run, finished) = saved(&format!("{kind} --address {address} --rate 400 --warm-up 0s -d 2s"));
        assert_eq!((finished.code, run.counts.lost), (Some(1), 0), "{}", finished.stdout);
        assert!(finished.stdout.contains("the server was overloaded"), "{}", finished.stdout);
    }
    for counted in [format!("{} --count 600", KINDS[0]), format!("{} --tasks 600", KINDS[2])] {
        let (run, finished) = saved(&format!("{counted} --address {address} --rate 400 --warm-up 0s -d 1m"));
        assert!(
            run.verdict.reasons.iter().any(|reason| reason.contains("overloaded")),
            "{}",
            finished.stdout
        );
    }
}

#[test]
fn a_slow_link_is_not_taken_for_an_overloaded_server() {
    let server = Server::start(&[]);
    let address = proxy(&server, |_| {
        thread::sleep(Duration::from_millis(2));
        true
    });
    let search = "--find-max --slo 1m -r 1k --warm-up 0s -d 1500ms";
    // It stands in for the server's process, whose CPU time depends on the host.
    let idle = std::process::Command::new("sleep").arg("600").spawn().expect("it runs");
    let idle = ringbolt_testkit::launch::Running(idle);
    let line = format!("{} --address {address} --server-pid {} {search}", KINDS[0], idle.0.id());
    let stderr = loadgen(&words(&line)).stderr;
    assert!(
        stderr.contains("the network or the disk was overloaded: the server used only 0.00 cores"),
        "{stderr}"
    );
    assert!(!stderr.contains("the server was overloaded"), "{stderr}");
}

/// The latency limit would allow a backlog of a minute.
#[test]
fn the_highest_rate_is_not_above_what_the_server_delivers() {
    let server = Server::start(&[]);
    let address = proxy(&server, |_| {
        thread::sleep(Duration::from_millis(2));
        true
    });
    let line = format!("{} --address {address} --find-max --slo 1m -r 1k --warm-up 0s -d 1500ms", KINDS[0]);
    let Finished { code, stderr, .. } = loadgen(&words(&line));
    assert!(code == Some(2) && stderr.contains("no rate held") && stderr.contains("overloaded"), "{stderr}");
}

#[test]
fn runs_that_start_together_do_not_meet() {
    let server = Server::start(&[]);
    thread::scope(|scope| {
        for kind in KINDS.repeat(2) {
            let line = format!("{kind} --address {} --rate 100 --warm-up 0s -d 1s", server.nats);
            scope.spawn(move || {
                let (RunResult { counts, .. }, finished) = saved(&line);
                let seen = (counts.delivered, counts.duplicated, counts.corrupted);
                assert!(counts.sent > 0 && seen == (counts.sent, 0, 0), "{}", finished.stdout);
            });
        }
    });
    assert_nothing_is_left(&server);
}

#[test]
fn a_run_whose_clean_up_is_refused_fails() {
    let folder = tempfile::tempdir().expect("a directory");
    let access = folder.path().join("access.conf").display().to_string();
    let rule = r#"publish: { deny: ["$JS.API.STREAM.DELETE.*"] }"#;
    fs::write(
        &access,
        format!("authorization {{ users: [{{ user: a, password: b, permissions: {{ {rule} }} }}] }}"),
    )
    .expect("a file");
    let server = Server::start(&["--access-file", &access]);
    for kind in ["--dialect nats --workload queue -k 1 --group jobs;ack;durable", KINDS[1], KINDS[2]] {
        let login = format!("--address {} --user a --password b", server.nats);
        let (run, finished) = saved(&format!("{kind} {login} --rate 100 --warm-up 0s -d 200ms"));
        assert!(run.verdict.reasons[0].contains("could not clean up"), "{}", finished.stdout);
        assert!(finished.code == Some(1) && finished.stderr.contains("stream rm"), "{}", finished.stderr);
    }
}

/// The run of tasks waits for 20 s before it gives a task up.
#[test]
fn a_lost_message_is_named_in_every_kind_and_nothing_is_left() {
    let server = Server::start(&[]);
    let address = proxy(&server, |number| number != 20);
    thread::scope(|scope| {
        for kind in KINDS {
            let line = format!("{kind} --address {address} --rate 100 --warm-up 0s -d 500ms");
            scope.spawn(move || {
                let (run, finished) = saved(&line);
                assert!(finished.code == Some(1) && run.counts.lost > 0, "{}", finished.stdout);
                let words = if kind == KINDS[0] { "were lost" } else { "got no answer" };
                assert!(finished.stdout.contains(words), "{}", finished.stdout);
            });
        }
    });
    assert_nothing_is_left(&server);
}

#[test]
fn an_interrupted_run_keeps_its_result_names_a_pause_and_leaves_nothing() {
    let (server, out) = (Server::start(&[]), tempfile::tempdir().expect("a directory"));
    for kind in ["streams stream-publish", "tasks calls", "tasks results", MIXED, "tasks output --tasks 500"]
    {
        let line = format!("{kind} --address {} --rate 500 --warm-up 0s -d 2m", server.nats);
        let line = format!("{line} --out {}", out.path().display());
        let mut running = Running::start(&words(&line));
        running.wait_until(|running| running.said("stderr").contains(" s  "));
        running.signal(Signal::STOP);
        thread::sleep(Duration::from_millis(500));
        running.signal(Signal::CONT);
        // The overdue messages are sent before the next line.
        let lines = running.said("stderr").lines().count();
        running.wait_until(|running| running.said("stderr").lines().count() > lines + 2);
        running.signal(Signal::INT);
        let finished = running.end();
        let run = RunResult::load(&out.path().join("run.json")).expect("a result");
        assert!(finished.code == Some(130) && run.interrupted, "{}{}", finished.stdout, finished.stderr);
        assert!(run.counts.delivered > 0 && run.counts.lost == 0, "{}", finished.stdout);
        assert!(decode(&run.latency.lateness).expect("a histogram").max() >= 450_000_000, "{kind}");
        assert_nothing_is_left(&server);
    }
}

#[test]
fn a_run_that_fills_the_server_removes_its_stream() {
    let server = Server::start(&["--streams-file-bytes-max", "2MiB"]);
    let line = format!("streams stream-publish --address {} --payload 65536 -d 1m --warm-up 0s", server.nats);
    let Finished { code, stdout, stderr } = loadgen(&words(&line));
    assert!(code == Some(1) && stdout.contains("error 10023: insufficient resources"), "{stdout}{stderr}");
    assert_eq!(streams(&server), []);
}

#[test]
fn a_run_that_cannot_clean_up_prints_the_commands() {
    let mut server = Server::start(&[]);
    let mut running = Running::start(&words(&format!(
        "tasks calls --address {} --rate 100 --warm-up 0s -d 2m",
        server.nats
    )));
    running.wait_until(|running| running.said("stderr").contains(" s  "));
    server.kill();
    let Finished { code, stderr, .. } = running.end();
    assert_eq!(code, Some(1), "{stderr}");
    assert!(
        stderr.contains("task delete-tenant rb") && stderr.contains("rm --force 'GROUP_task-rb"),
        "{stderr}"
    );
}

#[test]
fn a_run_of_output_ends_before_it_displaces_the_output_of_others() {
    let server = Server::start(&["--streams-file-bytes-max", "64MiB"]);
    let line = format!("tasks output --address {} --tasks 8 --warm-up 0s", server.nats);
    // The first output creates the stream.
    saved(&format!("{line} --rate 20 -d 200ms"));
    let (run, finished) = saved(&format!("{line} --payload 16384 -d 1m"));
    assert!(run.verdict.reasons[0].contains("could displace"), "{}", finished.stdout);
    assert!(run.counts.sent * 16384 <= 4 << 20, "{}", finished.stdout);
    assert_nothing_is_left(&server);
}

#[test]
fn kept_tasks_stay() {
    let server = Server::start(&[]);
    saved(&format!("tasks calls --address {} --tasks 30 --warm-up 0s -d 1h --keep", server.nats));
    assert!(
        streams(&server).iter().any(|(name, count)| name == "TASKS" && *count >= 30),
        "{:?}",
        streams(&server)
    );
}

/// The rights are those that the manual lists.
#[test]
fn streams_and_tasks_run_over_tls_with_the_listed_rights() {
    let folder = tempfile::tempdir().expect("a directory");
    let path = |name: &str| folder.path().join(name).display().to_string();
    assert!(
        Command::new(server_program())
            .arg("dev-certs")
            .arg(folder.path())
            .output()
            .expect("it runs")
            .status
            .success()
    );
    let manual = include_str!("../../../docs/benchmarks/loadgen.md");
    let user = manual.split("```").find(|block| block.contains("user: load,")).expect("the rights");
    fs::write(
        path("access.conf"),
        format!("authorization {{ users: [{}] }}", user.replace("$PASSWORD", "secret")),
    )
    .expect("a file");
    let (certificate, key, access) = (path("server.pem"), path("server-key.pem"), path("access.conf"));
    let flags = format!(
        "--nats 127.0.0.1:0 --tls-cert-file {certificate} --tls-key-file {key} --tls-admin off \
         --access-file {access}"
    );
    let server = Server::start(&words(&flags));
    let address = format!("--address {}", server.nats.replace("127.0.0.1", "localhost"));
    let secured = format!("{address} --ca {} --user load", path("ca.pem"));
    let watched = format!("streams kv-get {secured} --password secret --admin {} -d 200ms", server.admin);
    let (_, finished) = saved(&format!("{watched} --rate 100 --warm-up 0s"));
    let said = finished.stdout + &finished.stderr;
    assert!(!said.contains("needs credentials"), "the server's user needs no token: {said}");
    for kind in [
        "streams stream-publish",
        "streams kv-get",
        "streams kv-watch",
        "tasks calls",
        "tasks results",
        MIXED,
        "tasks output --tasks 4",
        "tasks viewing",
        "tasks suspended --tasks 20",
    ] {
        let (run, finished) =
            saved(&format!("{kind} {secured} --password secret --rate 100 --warm-up 0s -d 200ms"));
        assert!(
            run.verdict.pass && !finished.stderr.contains("clean up"),
            "{}{}",
            finished.stdout,
            finished.stderr
        );
    }
    assert_nothing_is_left(&server);
    for kind in ["streams stream-publish", "tasks calls"] {
        for (options, cause) in [(&address, "TLS"), (&format!("{secured} --password wrong"), "Authorization")]
        {
            let Finished { code, stderr, .. } = loadgen(&words(&format!("{kind} {options}")));
            assert!(code == Some(2) && stderr.contains(cause) && !stderr.contains("clean up"), "{stderr}");
        }
    }
}

#[test]
fn every_command_for_messages_takes_a_stream_publish_and_a_task() {
    for workload in ["stream-publish", "task-calls"] {
        let (run, _) = short_run(&words(&format!(
            "--workload {workload} --rate 100 --duration 200ms --target rate>100M"
        )));
        assert!(run.workload.kind == workload && !run.verdict.targets[0].pass, "{run:?}");
        let line =
            format!("ab --workload {workload} --rate 200 -d 200ms --warm-up 0s --rounds 2 --b=--shards=1");
        let Finished { code, stdout, stderr } = loadgen(&words(&line));
        assert!(code == Some(0) && stdout.contains("p50"), "{stdout}{stderr}");
        let Finished { code, stderr, .. } = loadgen(&["--workload", workload, "--publishers", "2"]);
        assert!(code == Some(2) && stderr.contains("--publishers does not apply"), "{stderr}");
    }
}

#[test]
fn a_gate_refuses_runs_that_differ_in_any_setting() {
    let folder = tempfile::tempdir().expect("a directory");
    let run = |name: &str, flags: &str| {
        let out = folder.path().join(name).display().to_string();
        loadgen(&words(&format!("{flags} -d 200ms --warm-up 0s --quiet --out {out}")));
        format!("{out}/run.json")
    };
    for (kind, one, other) in [
        ("--closed --window 64", "--batch 1", "--batch 8"),
        ("streams stream-publish --rate 500", "", "--arrival poisson"),
    ] {
        let (one, other) = (run("one", &format!("{kind} {one}")), run("other", &format!("{kind} {other}")));
        let Finished { code, stdout, stderr } =
            loadgen(&["compare", &one, &other, "--gate", "p50", "--fail-over", "1000"]);
        assert!(
            code != Some(0) && format!("{stdout}{stderr}").contains("settings batch 1"),
            "{stdout}{stderr}"
        );
    }
}

#[test]
fn a_fleet_and_a_sweep_run_streams_and_tasks_and_leave_nothing() {
    let server = Server::start(&[]);
    for kind in ["stream-publish", "task-calls"] {
        let flags = format!("--workload {kind} --address {} -d 1200ms --warm-up 0s", server.nats);
        for command in ["fleet --processes 2 -- --rate 200", "sweep --from 1k --to 1100 --steps 2"] {
            let Finished { code, stdout, stderr } = loadgen(&words(&format!("{command} {flags}")));
            let is_whole = !stdout.contains("were lost") && !stdout.contains("got no answer");
            assert!(matches!(code, Some(0 | 1)) && is_whole, "{stdout}{stderr}");
        }
    }
    assert_nothing_is_left(&server);
}

#[test]
fn a_step_of_a_sweep_leaves_no_tasks_on_the_server_that_it_has_started() {
    let admin = TcpListener::bind("127.0.0.1:0").and_then(|port| port.local_addr()).expect("a port");
    let line = "sweep --workload task-calls --from 1k --to 1100 --steps 3 -d 2s --warm-up 0s";
    let mut sweep = Running::start(&words(&format!("{line} --server-flags=--admin={admin}")));
    sweep.wait_until(|sweep| sweep.said("stderr").contains(" p50 "));
    let records = || {
        let all = streams_at(&admin.to_string());
        all.into_iter().find(|(name, _)| name == "TASKS").map_or(0, |(_, count)| count)
    };
    await_true("first step", || records() > 1000);
    await_true("deletion", || records() < 1000);
    sweep.signal(Signal::INT);
    sweep.end();
}

#[test]
fn streams_and_tasks_share_their_load_among_the_cores() {
    let server = Server::start(&[]);
    let cores = format!("--driver-cores 0,0 --warm-up 0s --address {}", server.nats);
    for (kind, connections) in [
        ("--workload stream-publish", 2),
        ("streams stream-publish --streams 3", 2),
        ("streams kv-get --keys 10", 2),
        ("tasks calls --workers 0s", 4),
        ("tasks output --tasks 5", 4),
        ("tasks mixed --capabilities 2 --tenants 2 --arrival constant", 4),
    ] {
        let (run, finished) = saved(&format!("{kind} {cores} --rate 120 -d 500ms"));
        let seen = (run.counts.sent, run.counts.delivered, run.workload.connections);
        assert_eq!(seen, (60, 60, connections), "{kind}: {}", finished.stdout);
    }
    let (run, finished) = saved(&format!("tasks calls --workers 0s --tasks 301 --window 9 -d 1h {cores}"));
    assert!(run.verdict.pass && finished.stdout.contains("all 301 results"), "{}", finished.stdout);
    assert_nothing_is_left(&server);
    for kind in [
        "tasks viewing",
        "tasks calls --window 1",
        "streams kv-put --checkpoints",
        "streams-scale",
        "streams replay",
        "streams stream-consume",
        "tasks mixed --tenants 6000 --address 127.0.0.1:1",
    ] {
        let Finished { code, stderr, .. } = loadgen(&words(&format!("{kind} --driver-cores 0,0")));
        assert!(code == Some(2) && stderr.contains("--driver-cores"), "{kind}: {stderr}");
    }
}

#[test]
fn options_without_an_effect_are_refused() {
    for (line, option) in [
        ("--rate 100 -d 1s --window 3", "--window"),
        ("streams stream-publish -d 1s --keys 5", "--keys"),
        ("streams stream-publish -d 1s --messages 5", "--messages"),
    ] {
        let Finished { code, stderr, .. } = loadgen(&words(line));
        assert!(code == Some(2) && stderr.contains(option), "{line}: {stderr}");
    }
}

#[test]
fn a_pull_consumer_gets_the_messages_that_are_stored_after_the_schedule() {
    let server = Server::start(&[]);
    let address = proxy(&server, |number| {
        thread::sleep(Duration::from_millis(if number == 1 { 400 } else { 0 }));
        true
    });
    let line =
        format!("streams stream-consume --batch 2 --rate 100 -d 200ms --warm-up 0s --address {address}");
    let (run, finished) = saved(&line);
    assert_eq!((run.counts.delivered, run.counts.lost), (20, 0), "{}", finished.stdout);
}

#[test]
fn every_consumer_follows_a_stream_at_a_fixed_rate() {
    let server = Server::start(&[]);
    for consumer in ["pull --batch 7", "pull-no-ack", "push", "ordered"] {
        let flags = format!("--rate 500 -d 400ms --warm-up 100ms --address {}", server.nats);
        let (run, finished) = saved(&format!("streams stream-consume --consumer {consumer} {flags}"));
        let latencies = decode(&run.latency.response).expect("a histogram").len();
        assert!(latencies > 100 && latencies == run.counts.expected, "{}", finished.stdout);
        assert!(run.counts.lost == 0, "{}", finished.stdout);
    }
    assert_nothing_is_left(&server);
}

#[test]
fn a_closed_loop_of_mixed_tasks_counts_only_what_finished_in_its_time() {
    let server = Server::start(&[]);
    // Each task sleeps for a second.
    let flags = "tasks mixed --window 20 --mix timer=1 --capabilities 1 --tenants 1 --warm-up 0s -d 300ms";
    let (run, finished) = saved(&format!("{flags} --address {}", server.nats));
    assert_eq!((run.counts.delivered, run.rates.delivered_per_second), (20, 0.0), "{}", finished.stdout);
}

#[test]
fn an_existing_file_as_the_output_fails_before_the_run() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let phases = concat!("phases ", env!("CARGO_MANIFEST_DIR"), "/workloads/busy-hour.toml");
    for flags in [
        "-d 1s",
        "streams kv-put",
        "tasks calls",
        "sweep --from 1k --to 2k",
        "fleet --processes 1 --",
        "validate",
        "peers --rows request --rounds 1 -d 100ms",
        phases,
    ] {
        // A run that began would fail for lack of a server.
        let mut command = crate::support::command();
        command.env("RINGBOLT_SERVER", file.path()).args(words(flags)).arg("--out").arg(file.path());
        let output = command.output().expect("it runs");
        let is_first = output.stderr.starts_with(b"ringbolt-loadgen: cannot write to");
        assert!(output.status.code() == Some(2) && is_first, "{flags}: {output:?}");
    }
}
