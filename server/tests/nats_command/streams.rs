//! Streams in a real process: their settings, their directory, and what monitoring says of them.

use super::options::verdict;
use super::{PING, Server, await_some, command, finished, json, monitored_with, read_past};
use crate::harness::server::program;
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Stdio;

struct Store(tempfile::TempDir);

impl Store {
    fn new() -> Store {
        Store(tempfile::tempdir().expect("a temporary directory"))
    }

    fn path(&self) -> &str {
        self.0.path().to_str().expect("UTF-8")
    }

    fn start(&self, configuration: &str) -> (Server, String) {
        monitored_with(configuration, &["-js", "-sd", self.path()])
    }

    fn files(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let entries = self.0.path().join("jetstream").read_dir().expect("it was made").flatten();
        entries.map(|entry| (entry.path(), fs::read(entry.path()).expect("a file"))).collect()
    }

    /// Whether `streams ACTION` succeeds.
    fn passes(&self, action: &str) -> bool {
        let mut command = program();
        command.args(["streams", action, self.path()]).output().expect("it runs").status.success()
    }
}

fn request_as(user: &str, server: &Server, subject: &str, payload: &str) -> Value {
    let mut stream = TcpStream::connect(&server.address).expect("it accepts");
    let hello = json!({ "user": user, "pass": user, "verbose": false });
    write!(stream, "CONNECT {hello}\r\nSUB r 1\r\nPUB {subject} r {}\r\n{payload}\r\n", payload.len())
        .expect("it takes bytes");
    read_past(&mut stream, "MSG r 1");
    read_past(&mut stream, "\r\n");
    read_past(&mut stream, "\r\n").parse().expect("an answer in JSON")
}

fn request(server: &Server, subject: &str, payload: &str) -> Value {
    request_as("a", server, subject, payload)
}

fn create(server: &Server, name: &str) -> Value {
    request(server, &format!("$JS.API.STREAM.CREATE.{name}"), &json!({ "name": name }).to_string())
}

fn messages(server: &Server) -> Value {
    request(server, "$JS.API.STREAM.INFO.S", "")["state"]["messages"].take()
}

fn await_trouble(address: &str, words: &str) {
    await_some(words, || {
        Some(super::http::get(address, "/healthz"))
            .filter(|page| page.status == 503 && page.body.contains(words))
    });
}

#[test]
fn what_was_acknowledged_outlasts_a_kill_a_stop_and_a_change_of_the_sync_policy() {
    let store = Store::new();
    for (round, sync) in ["always", "os", "\"1s\"", "always", "always"].into_iter().enumerate() {
        let (mut server, _) = store.start(&format!("jetstream {{ sync_interval: {sync} }}"));
        create(&server, "S");
        assert_eq!(messages(&server), round);
        assert_eq!(request(&server, "S", "abc")["seq"], round + 1);
        assert_eq!(request(&server, "$JS.API.STREAM.MSG.GET.S", r#"{"seq":1}"#)["message"]["data"], "YWJj");
        if round == 2 {
            server.tell("term");
            assert!(server.await_exit().success());
        }
    }
}

#[test]
fn a_second_server_waits_for_the_directory_until_the_first_has_gone() {
    let store = Store::new();
    let first = store.start("");
    let mut second = command(&["-a", "127.0.0.1", "-p", "-1", "--shards", "1", "-js", "-sd", store.path()]);
    let mut second = super::Running(second.stderr(Stdio::piped()).spawn().expect("it starts"));
    let mut lines = BufReader::new(second.0.stderr.take().expect("piped")).lines().map_while(Result::ok);
    assert!(
        lines
            .find(|line| !line.contains("using epoll") && !line.contains("open-file limit"))
            .is_some_and(|line| line.contains("is in use: waiting"))
    );
    drop(first);
    let rest: String = lines.take_while(|line| !line.contains("Server is ready")).collect();
    assert!(rest.contains("a sync of this disk takes") && rest.contains("Listening for"), "{rest}");
}

#[test]
fn a_directory_with_streams_of_nats_server_is_refused() {
    let store = Store::new();
    fs::create_dir_all(store.0.path().join("jetstream/$G/streams/S/msgs")).expect("it is made");
    let (code, _, stderr) = finished(&["-a", "127.0.0.1", "-p", "-1", "-js", "-sd", store.path()]);
    assert!(code == Some(1) && stderr.contains("holds streams of nats-server"), "{stderr}");
}

#[test]
fn a_store_dir_that_names_the_jetstream_directory_of_nats_server_is_refused() {
    let store = Store::new();
    let theirs = format!("{}/jetstream", store.path());
    fs::create_dir_all(format!("{theirs}/$G/streams/S/msgs")).expect("it is made");
    let mut server = command(&["-a", "127.0.0.1", "-p", "-1", "-js", "-sd", &theirs]);
    let mut server = super::Running(server.stderr(Stdio::piped()).spawn().expect("it runs"));
    let log = BufReader::new(server.0.stderr.take().expect("a pipe"));
    let lines = log.lines().map_while(Result::ok);
    let log: String = lines.take_while(|line| !line.contains("Server is ready")).collect();
    assert!(log.contains("`ringbolt migrate`"), "{log}");
    assert_eq!(server.0.wait().expect("a child").code(), Some(1));
    assert!(!store.0.path().join("jetstream/jetstream").exists());
}

#[test]
fn extending_the_streams_of_a_hub_is_refused() {
    let file = "jetstream { extension_hint: will_extend }";
    let (is_valid, words) = verdict(file, &[]);
    assert!(!is_valid && words.contains("extension_hint is not supported"), "{words}");
    assert!(verdict(file, &["--ignore=extension_hint"]).0);
    assert!(verdict("jetstream { extension_hint: no_extend }", &[]).0);
}

#[test]
fn a_damaged_log_is_reported_and_left_as_it_is_until_it_is_repaired() {
    let store = Store::new();
    assert!(!store.passes("check"), "nothing is there");
    let (server, _) = store.start("");
    create(&server, "S");
    for payload in ["first", "rotten", "third", "fourth"] {
        request(&server, "S", payload);
    }
    drop(server);
    assert!(store.passes("check"));
    for (path, mut bytes) in store.files() {
        if let Some(place) = bytes.windows(6).position(|word| word == b"rotten") {
            bytes[place] ^= 1;
            fs::write(path, bytes).expect("writes");
        }
    }
    let before = store.files();
    assert!(!store.passes("check"));
    let (server, address) = store.start("");
    await_trouble(&address, "damaged");
    assert_eq!(json(&address, "/healthz?js-server-only=true")["status"], "ok");
    assert!(request(&server, "S", "refused")["error"].is_object());
    drop(server);
    assert!(store.files() == before);
    assert!(store.passes("repair") && store.passes("check"));
    let (server, address) = store.start("");
    await_trouble(&address, "lost stream messages: 1");
    assert_eq!((messages(&server), request(&server, "S", "fifth")["seq"].take()), (json!(3), json!(5)));
    drop(server);
    let (segment, _) = store
        .files()
        .into_iter()
        .find(|(path, _)| path.extension().is_some_and(|kind| kind == "segment"))
        .expect("a segment");
    fs::remove_file(segment).expect("removes");
    assert!(!store.passes("check"), "messages cannot be read");
}

const ACCOUNTS: &str = "
    jetstream { domain: hub, max_file: \"1G\", max_mem: 1MB, limits { max_ack_pending: 7 } }
    accounts {
        A { jetstream { max_streams: 1 }, users: [{ user: a, password: a }] }
        B { jetstream: disabled, users: [{ user: b, password: b }] }
        $SYS { users: [{ user: s, password: s }] }
    }";

#[test]
fn monitoring_shows_accounts_streams_and_consumers() {
    let store = Store::new();
    let (server, address) = store.start(ACCOUNTS);
    create(&server, "S");
    request(&server, "S", "abc");
    request(&server, "$JS.API.CONSUMER.CREATE.S.C", r#"{"stream_name":"S","config":{"durable_name":"C"}}"#);
    let page = await_some("the count", || {
        Some(json(&address, "/jsz?consumers=1")).filter(|page| page["messages"] == 1 && page["storage"] != 0)
    });
    let stream = &page["account_details"][0]["stream_detail"][0];
    assert_eq!([&page["accounts"], &page["streams"], &page["consumers"]], [1, 1, 1], "{page}");
    assert_eq!(
        [&stream["name"], &stream["consumer_detail"][0]["name"], &page["config"]["domain"]],
        ["S", "C", "hub"]
    );
    assert!(stream["config"].is_null() && json(&address, "/jsz")["account_details"].is_null());
    let varz = &json(&address, "/varz")["jetstream"];
    assert_eq!([&varz["config"]["max_storage"], &varz["limits"]["max_ack_pending"]], [1 << 30, 7]);
    assert_eq!(varz["stats"]["storage"], stream["state"]["bytes"]);
    for (name, has_streams) in [("A", true), ("B", false), ("$G", false), ("$SYS", false)] {
        let page = json(&address, &format!("/accountz?acc={name}"));
        assert_eq!(page["account_detail"]["jetstream_enabled"], has_streams, "{name}");
        let options = r#"{"streams":true,"config":true,"account":"A","domain":"hub"}"#;
        let told = request_as("s", &server, &format!("$SYS.REQ.ACCOUNT.{name}.JSZ"), options);
        assert_eq!(told["data"]["stream_detail"][0]["config"]["name"] == "S", has_streams, "{told}");
    }
}

#[test]
fn a_reload_changes_what_accounts_may_have_and_names_what_needs_a_start() {
    let store = Store::new();
    let (server, _) = store.start(ACCOUNTS);
    let refusals = || {
        [create(&server, "T"), request_as("b", &server, "$JS.API.INFO", "")]
            .map(|answer| answer["error"]["err_code"].as_u64())
    };
    create(&server, "S");
    assert_eq!(refusals(), [Some(10027), Some(10039)]);
    let changed =
        ACCOUNTS.replace("streams: 1", "streams: 2").replace("disabled", "enabled").replace("1G", "2G");
    fs::write(server.path("nats.conf"), changed).expect("writes");
    server.tell("reload");
    server.await_line("max_file changed, but takes effect only after a restart");
    assert_eq!(refusals(), [None, None]);
}

#[test]
fn flags_switch_off_the_streams_of_the_file() {
    let store = Store::new();
    let file = format!("jetstream: enabled, store_dir: \"{}\"", store.path());
    for (flags, is_on) in [(&["-js", "--ignore=jetstream"][..], false), (&["-js=false"], false), (&[], true)]
    {
        let info = Server::start(&file, flags).converse(PING, "\r\n");
        assert_eq!(
            [info.contains("\"jetstream\":true"), store.0.path().join("jetstream").exists()],
            [is_on; 2]
        );
    }
}

#[test]
fn what_streams_cannot_be_started_with_is_named() {
    for (text, told) in [
        ("jetstream { max_memory: 1G }", "unknown field \"max_memory\""),
        ("jetstream { key: \"\" }", "is empty"),
        ("jetstream { key: abc, cipher: des }", "takes aes or chachapoly"),
        ("jetstream { cipher: aes }", "needs a key"),
        ("jetstream { prev_key: abc }", "needs a key"),
        ("jetstream { domain: \"a.b\" }", "'a.b' is not a valid domain"),
        ("jetstream { sync: often }", "sync takes a time"),
        ("jetstream { max_file: much }", "max_file: 'much' is not a size"),
        ("jetstream: perhaps", "jetstream takes enabled, disabled or a block"),
        ("store_dir: a, jetstream { store_dir: b }", "store_dir is set twice"),
        ("accounts { $SYS { jetstream: true } }", "cannot be enabled for the system account"),
    ] {
        let (is_valid, words) = verdict(text, &[]);
        assert!(!is_valid && words.contains(told), "{text}: {words}");
    }
    assert!(verdict("jetstream {}", &["--capture_directory=a"]).1.contains("captures do not work"));
}

#[test]
fn check_finds_a_store_one_level_above_the_given_path() {
    use crate::harness::server::{Server, program, scratch};
    let store = scratch();
    let mut server =
        Server::start_in(scratch(), program(), &["--streams-directory", &store.path().to_string_lossy()]);
    server.signal("TERM");
    assert!(server.await_exit().success());
    let output = program().args(["streams", "check"]).arg(store.path().join("jetstream")).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
}
