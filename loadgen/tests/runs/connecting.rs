//! Paced connects, refused logins and the names of a run.

use crate::liar::{self, Fault};
use crate::support::{Finished, Running, Secrets, brief_run, command, counted_run, loadgen, words};
use ringbolt_testkit::Server;
use ringbolt_testkit::nats::RawNats;

/// The limits that a client on another host meets.
const REMOTE: &str = "--trusted-addresses none --log off";

fn secured() -> (Server, Secrets) {
    let secrets = Secrets::for_hosts(&["127.0.0.1".to_owned()]);
    let flags = format!("--native 127.0.0.1:0 --nats 127.0.0.1:0 {REMOTE} {}", secrets.server_flags());
    (Server::start(&words(&flags)), secrets)
}

fn dialects(server: &Server) -> [String; 2] {
    [format!("--address {}", server.native), format!("--dialect nats --address {}", server.nats)]
}

fn passes(flags: &str) -> Finished {
    let (run, finished) = brief_run(&words(flags));
    assert!(run.verdict.pass, "{flags}: {}", finished.stdout);
    finished
}

fn fails(flags: &str, reason: &str) {
    let finished = loadgen(&words(flags));
    let text = finished.stdout + &finished.stderr;
    assert!(finished.code != Some(0) && text.contains(reason), "{flags}: {text}");
}

/// The names of the streams of a server without TLS, as JSON.
pub fn streams(server: &Server) -> String {
    let mut client = RawNats::connect(&server.nats, r#"{"verbose":false}"#);
    client.say("SUB r 1\r\nPUB $JS.API.STREAM.NAMES r 0\r\n\r\n");
    client.message().json().to_string()
}

#[test]
fn two_runs_on_one_server_do_not_meet() {
    let server = Server::start(&[]);
    for workload in
        ["pubsub", "request", "queue --group workers;ack", "queue -k 2 --group workers;ack;durable"]
    {
        let flags = format!("--address {} --rate 500 --workload {workload}", server.native);
        let mut first = Running::start(&format!("{flags} -d 1m"));
        first.await_load();
        passes(&flags);
        let counts = first.interrupt().0.counts;
        assert_eq!([counts.lost, counts.duplicated, counts.corrupted, counts.refused], [0; 4], "{workload}");
    }
    assert!(streams(&server).contains("DEAD_LETTERS") && !streams(&server).contains("GROUP_"));
}

#[test]
fn two_production_runs_on_one_server_do_not_meet() {
    let server =
        Server::start(&["--access-file", concat!(env!("CARGO_MANIFEST_DIR"), "/workloads/production.conf")]);
    let flags = format!("--production --dialect nats --address {} --rate 500", server.nats);
    let mut first = Running::start(&format!("{flags} -d 1m"));
    first.await_load();
    passes(&flags);
    assert_eq!(first.interrupt().0.counts.duplicated, 0);
}

#[test]
fn a_wildcard_over_the_subjects_of_a_group_is_noticed() {
    let server = Server::start(&[]);
    let mut other = RawNats::connect(&server.nats, "{}");
    other.say("SUB rb.> others 1\r\n");
    other.settle();
    for dialect in dialects(&server) {
        let stdout = passes(&format!("{dialect} --workload queue --rate 200")).stdout;
        assert!(stdout.contains("another client subscribes to rb."), "{stdout}");
    }
}

#[test]
fn a_prefix_with_dots_works_in_every_dialect() {
    let store = tempfile::tempdir().expect("a temporary directory");
    let flags =
        format!("--prefix team-a.load_test --server-flags=--streams-directory={}", store.path().display());
    for dialect in ["native", "nats", "mqtt", "mqtt-sessions"] {
        passes(&format!("{flags} --dialect {dialect} --rate 500 --wildcard-share 0.5"));
    }
    for prefix in ["a..b", ".a", "a.", "a.*", "a.>", "a/b"] {
        fails(&format!("--prefix {prefix}"), "is not a prefix");
    }
}

#[test]
fn connects_stay_within_the_default_limits_of_an_address() {
    let (server, secrets) = secured();
    let flags = format!("--address {} {}", server.native, secrets.login("bench"));
    passes(&format!("{flags} -p 40 -s 40 --rate 500"));
    passes(&format!("{flags} -p 80 -s 80 --rate 500 --driver-cores 0,0,0"));
    let (run, finished) = counted_run(200, &words(&format!("{flags} --workload churn -p 200 --rate 1M")));
    let counts = run.counts;
    assert_eq!((counts.delivered, counts.disconnects, counts.refused), (200, 0, 0), "{}", finished.stdout);
}

#[test]
fn connects_wait_for_a_rate_limit_and_name_a_limit_that_stays() {
    let limits = "--address-connections-per-second-max 5 --address-connections-max 70";
    let server = Server::start(&words(&format!("{REMOTE} {limits}")));
    // A burst has 50.
    passes(&format!("--address {} -p 28 -s 28 --rate 500", server.native));
    let server = Server::start(&words(&format!("{REMOTE} --address-connections-max 10")));
    fails(&format!("--address {}", server.native), "trusted_addresses");
}

#[test]
fn a_wrong_password_is_tried_once() {
    let (server, secrets) = secured();
    let (wrong, [native, nats]) = (secrets.login("bench") + "-not", dialects(&server));
    // The server allows an address ten failures, so the right password works after these nine.
    for command in ["-p 40 -s 40", "--workload churn -p 40", "validate", "crowd -n 100"] {
        fails(&format!("{command} {native} {wrong}"), "not authorized");
        fails(&format!("{command} {nats} {wrong}"), "Authorization Violation");
    }
    fails(&format!("--driver-cores 0,0 {native} {wrong}"), "not authorized");
    passes(&format!("{native} {} --rate 500", secrets.login("bench")));
}

#[test]
fn a_wrong_password_is_tried_once_by_all_drivers_of_streams_and_tasks() {
    let (server, secrets) = secured();
    let (login, cores) =
        (format!("--address {} {}", server.nats, secrets.login("bench")), ["0"; 12].join(","));
    for command in ["streams stream-publish", "tasks calls"] {
        fails(&format!("{command} --driver-cores {cores} {login}-not"), "Authorization Violation");
    }
    passes(&format!("--dialect nats {login} --rate 500"));
}

#[test]
fn the_rights_of_the_manual_suffice() {
    let (server, secrets) = secured();
    for dialect in dialects(&server) {
        for workload in ["pubsub", "fanout", "request", "churn", "sink", "queue --group workers;ack"] {
            let pacing = if workload == "sink" { "--closed" } else { "--rate 100" };
            passes(&format!("{dialect} {} {pacing} --workload {workload}", secrets.login("bench")));
        }
        let durable = format!("{dialect} --rate 100 --workload queue -k 1 --group workers;ack;durable");
        let stderr = passes(&format!("{durable} {}", secrets.login("bench-durable"))).stderr;
        assert!(!stderr.contains("stream rm"), "{stderr}");
        fails(&format!("{durable} {}", secrets.login("bench")), "the server refused the run");
    }
}

#[test]
fn a_missing_right_is_quoted() {
    let (server, secrets) = secured();
    let ([native, nats], login) = (dialects(&server), secrets.login("bench"));
    fails(&format!("{nats} {login} --prefix other"), "Permissions Violation for Subscription to \"other.");
    fails(&format!("{native} {login} --prefix other"), "this user may not subscribe");
    let sink = "--prefix other --workload sink --closed";
    fails(&format!("{nats} {login} {sink}"), "Permissions Violation for Publish to \"other.");
    fails(&format!("{native} {login} {sink}"), "this user may neither publish");
}

#[test]
fn a_mismatch_of_tls_is_named() {
    let ((server, secrets), plain) = (secured(), Server::start(&[]));
    for dialect in dialects(&server) {
        fails(&dialect, "--ca");
        fails(&format!("{dialect} --user bench --password change-me"), "--ca");
    }
    let ca = secrets.path("pem");
    fails(&format!("--dialect nats --address {} --ca {ca}", plain.nats), "does not offer TLS");
}

#[test]
fn tls_without_a_ca_trusts_those_of_the_system() {
    let ((server, secrets), stranger) = (secured(), Secrets::for_hosts(&["127.0.0.1".to_owned()]));
    let flags = "--tls --user bench --password change-me --count 10 --warm-up 0s --rate 1k --address";
    let run = |trusted: &Secrets| {
        let mut command = command();
        command.env("SSL_CERT_FILE", trusted.path("pem")).env_remove("SSL_CERT_DIR");
        command.args(words(flags)).arg(&server.native).output().expect("it runs")
    };
    let (trusted, refused) = (run(&secrets), run(&stranger));
    assert!(trusted.status.success(), "{trusted:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("name its CA with --ca"), "{refused:?}");
}

#[test]
fn validate_logs_in_over_tls() {
    let (server, secrets) = secured();
    let out = secrets.path("out");
    let login = format!("--address {} {}", server.native, secrets.login("bench"));
    let finished = loadgen(&words(&format!("validate --rows keys -d 200ms --out {out} {login}")));
    let run = ringbolt_loadgen::result::RunResult::load(format!("{out}/keys/run.json").as_ref())
        .unwrap_or_else(|error| panic!("{error}: {}", finished.stderr));
    assert!(run.workload.address.starts_with("tls://") && run.counts.delivered > 0 && run.counts.lost == 0);
}

#[test]
fn the_live_line_shows_each_second_once() {
    let address = liar::start(Fault::None);
    let flags = format!("--dialect nats --address {address} -p 1 -s 1 --rate 100 -d 3500ms");
    let (run, finished) = Running::start(&flags).finish();
    let lines: Vec<&str> = finished.stderr.lines().filter(|line| line.contains(" p50 ")).collect();
    assert_eq!(lines.iter().map(|line| words(line)[0]).collect::<Vec<_>>(), ["1", "2", "3", "3.50"]);
    // The last interval also gets what arrives after the end.
    for (line, interval) in lines.iter().zip(&run.intervals).take(3) {
        let response = interval.latency.decode().expect("histograms").response;
        let p50 = ringbolt_loadgen::histogram::quantile(&response, 0.5);
        let shown = p50.map_or("-".to_owned(), ringbolt_loadgen::output::time);
        assert!(line.contains(&format!("p50 {shown} ")), "{shown}: {}", finished.stderr);
    }
}
