//! Restricted and shared hosts: no io_uring, low resource limits, cgroup quotas and busy neighbours.

use super::store::Store;
use crate::harness::native::Client;
use crate::harness::nats::Nats;
use crate::harness::server::{Server, await_some, scratch};
use ringbolt_needs::needs;
use ringbolt_testkit::server_program;
use ringbolt_testkit::{block_io_uring, require_root};
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::Arc;

/// The server, started by a shell command line that ends in `exec` and perhaps a wrapper.
fn under(prefix: &str) -> Command {
    let mut command = Command::new("bash");
    command.args(["-c", &format!("{prefix} \"$0\" \"$@\"")]).arg(server_program());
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

#[needs(io_uring)]
#[test]
fn blocked_io_uring_falls_back_to_epoll_with_one_log_line() {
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
    let flags = ["--io", "epoll", "--shards", "2", "--streams-directory", &store];
    let (code, text) = run(under("ulimit -n 239 && exec"), &[&["check-host"], &flags[..]].concat());
    assert!(code == Some(1) && text.contains("240 are needed"), "{text}");
    let server = Server::start_in(folder, under("ulimit -n 240 && exec"), &flags);
    let mut client = Nats::connect(&server, "");
    let flood = |address, count| Vec::from_iter((0..count).map(|_| std::net::TcpStream::connect(address)));
    let _of_clients = flood(&server.nats, 300);
    server.await_metric("ringbolt_connections_refused_total", |count| count >= 1.0);
    let _of_admin = flood(&server.admin, 100);
    // This request is accepted after the flood.
    server.metric("ringbolt_connections");
    client.api("STREAM.CREATE.S", r#"{"name":"S","subjects":["s"]}"#);
    client.request("s", "kept");
    assert_eq!(client.api("STREAM.INFO.S", "")["state"]["messages"], 1);
}

/// The server in new user and mount namespaces, after `mock` has run there. Limits then apply to root too.
fn on_mock_host(mock: &str) -> Command {
    under(&format!("exec unshare -rm sh -c '{mock} && exec \"$@\"' sh"))
}

/// Sets the limit, and shows the version of a kernel that charges rings to it.
fn charging_kernel(memlock_kibibytes: u32) -> String {
    format!(
        "ulimit -l {memlock_kibibytes} && mount -t tmpfs none /proc/sys/kernel \
         && echo 6.14.0 >/proc/sys/kernel/osrelease"
    )
}

#[needs(io_uring, namespaces)]
#[test]
fn a_memlock_limit_too_low_for_the_rings_is_named_and_the_server_uses_epoll() {
    let mock = charging_kernel(32);
    for text in [log_of_a_start(on_mock_host(&mock)), run(on_mock_host(&mock), &["check-host"]).1] {
        assert!(text.contains("epoll") && text.contains("RLIMIT_MEMLOCK"), "{text}");
    }
}

#[needs(default_memlock, io_uring, namespaces)]
#[test]
fn sixty_four_shards_use_io_uring_under_the_default_memlock_limit() {
    let mock = charging_kernel(8192);
    let text = run(on_mock_host(&mock), &["check-host", "--shards", "64", "--oversubscribe", "yes"]).1;
    assert!(text.contains("I/O: io_uring\nshards: 64 ") && text.contains("55 of 64 shards"), "{text}");
}

/// Where the kernel charges rings, all processes of a user share the limit, so other tests would count too.
#[needs(namespaces, uncharged_rings)]
#[test]
fn shards_with_and_without_an_executor_are_pinned_and_serve() {
    let core = core_affinity::get_core_ids().expect("the allowed cores")[0].id.to_string();
    for (mock, executors, reason) in [
        (charging_kernel(1024), 2, "RLIMIT_MEMLOCK is 1024 KiB"),
        (charging_kernel(256), 0, "RLIMIT_MEMLOCK is 256 KiB"),
        ("mount -t tmpfs none /sys/devices/system".to_owned(), 0, "the CPU topology"),
    ] {
        let log = tempfile::NamedTempFile::new().expect("a file");
        let mut command = on_mock_host(&mock);
        command.stderr(File::create(&log).expect("a file"));
        let flags = ["--cores", &core, "--shards", "4", "--oversubscribe", "yes", "--log", "info"];
        let server = Server::start_in(tempfile::tempdir().expect("a directory"), command, &flags);
        let mut clients: Vec<_> = (0..16).map(|_| server.connect()).collect();
        for client in &mut clients {
            client.subscribe("a", None);
        }
        clients[0].publish("a", b"served");
        for client in &mut clients {
            assert_eq!(client.delivery().payload, b"served");
        }
        // An executor's second thread has the name of its shard.
        let pinned = format!("Cpus_allowed_list:\t{core}\n");
        let is_pinned_shard = |status: &String| status.contains("shard-") && status.contains(&pinned);
        let count = || thread_statuses(&server).filter(is_pinned_shard).count();
        await_some("all threads to be pinned", || (count() == 4 + executors).then_some(()));
        let line = format!(
            "{} of 4 shards use io_uring without a glommio executor, because {reason}",
            4 - executors
        );
        await_some("the log line", || fs::read_to_string(&log).ok().filter(|log| log.contains(&line)));
    }
}

#[needs(two_cores)]
#[test]
fn a_named_core_outside_the_inherited_affinity_is_used() {
    let cores = core_affinity::get_core_ids().expect("the allowed cores");
    let (first, second) = (cores[0], cores[1]);
    let command = under(&format!("exec taskset -c {}", first.id));
    let flags = ["--cores", &second.id.to_string(), "--shards", "1"];
    let server = Server::start_in(tempfile::tempdir().expect("a directory"), command, &flags);
    for (thread, core) in [("shard-0", second), ("ringbolt-server", first)] {
        let pinned = format!("Cpus_allowed_list:\t{}\n", core.id);
        let is_there = |status: String| status.contains(thread) && status.contains(&pinned);
        assert!(thread_statuses(&server).any(is_there), "{thread} runs on core {}", core.id);
    }
}

/// A virtual machine lists the CPUs that could be plugged in.
#[needs(namespaces)]
#[test]
fn cpus_that_are_allowed_but_absent_get_no_shard() {
    let status = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&status, "Cpus_allowed_list:\t0-1000\n").expect("a file");
    let mock = format!("mount --bind {} /proc/$$/status", status.path().display());

    let shards = |command| run(command, &["check-host", "--io", "epoll"]).1;
    assert_eq!(shards(on_mock_host(&mock)), shards(on_mock_host("true")));
}

fn cgroup_with(file: &str, value: &str) -> String {
    format!("mount -t tmpfs none /sys/fs/cgroup && echo {value} >/sys/fs/cgroup/{file}")
}

#[needs(namespaces)]
#[test]
fn cgroup_limits_lower_the_default_shard_count() {
    for (file, value, limit) in [
        ("cpu.max", "50000 100000", "0.5 CPUs"),
        ("memory.max", "104857600", "100 MiB"),
        ("memory.high", "104857600", "100 MiB"),
        ("memory.stat", "hierarchical_memory_limit 104857600", "100 MiB"),
    ] {
        let mock = cgroup_with(file, value);
        let limited = || on_mock_host(&mock);
        for text in [log_of_a_start(limited()), run(limited(), &["check-host"]).1] {
            assert!(text.contains("shards: 1 ") && text.contains(limit), "{text}");
        }
        assert!(run(limited(), &["check-host", "--shards", "2"]).1.contains("shards: 2 "));
    }
}

#[test]
fn every_limit_on_address_space_gives_a_clear_error_or_a_server_within_it() {
    for option in ["-d", "-v"] {
        let limited = |mebibytes: u32| {
            let mut command = under(&format!("ulimit {option} {} && exec", mebibytes << 10));
            command.env("RINGBOLT_SHARDS", "2").env("RINGBOLT_OVERSUBSCRIBE", "yes");
            command
        };
        let mut approved = 0;
        for mebibytes in [128, 256, 320, 384, 448, 512, 1024, 1100] {
            let (code, text) = run(limited(mebibytes), &["check-host"]);
            if code == Some(0) {
                assert!(text.contains(&format!("streams: {} MiB", mebibytes * 3 / 8)), "{text}");
                log_of_a_start(limited(mebibytes));
                approved += 1;
            } else {
                for (code, text) in [(code, text), run(limited(mebibytes), &[])] {
                    assert!(code == Some(1) && text.contains("`ulimit -v`"), "{mebibytes} MiB: {text}");
                }
            }
        }
        assert!((3..8).contains(&approved), "{approved}");
    }
}

#[needs(namespaces)]
#[test]
fn receive_buffers_beyond_the_memory_limit_prevent_the_start() {
    let mock = cgroup_with("memory.max", "104857600");

    for command in [&["check-host"][..], &[]] {
        let flags = ["--shards", "32", "--oversubscribe", "yes", "--huge-pages", "off"];
        let (code, text) = run(on_mock_host(&mock), &[command, &flags].concat());
        assert!(code == Some(1) && text.contains("this process can have 100 MiB"), "{text}");
    }
}

#[test]
#[ignore = "long tier: needs root"]
fn every_thread_limit_gives_a_clear_error_or_working_streams() {
    // The server runs as a user without other processes.
    require_root();
    let folder = tempfile::tempdir().expect("a directory");
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).expect("chmod");
    let (path, user) = (folder.path().display().to_string(), 100_000 + std::process::id());
    assert!(
        Command::new("cp")
            .arg(server_program())
            .arg(format!("{path}/server"))
            .status()
            .expect("cp")
            .success()
    );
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

fn thread_statuses(server: &Server) -> impl Iterator<Item = String> {
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).expect("the server runs");
    threads.flatten().flat_map(|thread| fs::read_to_string(thread.path().join("status")))
}

fn is_unpinned(server: &Server) -> bool {
    let statuses = thread_statuses(server);
    let has_several_cores = |line: &str| line.starts_with("Cpus_allowed_list") && line.contains(['-', ',']);
    statuses.filter(|status| status.contains("shard-0")).any(|status| status.lines().any(has_several_cores))
}

#[needs(two_cores)]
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
    // The server must raise its soft limit to the hard one. In other tests it inherits a raised limit.
    let limited = || under("ulimit -n 1024 && ulimit -Sn 256 && exec");
    let flags = ["--io", "epoll", "--shards", "1"];
    let check = |more: &[&str]| run(limited(), &[&["check-host"], &flags[..], more].concat()).1;
    assert!(check(&[]).contains("allows 912 connections"));
    let store = folder.path().display().to_string();
    assert!(check(&["--streams-directory", &store]).contains("allows 688 connections"));
    assert!(!check(&["--connections-max", "912"]).contains("open-file"));

    let server = Server::start_in(folder, limited(), &flags);
    let _clients: Vec<_> = (0..912).map(|_| server.connect()).collect();
    server.await_metric("ringbolt_connections", |count| count == 912.0);
}

#[test]
fn clients_leave_open_files_for_routes() {
    let flags = ["--io", "epoll", "--shards", "1", "--cluster-name", "c", "--cluster", "127.0.0.1:0"];
    let full = Server::start_in(scratch(), under("ulimit -n 400 && exec"), &flags);
    let greeted = |_| {
        let mut client = Client::silent(&full.native);
        client.try_greet().is_ok().then_some(client)
    };
    // The shard has this many slots.
    let _clients: Vec<Client> = (0..288).map_while(greeted).collect();
    let ports = fs::read(full.folder.path().join("ports")).expect("the ports");
    let ports: serde_json::Value = serde_json::from_slice(&ports).expect("JSON");
    let route = ports["cluster"].as_str().expect("an address");
    let other = Server::start(&[&flags[..], &["--cluster-routes", route]].concat());
    other.await_metric("ringbolt_routes", |count| count >= 3.0);
}
