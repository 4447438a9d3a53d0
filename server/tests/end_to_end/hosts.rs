//! Restricted and shared hosts: no io_uring, low resource limits, cgroup quotas and busy neighbours.

use super::store::Store;
use crate::harness::nats::Nats;
use crate::harness::server::{Server, await_some};
use ringbolt_testkit::{block_io_uring, has_io_uring, skip};
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::Arc;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringbolt-server");

/// The server, started by a shell command line that ends in `exec` and perhaps a wrapper.
fn under(prefix: &str) -> Command {
    let mut command = Command::new("bash");
    command.args(["-c", &format!("{prefix} \"$0\" \"$@\""), PROGRAM]);
    command
}

/// Runs the server to its end on free ports. Returns its exit code and output.
fn run(mut command: Command, arguments: &[&str]) -> (Option<i32>, String) {
    let ports = ["--native", "--nats", "--admin"].map(|flag| [flag, "127.0.0.1:0"]);
    let output = command.args(arguments).args(ports.concat()).output().expect("the server runs");
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8"))
}

/// Starts the server, passes one message through it, stops it, and returns its log.
fn log_of_a_start(mut command: Command) -> String {
    let log = tempfile::NamedTempFile::new().expect("a file");
    command.stderr(File::create(&log).expect("a file"));
    let mut server = Server::start_in(tempfile::tempdir().expect("a directory"), command, &["--log", "info"]);
    let mut client = server.connect();
    client.subscribe("a", None);
    server.connect().publish("a", b"served");
    assert_eq!(client.delivery().payload, b"served");
    server.await_metric("ringbolt_connections", |count| count >= 1.0);
    drop(client);
    server.signal("TERM");
    assert!(server.await_exit().success());
    fs::read_to_string(&log).expect("the log")
}

#[test]
fn blocked_io_uring_falls_back_to_epoll_with_one_log_line() {
    if !has_io_uring() {
        return;
    }
    assert!(run(under("exec"), &["check-host"]).1.contains("I/O: io_uring\n"));
    assert!(run(under("exec"), &["check-host", "--io", "epoll"]).1.contains("I/O: epoll\n"));
    assert!(log_of_a_start(under("exec")).contains("io=io_uring"));
    block_io_uring();
    let log = log_of_a_start(under("exec"));
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("using epoll")).collect();
    assert!(log.contains("io=epoll"), "{log}");
    assert!(
        matches!(lines[..], [line] if line.contains("seccomp") && line.contains("io_uring_setup")),
        "{log}"
    );
    let (code, text) = run(under("exec"), &["check-host"]);
    assert!(code == Some(0) && text.contains("I/O: epoll, because"), "{text}");
    for arguments in [&["--io", "uring"][..], &["check-host", "--io", "uring"]] {
        let (code, text) = run(under("exec"), arguments);
        assert!(code == Some(1) && text.contains("seccomp"), "{text}");
    }
}

#[test]
fn acknowledged_messages_survive_kills_without_io_uring() {
    let store = Store::new();
    for round in 0..3 {
        let server = store.start(&[]);
        let mut client = Nats::connect(&server, "all");
        let created = client.api("STREAM.CREATE.S", r#"{"name":"S","subjects":["s"]}"#);
        assert_eq!(created["state"]["messages"], round * 20, "{created}");
        (0..20).for_each(|_| drop(client.request("s", "kept")));
        assert_eq!(client.api("STREAM.MSG.GET.S", r#"{"seq":1}"#)["message"]["data"], "a2VwdA==");
        block_io_uring();
    }
}

#[test]
fn clients_cannot_take_the_descriptors_of_the_store_with_epoll() {
    let folder = tempfile::tempdir().expect("a directory");
    let store = folder.path().join("store").display().to_string();
    let flags = ["--io", "epoll", "--streams-directory", &store];
    let server = Server::start_in(folder, under("ulimit -n 200 && exec"), &flags);
    let mut client = Nats::connect(&server, "");
    let _flood: Vec<_> = (0..300).map(|_| std::net::TcpStream::connect(&server.nats)).collect();
    server.await_metric("ringbolt_connections_refused_total", |count| count >= 1.0);
    client.api("STREAM.CREATE.S", r#"{"name":"S","subjects":["s"]}"#);
    client.request("s", "kept");
    assert_eq!(client.api("STREAM.INFO.S", "")["state"]["messages"], 1);
}

#[test]
fn a_low_memlock_limit_is_named_and_the_server_starts() {
    if has_io_uring() {
        let limited = || under("ulimit -l 64 && exec");
        for text in [log_of_a_start(limited()), run(limited(), &["check-host"]).1] {
            assert!(text.contains("epoll") && text.contains("RLIMIT_MEMLOCK is 64 KiB"), "{text}");
        }
    }
}

#[test]
fn cgroup_limits_lower_the_default_shard_count() {
    for (file, value, limit) in
        [("cpu.max", "50000 100000", "0.5 CPUs"), ("memory.max", "104857600", "100 MiB")]
    {
        let limited = || {
            let mock = format!("mount -t tmpfs none /sys/fs/cgroup && echo {value} >/sys/fs/cgroup/{file}");
            under(&format!("exec unshare -rm sh -c '{mock} && exec \"$@\"' sh"))
        };
        if run(limited(), &["--version"]).0 != Some(0) {
            return skip("needs a mount namespace");
        }
        for text in [log_of_a_start(limited()), run(limited(), &["check-host"]).1] {
            assert!(text.contains("shards: 1 ") && text.contains(limit), "{text}");
        }
        assert!(run(limited(), &["check-host", "--shards", "2"]).1.contains("shards: 2 "));
    }
}

#[test]
fn every_thread_limit_gives_a_clear_error_or_working_streams() {
    if !rustix::process::geteuid().is_root() {
        return skip("needs root, to run the server as a user without other processes");
    }
    let folder = tempfile::tempdir().expect("a directory");
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).expect("chmod");
    let (path, user) = (folder.path().display().to_string(), 100_000 + std::process::id());
    assert!(Command::new("cp").args([PROGRAM, &format!("{path}/server")]).status().expect("cp").success());
    let limited = |threads: usize| {
        let mut command = Command::new("prlimit");
        command
            .args([&format!("--nproc={threads}"), "setpriv", &format!("--reuid={user}")])
            .arg(format!("{path}/server"));
        command
    };
    let flags = ["--shards", "2", "--streams-directory", &format!("{path}/store")];
    let is_enough =
        |threads: &usize| run(limited(*threads), &[&["check-host"], &flags[..]].concat()).0 == Some(0);
    let enough = (1..64).find(is_enough).expect("64 threads are enough");
    for threads in 1..enough {
        let (code, text) = run(limited(threads), &flags);
        assert!(code == Some(1) && text.contains("ulimit -u"), "{threads} threads: {text}");
    }
    let mut server = Server::start_in(folder, limited(enough), &flags);
    let mut client = Nats::connect(&server, "");
    for name in ["A", "B", "C", "D"] {
        client.api(&format!("STREAM.CREATE.{name}"), &format!(r#"{{"name":"{name}"}}"#));
        client.request(name, "kept");
        assert_eq!(client.api(&format!("STREAM.INFO.{name}"), "")["state"]["messages"], 1);
    }
    drop(client);
    server.signal("TERM");
    assert!(server.await_exit().success());
}

#[test]
fn sigterm_ends_a_server_that_was_throttled() {
    let mut server = Server::start(&[]);
    let _idle_admin_client = std::net::TcpStream::connect(&server.admin).expect("the admin address");
    for _ in 0..5 {
        server.signal("STOP");
        std::thread::sleep(std::time::Duration::from_millis(120));
        server.signal("CONT");
    }
    server.signal("TERM");
    assert!(server.await_exit().success());
}

fn is_unpinned(server: &Server) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).expect("the server runs");
    let statuses = threads.flatten().flat_map(|thread| fs::read_to_string(thread.path().join("status")));
    let has_several_cores = |line: &str| line.starts_with("Cpus_allowed_list") && line.contains(['-', ',']);
    statuses.filter(|status| status.contains("shard-0")).any(|status| status.lines().any(has_several_cores))
}

#[test]
fn a_shard_on_a_shared_core_releases_its_pin_unless_cores_were_given() {
    let core = core_affinity::get_core_ids().expect("the allowed cores")[0];
    let running = Arc::new(());
    let still_running = Arc::downgrade(&running);
    std::thread::spawn(move || {
        core_affinity::set_for_current(core);
        while still_running.strong_count() > 0 {
            std::hint::spin_loop();
        }
    });
    let fixed = Server::start(&["--cores", &core.id.to_string(), "--wait", "latency"]);
    let adaptive = Server::start(&["--shards", "1", "--wait", "latency"]);
    await_some("the release of the pin", || is_unpinned(&adaptive).then_some(()));
    assert!(!is_unpinned(&fixed));
}

#[test]
fn open_file_limit_below_connections_max_is_logged_once() {
    for (connections_max, lines) in [("1000", 1), ("8", 0)] {
        let mut command = under("ulimit -n 400 && exec");
        command.env("RINGBOLT_IO", "epoll").env("RINGBOLT_CONNECTIONS_MAX", connections_max);
        let log = log_of_a_start(command);
        assert_eq!(log.matches("`ulimit -Hn`").count(), lines, "{log}");
    }
}

#[test]
fn epoll_serves_as_many_clients_as_check_host_reports() {
    let folder = tempfile::tempdir().expect("a directory");
    let (limited, flags) = (|| under("ulimit -n 1024 && exec"), ["--io", "epoll", "--shards", "1"]);
    let check = |more: &[&str]| run(limited(), &[&["check-host"], &flags[..], more].concat()).1;
    assert!(check(&[]).contains("allows 912 connections"));
    let store = folder.path().display().to_string();
    assert!(check(&["--streams-directory", &store]).contains("allows 688 connections"));
    assert!(!check(&["--connections-max", "912"]).contains("open-file"));

    ringbolt_ring::raise_descriptor_limit().expect("the soft limit can be raised");
    let server = Server::start_in(folder, limited(), &flags);
    let _clients: Vec<_> = (0..912).map(|_| server.connect()).collect();
    server.await_metric("ringbolt_connections", |count| count == 912.0);
}
