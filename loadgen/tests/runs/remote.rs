//! A server on another host. Scripts stand in for ssh here, and `tests/two-hosts` has the real one.

use crate::fake_host::FakeHost;
use crate::support::{WHATEVER_RATE, await_true, command, server_program};
use ringbolt_loadgen::result::RunResult;
use ringbolt_needs::needs;
use ringbolt_testkit::Server;
use ringbolt_testkit::launch::Running;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Output};

const SHORT: &str = "-r 1k -p 1 -s 1 -d 100ms --warm-up 50ms --quiet --out out";
const AB: &str = "ab --profile latency --rounds 2";
/// Holds in a shell while the profile `latency` is in force.
const IS_TUNED: &str = r#"[ "$(cat proc/sys/vm/swappiness)" = 1 ]"#;

struct Hosts {
    generator: FakeHost,
    server: FakeHost,
}

impl Hosts {
    /// The shell command `hook` runs on the server's host before each server starts.
    fn new(hook: &str) -> Hosts {
        let (generator, server) = (FakeHost::new(), FakeHost::new());
        let program = server_program().display();
        server.script("server", &format!("echo $$ >>pids\n{hook}\nexec '{program}' \"$@\""));
        fs::create_dir(server.path().join("tmp")).expect("a directory");
        let enter = format!(
            "cd '{}' && export TMPDIR=$PWD/tmp RINGBOLT_TUNE=$PWD/tuner RINGBOLT_SERVER=$PWD/server",
            server.path().display()
        );
        // ssh joins its arguments for a shell, and `ip netns exec` passes them on as they are.
        generator.script("ssh", &format!("{enter}\nexec sh -c \"$*\""));
        generator.script("exec", &format!("{enter}\necho 'a login banner'\nexec \"$@\""));
        Hosts { generator, server }
    }

    /// The generator, whose process id the hook finds in `GENERATOR`.
    fn command(&self, arguments: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"export GENERATOR=$$; exec "$@""#, "sh"]).arg(command().get_program());
        shell.args(arguments.split(' ')).args(SHORT.split(' ')).args(WHATEVER_RATE);
        shell.env("RINGBOLT_SERVER", "/nowhere").env("RINGBOLT_TUNE", self.generator.tuner());
        shell.current_dir(self.generator.path());
        shell
    }

    /// Returns what it printed, once every process that shares its output has ended.
    #[track_caller]
    fn run(&self, command: &mut Command, code: Option<i32>) -> String {
        let before = self.server.state();
        let Output { status, stdout, stderr } = command.output().expect("it runs");
        let text = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
        assert_eq!(status.code(), code, "{text}");
        assert_eq!(self.server.state(), before, "{text}");
        assert!(!self.generator.was_used(), "{text}");
        assert_eq!(fs::read_dir(self.server.path().join("tmp")).expect("it exists").count(), 0, "{text}");
        for pid in self.lines("pids") {
            assert!(!fs::exists(format!("/proc/{pid}")).expect("/proc"), "a server is left: {text}");
        }
        text
    }

    fn lines(&self, file: &str) -> Vec<String> {
        let text = fs::read_to_string(self.server.path().join(file)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    fn result(&self, folder: &str) -> RunResult {
        RunResult::load(&self.generator.path().join(folder).join("run.json")).expect("a result")
    }
}

#[test]
fn ab_starts_its_servers_and_tries_the_profile_on_the_host_behind_the_prefix() {
    for prefix in ["./ssh", "./exec"] {
        let hosts = Hosts::new("cat proc/sys/vm/swappiness >>seen");
        hosts.run(&mut hosts.command(&format!("{AB} --server-via {prefix}")), Some(0));
        assert_eq!(hosts.lines("seen"), ["60", "1", "1", "60"]);
        let run = hosts.result("out/b1");
        let facts = run.server.expect("facts");
        assert!(!facts.is_local && facts.name.is_some() && run.usage.server.is_some(), "{facts:?}");
        assert!(facts.version.expect("a version").contains(env!("CARGO_PKG_VERSION")));
        assert!(facts.host.expect("its host").facts.contains_key("kernel.release"));
    }
}

#[test]
fn a_profile_file_and_a_certificate_reach_the_servers_host() {
    let hosts = Hosts::new("cat proc/sys/vm/swappiness >>seen");
    hosts.generator.put("it's mine.conf", "vm.swappiness = 7\n");
    let mut command = hosts.command("ab --rounds 1 --tls --server-via ./ssh");
    command.args([
        "--profile",
        "it's mine.conf",
        "--server-cores",
        "0",
        "--b=--shards 2 --oversubscribe yes",
    ]);
    hosts.run(command.arg("--dialect=nats"), Some(0));
    assert_eq!(hosts.lines("seen"), ["60", "7"]);
    assert_eq!(hosts.result("out/a1").workload.dialect, ringbolt_loadgen::dialect::Dialect::Nats);
    assert!(!hosts.result("out/b1").shards.expect("the metrics are read there").includes_spinning);
}

#[test]
fn ab_alternates_the_profile_under_the_running_server() {
    let (hosts, server) = (Hosts::new(""), Server::start(&["--name", "bus-1"]));
    hosts.server.script("bin/sync", "echo >>syncs");
    let arguments = format!("{AB} --server-via ./ssh --dialect nats --address {}", server.nats);
    let text = hosts.run(&mut hosts.command(&arguments), Some(0));
    assert!(hosts.lines("pids").is_empty() && !hosts.lines("syncs").is_empty(), "{text}");
    for folder in ["out/a2", "out/b2"] {
        let run = hosts.result(folder);
        assert!(run.workload.address == server.nats && run.usage.server.is_some(), "{text}");
        assert_eq!(run.server.and_then(|facts| facts.name).as_deref(), Some("bus-1"));
    }
}

#[test]
fn ab_tunes_no_host_on_which_the_server_at_the_address_does_not_run() {
    let hosts = Hosts::new("");
    // Like a tunnel to another host.
    let tunnel = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let arguments = format!("{AB} --address {}", tunnel.local_addr().expect("its address"));
    let mut command = hosts.command(&arguments);
    let text = hosts.run(command.env("RINGBOLT_SERVER", server_program()), Some(2));
    assert!(text.contains("--server-via"), "{text}");
    let text = hosts.run(&mut hosts.command(&format!("{arguments} --server-via ./ssh")), Some(2));
    assert!(text.contains("--server-pid") && !hosts.server.was_used(), "{text}");
}

#[test]
fn the_servers_host_is_restored_however_the_generator_ends() {
    let twice = "kill -INT $GENERATOR; sleep 0.5; kill -INT $GENERATOR";
    for (kill, code) in
        [("kill -INT $GENERATOR", Some(130)), (twice, Some(130)), ("kill -9 $GENERATOR", None)]
    {
        let hosts = Hosts::new(&format!("{IS_TUNED} && {{ {kill}; }}"));
        hosts.run(&mut hosts.command(&format!("{AB} --server-via ./ssh")), code);
        assert_eq!(hosts.lines("pids").len(), 2);
    }
}

#[test]
fn a_connection_that_goes_silent_restores_the_servers_host_and_gives_no_verdict() {
    let hosts = Hosts::new(&format!("{IS_TUNED} && touch cut"));
    let cut = hosts.server.path().join("cut");
    let relay =
        format!(r#"while IFS= read -r line; do [ -e '{}' ] || printf '%s\n' "$line"; done"#, cut.display());
    hosts.generator.script("lossy", &format!("{relay} | ./ssh \"$@\" | {relay}"));
    let text = hosts.run(&mut hosts.command(&format!("{AB} --server-via ./lossy")), Some(2));
    assert!(text.contains("lost the connection to the server's host"), "{text}");
}

#[test]
fn a_prefix_that_fails_and_options_for_one_host_are_named() {
    let hosts = Hosts::new("");
    for (arguments, words) in [
        ("--server-via false", "--server-via did not start"),
        ("--server-via ./ssh --unix", "--unix"),
        ("ab --b=--wait=latency --address 127.0.0.1:1", "--a and --b"),
    ] {
        let text = hosts.run(&mut hosts.command(arguments), Some(2));
        assert!(text.contains(words), "{text}");
    }
}

#[test]
fn a_workload_file_takes_the_prefix_only_from_the_command_line() {
    let hosts = Hosts::new("");
    let phases = "rate = 500\nwarm-up = '50ms'\nduration = '100ms'\ncount = 1000000\n[[phase]]\n[[phase]]\n";
    let run = |text: &str, code| {
        hosts.generator.put("load.toml", text);
        let mut generator = command();
        generator.args(["phases", "load.toml", "--server-via", "./ssh"]).current_dir(hosts.generator.path());
        hosts.run(&mut generator, Some(code))
    };
    assert!(run(&format!("server_via = './exec'\n{phases}"), 2).contains("runs a command"));
    run(phases, 0);
    assert_eq!(hosts.lines("pids").len(), 1);
}

#[test]
fn the_admin_listener_is_read_with_a_token_and_tls() {
    let hosts = Hosts::new("");
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let pem = hosts.generator.put("server.pem", &(made.cert.pem() + &made.signing_key.serialize_pem()));
    let secret = "0123456789abcdef0123456789abcdef";
    let token = hosts.server.put("token", secret);
    hosts.generator.put("token", &format!("\u{feff}{secret}\r\n"));
    let (pem, token) = (pem.to_str().expect("UTF-8"), token.to_str().expect("UTF-8"));
    let tls = ["--tls-cert-file", pem, "--tls-key-file", pem, "--tls-admin=required", "--tls-native=off"];
    let admin = ["--admin=127.0.0.1:0", "--admin-reader-token-file", token, "--name=bus-1"];
    let server = Server::start(&[&tls[..], &admin].concat());
    // No process has this id, as if the server ran on another host.
    let arguments = format!(
        "--address {} --server-pid 4194305 --admin https://{} --admin-ca server.pem --admin-token-file",
        server.native, server.admin
    );
    let text = hosts.run(&mut hosts.command(&format!("{arguments} token")), Some(0));
    let run = hosts.result("out");
    assert!(run.usage.server.is_some_and(|usage| usage.resident_bytes > 0), "{text}");
    assert_eq!(run.server.and_then(|facts| facts.name).as_deref(), Some("bus-1"));
    let saved = fs::read_to_string(hosts.generator.path().join("out/run.json")).expect("the result");
    assert!(!saved.contains(secret));
}

/// On loopback the real server asks for no token.
#[test]
fn the_admin_token_is_sent_and_its_refusal_is_named() {
    let (hosts, server) = (Hosts::new(""), Server::start(&[]));
    let admin = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = admin.local_addr().expect("its address");
    let (sender, heads) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for mut socket in admin.incoming().flatten() {
            let lines = BufReader::new(&socket).lines().map_while(Result::ok);
            let _ = sender.send(Vec::from_iter(lines.take_while(|line| !line.is_empty())));
            let _ = socket.write_all(b"HTTP/1.1 401 Unauthorized\r\n\r\n");
        }
    });
    hosts.generator.put("token", "\u{feff}secret\r\n");
    let arguments = format!("--address {} --admin {address} --admin-token-file token", server.native);
    let text = hosts.run(&mut hosts.command(&format!("{arguments} --server-via ./ssh")), Some(0));
    assert!(text.contains("check --admin-token-file"), "{text}");
    assert!(heads.recv().expect("a request").contains(&"Authorization: Bearer secret".to_owned()));
}

/// Like sudo, this prefix clears `SSH_CONNECTION` and runs only the programs that its rules name.
#[test]
fn behind_sudo_the_server_listens_where_ssh_has_reached_its_host() {
    let hosts = Hosts::new("");
    hosts.server.script("sudo", r#"case $1 in *ringbolt-loadgen) unset SSH_CONNECTION; exec "$@" ;; esac"#);
    let mut command = hosts.command("--dialect nats");
    command.args(["--server-via", "env SSH_CONNECTION='127.0.0.1 50000 127.0.0.7 22' ./ssh ./sudo"]);
    hosts.run(&mut command, Some(0));
    assert!(hosts.result("out").workload.address.starts_with("127.0.0.7:"));
}

#[test]
fn the_helper_is_taken_from_the_path_if_the_servers_host_has_it_elsewhere() {
    let hosts = Hosts::new("");
    let own = command().get_program().display().to_string();
    hosts.server.script("sudo", &format!(r#"[ "$1" = ringbolt-loadgen ] && shift && exec '{own}' "$@""#));
    hosts.run(hosts.command("--dialect nats").args(["--server-via", "./ssh ./sudo"]), Some(0));
}

#[test]
fn the_helper_is_found_at_a_path_with_a_space_and_a_quote() {
    let hosts = Hosts::new("");
    let bin =
        tempfile::TempDir::with_prefix_in("it's here", env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let program = bin.path().join("ringbolt-loadgen");
    fs::hard_link(command().get_program(), &program).expect("a link");
    for prefix in ["./ssh", "./exec"] {
        let mut generator = Command::new(&program);
        generator.args(SHORT.split(' ')).args(WHATEVER_RATE).args(["--server-via", prefix]);
        let text = hosts.run(generator.current_dir(hosts.generator.path()), Some(0));
        assert!(!text.contains("PATH"), "{text}");
    }
}

#[test]
fn a_started_server_admits_only_its_generator() {
    let hosts = Hosts::new("");
    // Once the server listens, a second generator tries it without a login.
    let stranger = format!(
        r#"'{}' --dialect nats --address "$(grep -o '"nats": *"[^"]*' tmp/*/ports | cut -d'"' -f4)" {SHORT}"#,
        command().get_program().display()
    );
    let wait = "until grep -qs nats tmp/*/ports; do sleep 0.01; done";
    // Without root, a warning precedes the refusal, so the file appears only when it is complete.
    let attempt = format!("{wait}; {stranger} >printed 2>&1; mv printed refusal");
    let server = format!("({attempt}) &\nexec '{}' \"$@\"", server_program().display());
    hosts.server.script("server", &server);
    let mut generator = command();
    generator.args("--server-via ./ssh -r 100 -d 1m".split(' ')).current_dir(hosts.generator.path());
    let mut generator = Running(generator.spawn().expect("it runs"));
    await_true("answer", || hosts.lines("refusal").iter().any(|line| !line.is_empty()));
    generator.0.kill().expect("it still runs");
    let refusal = hosts.lines("refusal").concat();
    assert!(refusal.to_lowercase().contains("authorization violation"), "{refusal}");
    await_true("clean-up", || {
        fs::read_dir(hosts.server.path().join("tmp")).is_ok_and(|all| all.count() == 0)
    });
}

#[test]
fn every_kind_of_run_logs_in_to_a_started_server() {
    let hosts = Hosts::new("");
    for kind in
        ["--workload=stream-publish", "--workload=task-calls", "fleet --processes 1 -- --dialect=nats"]
    {
        let mut generator = command();
        generator.args(format!("{kind} --server-via ./ssh --closed -d 300ms --warm-up 0s").split(' '));
        hosts.run(generator.current_dir(hosts.generator.path()), Some(0));
    }
}

/// Runs its arguments on a terminal, which echoes input and mixes both outputs, as `ssh -tt` does.
const WITH_TERMINAL: &str = "import pty, sys; pty.spawn(sys.argv[1:])";

#[needs(python)]
#[test]
fn a_prefix_may_give_the_helper_a_terminal() {
    let hosts = Hosts::new("echo 'a warning of the server' >&2");
    let python = ringbolt_testkit::python().get_program().display().to_string();
    hosts.generator.script("tt", &format!("exec '{python}' -c '{WITH_TERMINAL}' ./ssh \"$@\""));
    // A terminal that edits lines would cut the request that carries this flag.
    let flags = format!("--server-flags=--log=warn{}", ",unused=warn".repeat(400));
    let text = hosts.run(hosts.command("--server-via ./tt").arg(flags), Some(0));
    assert!(text.contains("a warning of the server"), "{text}");
}

#[needs(python)]
#[test]
fn an_interrupted_password_prompt_leaves_the_terminal_as_it_was() {
    let hosts = Hosts::new("");
    hosts.generator.script("prompt", "stty -echo </dev/tty; kill -INT $PPID; exec sleep 60");
    let generator = format!("'{}' --server-via ./prompt", command().get_program().display());
    let session = format!("stty -g >before; {generator}; echo $? >status; stty -g >after");
    let mut terminal = ringbolt_testkit::python();
    terminal.args(["-c", WITH_TERMINAL, "sh", "-c", &session]).current_dir(hosts.generator.path());
    let output = terminal.output().expect("Python runs");
    let read = |name| fs::read_to_string(hosts.generator.path().join(name)).expect(name);
    assert_eq!((read("status").trim(), read("after")), ("130", read("before")), "{output:?}");
}
