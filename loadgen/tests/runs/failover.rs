//! A cluster that loses nodes under load.

use crate::connecting::streams;
use crate::fake_host::FakeHost;
use crate::support::{Running, Secrets, await_true, command, loadgen, words};
use ringbolt_loadgen::outage::Outage;
use ringbolt_loadgen::result::RunResult;
use ringbolt_testkit::Server;
use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

struct Cluster {
    nodes: Vec<Server>,
    secrets: Secrets,
}

impl Cluster {
    /// Each node has a loopback address of its own, so no other test takes the ports of a killed one.
    fn start(is_secured: bool) -> Cluster {
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let [low, high, ..] = std::process::id().to_le_bytes();
        let host = |_| format!("127.{}.{low}.{}", high % 32 + 200, NEXT.fetch_add(1, Ordering::Relaxed));
        let hosts = [1, 2, 3].map(host);
        let secrets = Secrets::for_hosts(&hosts);
        let routes = hosts.clone().map(|host| format!("{host}:16222")).join(",");
        let security = if is_secured { secrets.server_flags() } else { String::new() };
        let node = |(number, host)| {
            Server::start(&words(&format!(
                "--name n{number} --cluster-name drill --cluster-routes {routes} --cluster {host}:16222 \
                 --native {host}:17700 --nats {host}:14222 --log off {security}"
            )))
        };
        Cluster { nodes: hosts.iter().enumerate().map(node).collect(), secrets }
    }

    fn load(&self, flags: &str) -> Running {
        let address = |node: &Server| if flags.contains("nats") { &node.nats } else { &node.native }.clone();
        let addresses: Vec<String> = self.nodes.iter().map(address).collect();
        let mut running = Running::start(&format!("--address {} -p 3 -s 3 {flags}", addresses.join(",")));
        running.await_load();
        running
    }
}

/// Ends the run once messages have flowed for some seconds after the loss.
fn recover(mut running: Running) -> RunResult {
    for _ in 0..4 {
        running.await_line(|line| line.contains("connections lost") && !line.contains(" 0 delivered/s"));
    }
    running.interrupt().0
}

fn assert_one_outage(run: &RunResult, address: &str, connections: u32) {
    let seen = format!("{:?} {:?} {:?}", run.outages, run.counts, run.verdict);
    let [outage] = &run.outages[..] else { panic!("{seen}") };
    assert_eq!((outage.address.as_str(), outage.connections), (address, connections), "{seen}");
    assert!(outage.start_seconds > 0.5 && outage.seconds > 0.0, "{seen}");
    assert!(outage.start_seconds + outage.seconds < run.rates.seconds - 1.0, "it ended: {seen}");
    assert_eq!((outage.lost, run.counts.corrupted), (run.counts.lost, 0), "{seen}");
    assert!(run.verdict.reasons.iter().any(|reason| reason.contains(&format!("outage of {address}"))));
}

#[test]
fn connections_move_when_a_node_is_killed() {
    let mut cluster = Cluster::start(false);
    let running = cluster.load("--rate 3k -d 1m --driver-cores 0,0");
    cluster.nodes[0].kill();
    assert_one_outage(&recover(running), &cluster.nodes[0].native, 2);
}

#[test]
fn connections_move_with_tls_and_a_login() {
    let mut cluster = Cluster::start(true);
    let login = cluster.secrets.login("bench");
    let running = cluster.load(&format!("--dialect nats --workload request --rate 1k -d 1m {login}"));
    cluster.nodes[1].kill();
    assert_one_outage(&recover(running), &cluster.nodes[1].nats, 2);
}

#[test]
fn a_closed_loop_goes_on_after_its_messages_were_lost() {
    let mut cluster = Cluster::start(false);
    // With one subject, every publisher waits for the subscriber on the lost node.
    let running = cluster.load("--closed -k 1 -d 1m --io epoll");
    cluster.nodes[2].kill();
    let run = recover(running);
    assert_one_outage(&run, &cluster.nodes[2].native, 2);
    assert!(run.counts.lost > 0);
}

#[test]
fn churning_clients_leave_a_lost_node() {
    let mut cluster = Cluster::start(false);
    let running = cluster.load("--workload churn --rate 60 -d 1m");
    cluster.nodes[1].kill();
    assert_one_outage(&recover(running), &cluster.nodes[1].native, 1);
}

#[test]
fn a_node_that_closes_nothing_is_given_up_and_its_losses_are_counted() {
    let cluster = Cluster::start(false);
    let running = cluster.load("--rate 300 -d 1m");
    cluster.nodes[1].freeze(Duration::from_secs(120));
    let run = recover(running);
    assert_one_outage(&run, &cluster.nodes[1].native, 2);
    // Two of three subjects have an end on the node, which is given up after 3 s.
    assert!(run.outages[0].seconds >= 3.0 && run.outages[0].lost >= 550, "{:?}", run.outages);
}

#[test]
fn the_stream_of_a_durable_group_is_deleted_through_a_remaining_node() {
    let mut cluster = Cluster::start(false);
    let mut running =
        cluster.load("--workload queue -k 1 --group jobs;ack;durable;replicas=3 --rate 100 -d 1m");
    cluster.nodes[0].kill();
    running.await_line(|line| line.contains("connections lost"));
    let stderr = running.interrupt().1.stderr;
    let names = streams(&cluster.nodes[1]);
    assert!(names.contains("DEAD_LETTERS") && !names.contains("GROUP_"), "{names}\n{stderr}");
}

#[test]
fn a_run_that_loses_every_node_ends_with_its_result() {
    let mut cluster = Cluster::start(false);
    let running = cluster.load("--workload queue -k 1 --group jobs;ack;durable --rate 100 -d 6s");
    cluster.nodes.iter_mut().for_each(Server::kill);
    let (run, finished) = running.finish();
    assert_eq!((finished.code, run.outages.len()), (Some(1), 3), "{}", finished.stdout);
    assert!(finished.stdout.contains("until the end of the run"), "{}", finished.stdout);
    assert!(finished.stderr.contains("ringbolt stream rm --force 'GROUP_jobs-"), "{}", finished.stderr);
}

#[test]
fn a_login_that_is_refused_in_an_outage_is_not_repeated() {
    let mut cluster = Cluster::start(true);
    let mut running = cluster.load(&format!("--rate 100 -d 1m {}", cluster.secrets.login("bench")));
    cluster.nodes.iter_mut().for_each(Server::kill);
    let (file, log) = (cluster.secrets.path("users"), cluster.secrets.path("log"));
    let users = std::fs::read_to_string(&file).expect("it was written");
    std::fs::write(&file, users.replace("change-me", "changed")).expect("writes");
    let flags = format!("--native {} --log-file {log}", cluster.nodes[0].native);
    await_true("free port", || TcpStream::connect(&cluster.nodes[0].native).is_err());
    let _other = Server::start(&words(&format!("{flags} {}", cluster.secrets.server_flags())));
    let failures =
        || std::fs::read_to_string(&log).unwrap_or_default().matches("authentication error").count();
    await_true("failed login", || failures() > 0);
    (0..3).for_each(|_| running.await_load());
    assert!(failures() <= 6, "{} logins of 6 connections", failures());
}

#[test]
fn connections_return_when_a_node_does() {
    let mut cluster = Cluster::start(false);
    let mut running = cluster.load("--rate 300 -d 1m");
    cluster.nodes.iter_mut().for_each(Server::kill);
    running.await_line(|line| line.contains(" 0 delivered/s"));
    cluster.nodes[0].restart();
    let run = recover(running);
    assert_eq!(run.outages.len(), 3, "{:?}", run.outages);
    assert!(run.outages.iter().any(|outage| outage.seconds >= 0.9), "{:?}", run.outages);
    assert!(run.outages.iter().all(|outage| outage.start_seconds + outage.seconds < run.rates.seconds));
}

impl Cluster {
    fn nats_addresses(&self) -> String {
        Vec::from_iter(self.nodes.iter().map(|node| node.nats.as_str())).join(",")
    }

    fn store_load(&self, flags: &str) -> Running {
        let addresses = self.nats_addresses();
        let mut running = Running::start(&format!("{flags} --address {addresses} --replicas 3 -d 1m"));
        running.await_line(is_delivering);
        running
    }
}

/// Ends the run after seconds with answers, more of them than a silent node needs to be given up.
fn resume(mut running: Running) -> RunResult {
    for _ in 0..5 {
        running.await_line(|line| line.contains(" p50 ") && !line.contains(" 0 delivered/s"));
    }
    let (run, finished) = running.interrupt();
    let seen = format!("{:?}\n{}\n{}", run.outages, finished.stdout, finished.stderr);
    assert!(!run.outages.is_empty() && !finished.stderr.contains("cannot clean up"), "{seen}");
    assert!(
        run.outages.iter().all(|outage| outage.start_seconds + outage.seconds < run.rates.seconds),
        "{seen}"
    );
    assert_eq!(run.outages.iter().map(|outage| outage.lost).sum::<u64>(), run.counts.lost, "{seen}");
    run
}

#[test]
fn a_stream_publisher_goes_on_without_its_node_or_its_leader() {
    for (lost, pacing) in [(0, "--rate 200"), (1, "--window 4 --driver-cores 0,0")] {
        let mut cluster = Cluster::start(false);
        let running = cluster.store_load(&format!("streams stream-publish --leader n{lost} {pacing}"));
        cluster.nodes[lost].kill();
        let run = resume(running);
        assert_eq!(run.outages[0].address, [&cluster.nodes[0].nats, "a stream's leader"][lost]);
        assert!(run.verdict.reasons[1].contains("was still stored"), "{:?}", run.verdict);
        assert!(!streams(&cluster.nodes[2]).contains("rb-"));
    }
}

#[test]
fn readers_and_batch_publishers_go_on_without_their_node() {
    for load in [
        "stream-consume --messages 2000",
        "stream-consume --rate 200",
        "kv-get --keys 50",
        "kv-watch --keys 50",
        "batch-atomic --batch 4 --window 8",
        "batch-fast --batch 4 --window 8",
    ] {
        let mut cluster = Cluster::start(false);
        let mut running = cluster.store_load(&format!("streams {load} --leader n0"));
        cluster.nodes[0].kill();
        (0..3).for_each(|_| running.await_line(is_delivering));
        let (run, finished) = running.interrupt();
        assert_eq!(run.outages[0].address, cluster.nodes[0].nats, "{}", finished.stdout);
        assert!(
            run.verdict.reasons.iter().any(|why| why.contains("was still stored")),
            "{}",
            finished.stdout
        );
        assert!(!streams(&cluster.nodes[2]).contains("rb-"), "{}", finished.stderr);
    }
}

const REFUSAL: &str = r#"{"error":{"code":503,"err_code":10008,"description":"the leader has changed"}}"#;

/// A port in front of a server, which replaces or drops each acknowledgement as `change` says.
fn proxy(server: &str, change: impl Fn(String) -> Option<String> + Clone + Send + 'static) -> String {
    let (listener, server) = (TcpListener::bind("127.0.0.1:0").expect("a port"), server.to_owned());
    let address = listener.local_addr().expect("its address").to_string();
    let relay = move |mut client: TcpStream| {
        let upstream = TcpStream::connect(&server).expect("the server runs");
        let [mut from, mut to] = [&client, &upstream].map(|end| end.try_clone().expect("a descriptor"));
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        let change = change.clone();
        std::thread::spawn(move || -> std::io::Result<()> {
            let mut lines = BufReader::new(upstream).lines();
            while let Some(mut line) = lines.next().transpose()? {
                if line.starts_with("MSG ") {
                    let mut payload = lines.next().transpose()?.unwrap_or_default();
                    if payload.starts_with("{\"stream\":") {
                        let Some(changed) = change(payload) else { continue };
                        payload = changed;
                    }
                    let (head, _length) = line.rsplit_once(' ').expect("it has a length");
                    line = format!("{head} {}\r\n{payload}", payload.len());
                }
                client.write_all(format!("{line}\r\n").as_bytes())?;
            }
            Ok(())
        });
    };
    std::thread::spawn(move || listener.incoming().flatten().for_each(relay));
    address
}

#[test]
fn an_outage_that_ends_in_an_error_begins_at_the_last_acknowledgement() {
    let (server, is_armed) = (Server::start(&[]), Arc::new(AtomicBool::new(false)));
    let (silence, stalls) = (Duration::from_millis(1400), Arc::clone(&is_armed));
    // Like a node whose leader has stalled and lost its office.
    let proxy = proxy(&server.nats, move |answer| {
        if !stalls.swap(false, Ordering::Relaxed) {
            return Some(answer);
        }
        std::thread::sleep(silence);
        Some(REFUSAL.to_owned())
    });
    let mut running =
        Running::start(&format!("streams stream-publish --address {proxy},{} -d 1m", server.nats));
    running.await_load();
    is_armed.store(true, Ordering::Relaxed);
    await_true("stall", || !is_armed.load(Ordering::Relaxed));
    let run = resume(running);
    assert!(run.outages[0].seconds >= silence.as_secs_f64(), "{:?}", run.outages);
    let reasons = run.verdict.reasons.join("\n");
    assert!(reasons.contains("the leader has changed") && !reasons.contains('{'), "{reasons}");
    assert!(reasons.contains("1 of") && !reasons.contains("were lost"), "{reasons}");
}

#[test]
fn the_verdict_names_the_message_that_was_refused() {
    let server = Server::start(&[]);
    let proxy = proxy(&server.nats, |answer| match answer.rsplit(':').next() {
        Some("5}") => None,
        Some("6}") => Some(REFUSAL.to_owned()),
        _ => Some(answer),
    });
    let flags = format!("streams stream-publish --window 4 --address {proxy},{} -d 2s", server.nats);
    let (run, finished) = Running::start(&flags).finish();
    assert!(run.verdict.reasons[0].contains("the acknowledgement of 6 in"), "{}", finished.stdout);
}

#[test]
fn a_dead_address_at_the_start_of_a_drill_is_an_error() {
    let mut cluster = Cluster::start(false);
    cluster.nodes[2].kill();
    for kind in ["streams stream-publish", "tasks saturated"] {
        let finished = loadgen(&words(&format!("{kind} --address {} -d 100ms", cluster.nats_addresses())));
        let is_named = finished.stderr.contains(&format!("cannot connect to {}", cluster.nodes[2].nats));
        assert!(finished.code == Some(2) && is_named, "{}{}", finished.stdout, finished.stderr);
    }
}

#[test]
fn a_series_of_stream_publishers_takes_several_addresses() {
    let (cluster, host) = (Cluster::start(false), FakeHost::new());
    let flags = format!("--workload stream-publish --replicas 3 --address {}", cluster.nats_addresses());
    for (series, first) in [
        ("sweep --from 1k --to 1100 --steps 2 -d 1200ms", "1"),
        ("ab --profile latency --rounds 1 --rate 100 -d 200ms", "b1"),
    ] {
        let mut command = command();
        command.args(words(&format!("{series} {flags} --warm-up 0s --out")));
        let output = command.arg(host.path()).env("RINGBOLT_TUNE", host.tuner()).output().expect("it runs");
        let run = RunResult::load(&host.path().join(first).join("run.json"));
        let run = run.unwrap_or_else(|error| panic!("{error}: {output:?}"));
        assert_eq!(run.workload.address, cluster.nats_addresses());
        assert!(run.counts.delivered > 0 && run.usage.server.is_some(), "{output:?}");
    }
}

/// The other requests of an open loop are answered meanwhile.
#[test]
fn an_outage_begins_when_a_request_was_lost_and_not_at_the_end_of_the_run() {
    for load in ["kv-get --keys 50", "batch-atomic --batch 2"] {
        let mut cluster = Cluster::start(false);
        let mut running = cluster.store_load(&format!("streams {load} --rate 1k --leader n1"));
        cluster.nodes[1].kill();
        (0..7).for_each(|_| running.await_line(is_delivering));
        let (run, finished) = running.interrupt();
        let is_early = |outage: &Outage| outage.start_seconds < run.rates.seconds - 2.0;
        assert!(run.outages.iter().all(is_early), "{}", finished.stdout);
        assert_eq!(run.outages.is_empty(), run.counts.lost == 0, "{}", finished.stdout);
    }
}

fn is_delivering(line: &str) -> bool {
    line.contains(" delivered/s") && !line.contains(" 0 delivered/s")
}

#[test]
fn a_drill_that_loses_jobs_ends_soon_with_one_count_and_one_rate() {
    let mut cluster = Cluster::start(false);
    let addresses = cluster.nats_addresses();
    let mut running = Running::start(&format!("tasks calls --rate 100 --address {addresses} -d 8s"));
    running.await_load();
    // The node takes these jobs with it.
    cluster.nodes[1].freeze(Duration::from_secs(120));
    running.await_load();
    cluster.nodes[1].kill();
    running.await_line(|line| line.trim_start().starts_with("8 s"));
    let ended = Instant::now();
    let (run, finished) = running.finish();
    let figures = &run.particulars.as_ref().expect("a run of tasks").figures;
    assert!(
        run.counts.lost > 0 && ended.elapsed() < Duration::from_secs(15),
        "{:?} {}",
        ended.elapsed(),
        finished.stdout
    );
    assert_eq!(figures["lost"], run.counts.lost);
    assert_eq!(figures["rate_per_second"], run.rates.delivered_per_second);
}

#[test]
fn the_status_of_a_new_leader_is_a_wrong_answer_only_without_an_outage() {
    const STATUS: &str = "NATS/1.0 409 Leadership Change\r\n\r\n";
    for has_outage in [false, true] {
        let server = Server::start(&[]);
        let (first, clients) = front(&server.nats, Arc::default());
        let flags = format!("tasks saturated --workers 2x0s --rate 20 --address {first},{}", server.nats);
        let mut running = Running::start(&format!("{flags} -d 3s"));
        running.await_load();
        for mut client in clients.lock().expect("no panic").iter() {
            let _may_have_ended =
                client.write_all(format!("HMSG a 2 {0} {0}\r\n{STATUS}\r\n", STATUS.len()).as_bytes());
            if has_outage {
                drop(client.shutdown(Shutdown::Both));
            }
        }
        let (run, finished) = running.finish();
        let is_quoted = run.verdict.reasons.iter().any(|reason| reason.contains("NATS/1.0 409"));
        assert_eq!((is_quoted, run.outages.len()), (!has_outage, has_outage.into()), "{}", finished.stdout);
    }
}

/// The clean-up waits for the node.
#[test]
fn the_jobs_that_a_stalled_node_stores_after_the_run_are_removed() {
    let cluster = Cluster::start(false);
    let addresses = cluster.nats_addresses();
    let mut running = Running::start(&format!("tasks calls --rate 100 --address {addresses} -d 3s"));
    running.await_load();
    let (stall, began) = (Duration::from_secs(35), Instant::now());
    cluster.nodes[1].freeze(stall);
    let (run, finished) = running.finish();
    assert!(run.counts.lost > 0 && !finished.stderr.contains("cannot clean up"), "{}", finished.stderr);
    std::thread::sleep((stall + Duration::from_secs(3)).saturating_sub(began.elapsed()));
    assert!(!streams(&cluster.nodes[0]).contains("rb-"), "{}", finished.stderr);
}

#[test]
fn a_closed_loop_of_jobs_goes_on_after_its_window_was_lost() {
    let mut cluster = Cluster::start(false);
    let addresses = cluster.nats_addresses();
    let mut running =
        Running::start(&format!("tasks saturated --workers 3x1ms --window 3 --address {addresses} -d 1m"));
    running.await_load();
    cluster.nodes[1].kill();
    assert_eq!(resume(running).outages[0].address, cluster.nodes[1].nats);
}

#[test]
fn workers_and_their_publisher_leave_a_node_that_is_killed_or_silent() {
    for is_killed in [true, false] {
        let mut cluster = Cluster::start(false);
        let flags = "tasks waiting --queue memory --workers 3x1ms --rate 100";
        let addresses = cluster.nats_addresses();
        let mut running = Running::start(&format!("{flags} --address {addresses} -d 1m"));
        running.await_line(is_delivering);
        if is_killed {
            cluster.nodes[1].kill();
        } else {
            cluster.nodes[1].freeze(Duration::from_secs(120));
        }
        let run = resume(running);
        assert_eq!((&run.outages[0].address, run.outages[0].connections), (&cluster.nodes[1].nats, 2));
        assert!(is_killed || run.counts.lost > 50, "{:?}", run.counts);
    }
}

#[test]
fn long_running_tasks_go_on_without_a_node() {
    for load in [
        "mixed --capabilities 2 --rate 50",
        "output --tasks 6 --rate 100",
        "viewing --rate 50",
        "suspended --tasks 6000 --rate 500",
    ] {
        let mut cluster = Cluster::start(false);
        let addresses = cluster.nats_addresses();
        let time = if load.starts_with("suspended") { "1ms" } else { "1m" };
        let mut running = Running::start(&format!("tasks {load} --address {addresses} -d {time}"));
        running.await_load();
        cluster.nodes[0].kill();
        running.await_line(|line| line.contains("connections lost"));
        (0..2).for_each(|_| running.await_line(is_delivering));
        // It may have the only replica of the plain stream.
        cluster.nodes[0].restart();
        let (run, finished) = running.interrupt();
        let outages = Vec::from_iter(run.outages.iter().map(|one| (one.address.as_str(), one.connections)));
        assert_eq!(outages, [(cluster.nodes[0].nats.as_str(), 2)], "{load}: {}", finished.stdout);
        assert!(run.outages[0].lost <= run.counts.lost, "{load}: {}", finished.stdout);
        assert!(!streams(&cluster.nodes[2]).contains("rb-"), "{load}: {}", finished.stderr);
    }
}

/// A port in front of a server, and the sockets of its clients. Once it `is_down`, it closes them unanswered.
fn front(server: &str, is_down: Arc<AtomicBool>) -> (String, Arc<Mutex<Vec<TcpStream>>>) {
    let (listener, clients) =
        (TcpListener::bind("127.0.0.1:0").expect("a port"), Arc::new(Mutex::new(vec![])));
    let (address, kept) = (listener.local_addr().expect("its address").to_string(), Arc::clone(&clients));
    let server = server.to_owned();
    let relay = move |client: TcpStream| {
        kept.lock().expect("no panic").push(client.try_clone().expect("a descriptor"));
        if is_down.load(Ordering::Relaxed) {
            return drop(client.shutdown(Shutdown::Both));
        }
        let upstream = TcpStream::connect(&server).expect("the server runs");
        for ends in [[&client, &upstream], [&upstream, &client]] {
            let [mut from, mut to] = ends.map(|end| end.try_clone().expect("a descriptor"));
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        }
    };
    std::thread::spawn(move || listener.incoming().flatten().for_each(relay));
    (address, clients)
}

#[test]
fn a_node_that_resets_a_login_is_passed_over_at_once() {
    let server = Server::start(&[]);
    let ((first, clients), is_down) = (front(&server.nats, Arc::default()), Arc::default());
    let (second, attempts) = front(&server.nats, Arc::clone(&is_down));
    let mut running = Running::start(&format!(
        "streams stream-publish --rate 100 --address {first},{second},{} -d 1m",
        server.nats
    ));
    running.await_load();
    is_down.store(true, Ordering::Relaxed);
    attempts.lock().expect("no panic").clear();
    clients.lock().expect("no panic").iter().for_each(|client| drop(client.shutdown(Shutdown::Both)));
    (0..2).for_each(|_| running.await_line(is_delivering));
    assert_eq!(attempts.lock().expect("no panic").len(), 1);
    assert_eq!(running.interrupt().0.outages.len(), 1);
}

#[test]
fn a_request_that_is_always_refused_is_no_outage() {
    let server = Server::start(&[]);
    let addresses = format!("{},{}", server.nats, front(&server.nats, Arc::default()).0);
    let flags = format!("streams batch-atomic --batch 2000 --rate 10k -d 1s --address {addresses}");
    let (run, finished) = Running::start(&flags).finish();
    assert!(
        run.outages.is_empty() && run.verdict.reasons[0].contains("got the error"),
        "{}",
        finished.stdout
    );
}
