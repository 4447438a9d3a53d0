//! The log says who did what: as nats-server words it, and in the same order.

use super::{Server, await_some, read_past};
use crate::harness::cluster::Kind;
use crate::harness::server::{self, scratch};
use ringbolt_needs::on_both_servers;
use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::process::Command;

const CONFIGURATION: &str = r#"
max_payload: 1000
max_connections: 3
max_control_line: 300
max_subscriptions: 2
authorization {
  users = [
    {user: joe, password: secret, permissions: {publish: "a.>", subscribe: "a.>"}}
    {user: ann, password: secret}
    {nkey: UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4}
  ]
}
"#;
const JOE: &str =
    r#"CONNECT {"user":"joe","pass":"secret","name":"my \"app\"","lang":"python3","version":"2.1"}"#;
const JOE_IS: &str = r#"cid - "v2.1:python3:my \"app\"" - "$G/user:joe""#;
const ANN: &str = r#"CONNECT {"user":"ann","pass":"secret","lang":"go"}"#;

/// What a client says, and the lines it leaves: ours, and those of nats-server where they are others.
fn conversations() -> Vec<(String, Vec<String>, Option<Vec<String>>)> {
    let line = |who: &str, words: &str| format!("[ERR] {who} - {words}");
    let ann = |words: &str| line(r#"cid - "go" - "$G/user:ann""#, words);
    let joe = |words: &str| line(JOE_IS, words);
    vec![
        (
            r#"CONNECT {"user":"joe","pass":"wrong","name":"not told"}"#.to_owned(),
            vec![line("cid", r#"authentication error - User "joe""#)],
            None,
        ),
        ("CONNECT {}".to_owned(), vec![line("cid", "authentication error")], None),
        ("PING".to_owned(), vec![line("cid", "authentication error")], None),
        (
            r#"CONNECT {"auth_token":"secret"}"#.to_owned(),
            vec![line("cid", r#"authentication error - Token "[REDACTED]""#)],
            None,
        ),
        (
            r#"CONNECT {"nkey":"UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4","sig":"AAAA"}"#
                .to_owned(),
            vec![line(
                "cid",
                r#"authentication error - Nkey "UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4""#,
            )],
            None,
        ),
        (
            format!("{JOE}\r\nPUB b 1\r\nx\r\nSUB b 1\r\nSUB b q 4\r\nPUB a.b _R_.x 1\r\nx"),
            vec![
                joe(r#"Publish Violation - Subject "b""#),
                joe(r#"Subscription Violation - Subject "b", SID 1"#),
                joe(r#"Subscription Violation - Subject "b", Queue: "q", SID 4"#),
                joe(r#"Publish Violation - Reply "_R_.x""#),
            ],
            None,
        ),
        (
            format!("{ANN}\r\nSUB a 1\r\nSUB b 2\r\nSUB c 3"),
            vec![ann("maximum subscriptions exceeded")],
            None,
        ),
        (format!("{ANN}\r\nPUB b {}", "x".repeat(400)), vec![ann("maximum control line exceeded")], None),
        (
            format!("{ANN}\r\nPUB b 2000"),
            vec![ann("maximum payload exceeded: more than 1000")],
            Some(vec![ann("maximum payload exceeded: 2000 vs 1000")]),
        ),
        (
            format!("{ANN}\r\nx CONNECT {{\"pass\":\"secret\"}}"),
            vec![ann(r#"Client parser ERROR: unknown protocol operation, proto='"x CONNECT "'"#)],
            Some(vec![ann("Client parser ERROR")]),
        ),
        (
            format!("{ANN}\r\nGET / HTTP/1.1"),
            vec![ann(r#"Client parser ERROR: unknown protocol operation, proto='"GET / HTTP/1.1"'"#)],
            Some(vec![ann("Client parser ERROR")]),
        ),
    ]
}

/// The lines about clients that a server writes about these conversations.
fn lines_of(mut server: Command) -> Vec<String> {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let (file, log) = (folder.path().join("nats.conf"), folder.path().join("log"));
    fs::write(&file, CONFIGURATION).expect("writes");
    server.args(["-a", "127.0.0.1", "-p", "-1", "-c"]).arg(&file).arg("-l").arg(&log);
    let server = server::Server::start_with_urls(scratch(), server);
    let connect = || TcpStream::connect(&server.nats).expect("it accepts");
    for (words, ..) in conversations() {
        let mut stream = connect();
        stream.write_all(format!("{words}\r\nPING\r\n").as_bytes()).expect("it takes bytes");
        let _said = read_past(&mut stream, "PONG\r\n");
    }
    let mut all = Vec::new();
    await_some("one too many", || {
        let mut stream = connect();
        // It may be refused before it has spoken.
        let _ = stream.write_all(format!("{ANN}\r\nPING\r\n").as_bytes());
        let answer = read_past(&mut stream, "PONG\r\n");
        all.push(stream);
        answer.contains("maximum connections exceeded").then_some(())
    });
    let told = |text: &str| text.contains("maximum connections exceeded").then_some(());
    await_some("the last line", || fs::read_to_string(&log).ok().as_deref().and_then(told));
    drop(server);
    let text = fs::read_to_string(&log).expect("a log");
    let lines = text.lines().filter(|line| line.contains(" - cid:"));
    lines.map(without_numbers).collect()
}

/// Without process, time, address and connection number.
fn without_numbers(line: &str) -> String {
    let (level, rest) = line.split(' ').nth(3).zip(line.split_once(" - cid:")).expect("a line of the log");
    let rest = rest.1.trim_start_matches(|letter: char| letter.is_ascii_digit());
    // Where in its buffer nats-server was, and what else that held, is chance.
    let rest = rest.split(", state=").next().expect("a beginning");
    format!("{level} cid{rest}")
}

#[on_both_servers]
fn the_log_says_who_did_what(kind: Kind) {
    let mut expected = Vec::new();
    for (_, ours, theirs) in conversations() {
        expected.extend(theirs.filter(|_| kind == Kind::Nats).unwrap_or(ours));
    }
    expected.push("[ERR] cid - maximum connections exceeded".to_owned());
    assert_eq!(lines_of(kind.on_one_shard().command()), expected);
}

/// Waits for a line about a client that says these words, and then neither speaks nor reads.
fn await_line(configuration: &str, words: &str, expected: &str) {
    let users = "authorization { timeout: 1, users: [{user: ann, password: secret}] }";
    let server = Server::start(&format!("{users}\n{configuration}"), &[]);
    let mut stream = TcpStream::connect(&server.address).expect("it accepts");
    let who = stream.local_addr().expect("an address");
    let _unless_cut = stream.write_all(words.as_bytes());
    let line = server.await_line(" - cid:");
    assert!(line.contains(&format!("[INF] {who} - cid:1 - {expected}")), "{line}");
}

#[test]
fn the_log_names_who_answers_no_ping() {
    let expected = r#""go" - "$G/user:ann" - Stale Client Connection - Closing"#;
    await_line("ping_interval: 200ms", &format!("{ANN}\r\n"), expected);
}

#[test]
fn the_log_names_who_never_says_who_it_is() {
    await_line("", "", "Authentication Timeout");
}

#[test]
fn the_log_names_who_misses_the_write_deadline() {
    let messages = format!("PUB a 60000\r\n{:60000}\r\n", "").repeat(200);
    let expected = r#""go" - "$G/user:ann" - Slow Consumer Detected: WriteDeadline of 1s exceeded with "#;
    await_line("write_deadline: 1s", &format!("{ANN}\r\nSUB a 1\r\n{messages}"), expected);
}
