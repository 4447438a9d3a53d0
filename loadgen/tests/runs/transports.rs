//! TLS and WebSocket, and crowds that come by them.

use crate::support::{brief_run, counted_run, launch, loadgen};
use ringbolt_loadgen::dialect::Dialect;
use ringbolt_loadgen::launcher::ServerProcess;
use ringbolt_loadgen::secrets::own_tls;
use ringbolt_loadgen::transport::Transport;

const TRANSPORTS: [(&[&str], &str); 5] = [
    (&["--dialect", "nats", "--tls"], "tls://"),
    (&["--dialect", "nats", "--tls-first"], "tls://"),
    (&["--tls"], "tls://"),
    (&["--dialect", "ws+nats"], "ws://"),
    (&["--dialect", "wss+native"], "wss://"),
];

#[test]
fn every_message_arrives_by_every_transport() {
    for (flags, scheme) in TRANSPORTS {
        let bulk = ["--closed", "--payload=16..70000", "--window=32", "-p2", "-s2"];
        let churn = ["--closed", "--workload=churn", "-p4"];
        for (run, finished) in
            [brief_run(&[flags, &bulk].concat()), counted_run(8, &[flags, &churn].concat())]
        {
            assert!(run.verdict.pass && run.counts.delivered > 0, "{flags:?}: {}", finished.stdout);
            assert!(run.workload.address.starts_with(scheme), "{}", run.workload.address);
        }
    }
}

#[test]
fn a_storm_is_admitted_by_the_shard_or_by_threads() {
    for threads in 0..3 {
        let server = format!("--tls-verify yes --tls-timeout 1m --tls-handshake-threads {threads}");
        let storm =
            ["crowd", "--tls", "-n", "300", "--at-once", "300", "--hold", "10ms", "--server-flags", &server];
        let finished = loadgen(&storm);
        assert!(
            finished.code == Some(0) && finished.stdout.contains("admitted  300,"),
            "{}",
            finished.stdout
        );
    }
}

#[test]
fn a_crowd_that_is_not_admitted_fails_and_says_why() {
    let finished =
        loadgen(&["crowd", "-n", "20", "--hold", "10ms", "--server-flags", "--connections-max 10"]);
    assert!(finished.code == Some(1) && finished.stdout.contains("connections_max"), "{}", finished.stdout);
}

#[test]
fn a_slow_loris_passes_if_it_is_closed_and_only_then() {
    let loris = ["crowd", "-n", "50", "--trickle", "200ms", "--server-flags"];
    let strict = "--tls-timeout 500ms --hello-timeout 500ms --websocket-handshake-timeout 500ms";
    for (flags, _) in TRANSPORTS {
        let finished = loadgen(&[&loris[..], &[strict], flags].concat());
        assert!(finished.code == Some(0) && finished.stdout.contains("closed    50,"), "{}", finished.stdout);
    }
    assert_eq!(loadgen(&[&loris[..], &["--hello-timeout 1m", "--patience", "1s"]].concat()).code, Some(1));
}

#[test]
fn the_port_of_another_dialect_is_named() {
    let server = ringbolt_testkit::Server::start(&["--log=off", "--hello-timeout=1s"]);
    let tls = own_tls().expect("a certificate");
    let with_tls = format!("--ca {}", tls.certificate.as_ref().expect("it has one").path.display());
    for (flags, address, words) in [
        ("--dialect native", &server.nats, "a NATS port"),
        (&with_tls, &server.nats, "a NATS port"),
        ("--dialect ws+nats", &server.nats, "a NATS port"),
        ("crowd -n 1 --hold 10ms", &server.nats, "a NATS port"),
        ("--dialect nats", &server.native, "a native port"),
        ("--dialect nats --user a --password b", &server.native, "a native port"),
        ("streams kv-put", &server.native, "a native port"),
        ("tasks waiting", &server.native, "a native port"),
        ("--dialect nats", &server.admin, "an HTTP port"),
    ] {
        let finished = loadgen(&flags.split(' ').chain(["--address", address]).collect::<Vec<_>>());
        let text = finished.stdout + &finished.stderr;
        assert!(finished.code != Some(0) && text.contains(words), "{flags}: {text}");
    }
}

/// RUSTSEC-2023-0027: `INFO` names the host of the certificate, and comes in clear.
#[test]
fn a_server_is_known_by_the_name_that_was_dialled() {
    let tls = own_tls().expect("a certificate");
    let own = tls.certificate.as_ref().expect("it has one").path.display().to_string();
    let transport = Transport { tls: Some(tls), ..Transport::default() };
    let server =
        ServerProcess::start(&launch("0", "--nats-advertise=localhost:1", Dialect::Nats, &transport))
            .expect("it runs");
    let finished = loadgen(&["--dialect", "nats", "--ca", &own, "--address", &server.address().to_string()]);
    assert!(finished.stderr.contains("not valid for name \"127.0.0.1\""), "{}", finished.stderr);
}
