//! A server on the generator's host: its process, its cores, its start, and its other clients.

use crate::liar::{self, Fault};
use crate::support::{
    WHATEVER_RATE, brief_run, command, launch, loadgen, server_program, start_on_unix_socket,
};
use ringbolt_loadgen::dialect::Dialect;
use ringbolt_loadgen::launcher::ServerProcess;
use ringbolt_needs::needs;
use ringbolt_testkit::Server;
use socket2::{Domain, Socket, Type};
use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::process::Stdio;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const SHARING: &str = "the server and the generator share core";
const BRIEF: &str = "-d 50ms --warm-up 0s";

fn cores() -> Vec<usize> {
    core_affinity::get_core_ids().expect("an affinity").iter().map(|core| core.id).collect()
}

/// Everything that a command printed. It may fail by its rate, but it must run.
fn output_of(line: &str) -> String {
    let finished = loadgen(&line.split(' ').collect::<Vec<_>>());
    let text = finished.stdout + &finished.stderr;
    assert!(matches!(finished.code, Some(0 | 1)), "{line}: {text}");
    text
}

/// A port of this test on which nobody listens yet.
fn reserved_port() -> (Socket, String) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap().to_string();
    (socket, address)
}

#[test]
fn the_cpu_time_of_a_running_server_is_measured_without_its_pid() {
    let (server, unix) = (Server::start(&[]), start_on_unix_socket(&cores()[0].to_string()));
    // This one binds the same name in its own directory.
    let _other = Server::start(&["--native-unix", "socket"]);
    for address in [&server.native, &unix.address().to_string()] {
        let (run, finished) = brief_run(&["--address", address]);
        assert!(run.usage.server.is_some(), "{address}: {}", finished.stderr);
    }
    for (line, words) in [
        (format!("streams kv-put --keys 10 {BRIEF}"), "CPU per message"),
        (format!("tasks saturated {BRIEF}"), "CPU per task"),
        ("crowd --dialect nats -n 2 --hold 1ms".to_owned(), "of CPU"),
    ] {
        let text = output_of(&format!("{line} --address {}", server.nats));
        assert!(text.contains(words), "{line}: {text}");
    }
}

#[test]
fn a_listener_that_may_be_a_proxy_is_not_taken_for_the_server() {
    let flags = ["--dialect=nats", "-r=1k", "--address", &liar::start(Fault::None)];
    let (run, finished) = brief_run(&flags);
    assert!(run.usage.server.is_none() && finished.stderr.contains("may be a proxy"), "{}", finished.stderr);
    let (run, _) = brief_run(&[&flags[..], &["--server-pid", &std::process::id().to_string()]].concat());
    assert!(run.usage.server.is_some());
}

#[test]
fn commands_run_on_the_only_allowed_core_and_warn_that_it_is_shared() {
    let id = cores().pop().expect("a core");
    let confined = move || {
        assert!(core_affinity::set_for_current(core_affinity::CoreId { id }));
        for line in [
            BRIEF.to_owned(),
            format!("fleet --processes 1 -- {BRIEF}"),
            format!("peers --rows pubsub-16 --system limit --rounds 1 {BRIEF}"),
            format!("streams kv-put --keys 10 {BRIEF}"),
            format!("tasks saturated {BRIEF}"),
            "crowd -n 2 --hold 1ms".to_owned(),
        ] {
            let text = output_of(&line);
            assert!(text.contains(&format!("{SHARING} {id}")), "{line}: {text}");
        }
    };
    std::thread::spawn(confined).join().expect("it passes");
}

#[needs(two_cores)]
#[test]
fn the_driver_avoids_the_core_of_the_server_unless_it_is_told_otherwise() {
    let [_, last] = *cores().last_chunk().expect("two cores");
    let server =
        ServerProcess::start(&launch(&last.to_string(), "", Dialect::Nats, &Default::default())).unwrap();
    let address = format!("--address={}", server.address());
    for flag in [&address, &format!("--server-cores={last}")] {
        let (run, finished) = brief_run(&["--dialect=nats", flag]);
        assert!(run.workload.driver_cores != [last] && !finished.stdout.contains(SHARING), "{flag}");
    }
    for line in ["tasks saturated", "fleet --processes 1 -- --dialect nats"] {
        assert!(!output_of(&format!("{line} {address} {BRIEF}")).contains(SHARING), "{line}");
    }
    for line in ["--dialect nats --driver-cores", "tasks saturated --driver-core"] {
        assert!(output_of(&format!("{line} {last} {address} {BRIEF}")).contains(SHARING), "{line}");
    }
}

#[needs(namespaces, two_cores)]
#[test]
fn a_driver_on_the_sibling_thread_of_the_servers_core_is_named() {
    let [first, last] = *cores().last_chunk().expect("two cores");
    let list = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&list, format!("{first},{last}\n")).unwrap();
    let script = format!(
        "for cpu in {first} {last}; do
             mount --bind \"$1\" /sys/devices/system/cpu/cpu$cpu/topology/thread_siblings_list
         done
         exec \"$0\" --server-cores {first} --driver-cores {last} {BRIEF}"
    );
    let mut generator = std::process::Command::new("unshare");
    generator.args(["--map-root-user", "--mount", "sh", "-ec"]);
    generator.arg(script).arg(command().get_program()).arg(list.path());
    let output = generator.env("RINGBOLT_SERVER", server_program()).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("threads of one physical core"), "{output:?}");
}

#[test]
fn a_run_waits_for_a_server_that_is_starting() {
    let (socket, address) = reserved_port();
    let mut generator = command();
    generator.args(["--dialect=nats", "--address", &address]).args(BRIEF.split(' ')).args(WHATEVER_RATE);
    let mut generator = generator.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(generator.stderr.take().unwrap()).lines().map_while(Result::ok);
    let has_waited = lines.any(|line| line.contains("waiting for a server"));
    socket.listen(128).unwrap();
    liar::start_on(socket.into(), Fault::None, || ());
    assert!(generator.wait().unwrap().success() && has_waited, "{:?}", lines.collect::<Vec<_>>());
}

#[test]
fn a_server_that_never_starts_is_an_error() {
    let (_socket, address) = reserved_port();
    let finished = loadgen(&["--address", &address]);
    assert_eq!(finished.code, Some(2), "{}", finished.stderr);
    assert!(finished.stderr.contains("is the server running there?"), "{}", finished.stderr);
}

#[test]
fn a_run_exits_only_after_the_server_has_dropped_its_connections() {
    static DROPPED: AtomicU32 = AtomicU32::new(0);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    liar::start_on(listener, Fault::None, || {
        std::thread::sleep(Duration::from_millis(500));
        DROPPED.fetch_add(1, Ordering::SeqCst);
    });
    output_of(&format!("--dialect nats --address {address} -p 4 -s 4 {BRIEF}"));
    assert!(DROPPED.load(Ordering::SeqCst) >= 8);
}

#[test]
fn back_to_back_runs_do_not_meet_each_other() {
    let server = Server::start(&["--shards=2", "--oversubscribe=yes"]);
    for (dialect, address) in [("native", &server.native), ("nats", &server.nats)] {
        for flag in ["--workload=queue", "--workload=request"] {
            let (run, finished) = brief_run(&[flag, "--closed", "--dialect", dialect, "--address", address]);
            assert!(run.verdict.pass && !finished.stdout.contains("another client"), "{}", finished.stdout);
        }
    }
}
