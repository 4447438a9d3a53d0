//! Who gets in by what stands in the file. All as nats-server 2.15.1 does it.

use super::{Server, finished, read_past};
use std::io::Write;
use std::net::TcpStream;

/// Whether a client with these options gets in.
fn enters(server: &Server, options: &str) -> bool {
    let mut stream = TcpStream::connect(&server.address).expect("it accepts");
    let hello = format!("CONNECT {{\"verbose\":false{options}}}\r\nPING\r\n");
    stream.write_all(hello.as_bytes()).expect("it takes bytes");
    read_past(&mut stream, "PONG\r\n").ends_with("PONG\r\n")
}

fn of(user: &str) -> String {
    format!(",\"user\":\"{user}\",\"pass\":\"{user}\"")
}

const A: &str = "{user: a, password: a}";
const B: &str = "{user: b, password: b}";

#[test]
fn who_only_named_who_may_watch_the_server_lets_everyone_else_in() {
    for (configuration, unnamed) in [
        (format!("accounts {{ SYS {{ users: [{A}] }} }}\nsystem_account: SYS"), true),
        (format!("system_account: SYS\naccounts {{ SYS {{ users: [{A}] }} }}"), true),
        (format!("accounts {{ $SYS {{ users: [{A}] }} }}"), true),
        (format!("accounts {{ SYS {{ users: [{A}] }}, APP {{}} }}\nsystem_account: SYS"), false),
        (
            format!("accounts {{ SYS {{ users: [{A}] }}, APP {{ users: [{B}] }} }}\nsystem_account: SYS"),
            false,
        ),
        (format!("accounts {{ APP {{ users: [{A}] }} }}"), false),
        (format!("accounts {{ $SYS {{ users: [{A}] }} }}\nauthorization {{ users: [] }}"), false),
        (format!("authorization {{ timeout: 2 }}\naccounts {{ $SYS {{ users: [{A}] }} }}"), false),
        ("authorization { token: \"\" }".to_owned(), true),
        ("authorization { users: [] }".to_owned(), true),
    ] {
        let server = Server::start(&configuration, &[]);
        assert_eq!(enters(&server, ""), unnamed, "{configuration}");
        if configuration.contains(A) {
            assert!(enters(&server, &of("a")), "{configuration}");
            assert!(!enters(&server, ",\"user\":\"a\",\"pass\":\"x\""), "{configuration}");
            assert!(!enters(&server, ",\"user\":\"\",\"pass\":\"x\""), "{configuration}");
        }
    }
}

#[test]
fn of_two_blocks_the_later_counts() {
    for configuration in [
        format!("authorization {{ users: [{A}] }}\nauthorization {{ users: [{B}] }}"),
        format!("authorization {{ token: t }}\nauthorization {{ users: [{B}] }}"),
        format!("authorization {{ users: [{A}]\nusers: [{B}] }}"),
        format!("accounts {{ X {{ users: [{A}] }} }}\naccounts {{ Y {{ users: [{B}] }} }}"),
        format!("accounts {{ X {{ users: [{A}] }}\nX {{ users: [{B}] }} }}"),
    ] {
        let server = Server::start(&configuration, &[]);
        assert!(enters(&server, &of("b")), "{configuration}");
        assert!(!enters(&server, &of("a")), "{configuration}");
        assert!(!enters(&server, ",\"auth_token\":\"t\""), "{configuration}");
    }
}

#[test]
fn users_that_contradict_each_other_are_refused() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("a.conf");
    let twice = "user 'a' is defined twice";
    let list = "a single user or token conflicts with a list of users";
    let accounts = "a single user or token conflicts with account users";
    for (text, told) in [
        (format!("authorization {{ users: [{A}\n{A}] }}"), twice),
        (format!("accounts {{ X {{ users: [{A}] }}\nY {{ users: [{A}] }} }}"), twice),
        (format!("accounts {{ X {{ users: [{A}] }} }}\nauthorization {{ users: [{A}] }}"), twice),
        (format!("authorization {{ token: t, users: [{A}] }}"), list),
        (format!("authorization {{ user: z, password: z, users: [{A}] }}"), list),
        ("authorization { user: z, password: z, token: t }".to_owned(), "both a user and a token"),
        (format!("authorization {{ token: t }}\naccounts {{ X {{ users: [{A}] }} }}"), accounts),
        (format!("accounts {{ X {{ users: [{A}] }} }}\nauthorization {{ user: z, password: z }}"), accounts),
        ("authorization { users: [{user: \"\", password: a}] }".to_owned(), "must not be empty"),
        (format!("authorization {A}\nno_auth_user: a"), "user 'a' is not defined"),
        ("authorization { default_permissions: {publish: \"a q\"} }".to_owned(), "cannot have a queue"),
        (format!("accounts {{ $G {{ users: [{A}] }} }}"), "$G is reserved"),
        (format!("accounts {{ X {{ users: [{A}] }} }}\nsystem_account: SYS"), "account 'SYS' is not defined"),
    ] {
        std::fs::write(&file, &text).expect("writes");
        let (code, _, stderr) = finished(&["-t", "-c", file.to_str().expect("UTF-8")]);
        assert!(code == Some(2) && stderr.contains(told) && stderr.contains("a.conf:"), "{text}: {stderr}");
    }
}

#[test]
fn who_may_come_only_where_this_server_does_not_listen_does_not_come_in() {
    let user = |name: &str, ways: &str| {
        format!("{{user: {name}, password: {name}, allowed_connection_types: {ways}}}")
    };
    let users = [user("a", "[STANDARD]"), user("b", "[WEBSOCKET, MQTT]"), user("c", "standard")].join(", ");
    let server = Server::start(&format!("authorization {{ users: [{users}] }}"), &[]);
    assert_eq!(["a", "b", "c"].map(|name| enters(&server, &of(name))), [true, false, true]);
}

#[test]
fn no_number_of_responses_is_one_and_less_is_any() {
    for (responses, refused) in [("max: 0, expires: \"0s\"", 2), ("max: 2", 1), ("max: -1, ttl: \"-1s\"", 0)]
    {
        let rights = format!("permissions: {{publish: ask, allow_responses: {{{responses}}}}}");
        let server =
            Server::start(&format!("authorization {{ users: [{{user: a, password: a, {rights}}}] }}"), &[]);
        let asked =
            format!("CONNECT {{\"verbose\":false{}}}\r\nSUB ask 1\r\nPUB ask reply 0\r\n\r\n", of("a"));
        let heard = server.converse(&(asked + &"PUB reply 0\r\n\r\n".repeat(3) + "PING\r\n"), "PONG\r\n");
        assert_eq!(heard.matches("-ERR").count(), refused, "{responses}: {heard}");
    }
}

#[test]
fn a_flag_takes_the_place_of_its_own_entry_and_of_no_other() {
    let claims = ["", "a/", "f/", "a/a", "a/f", "f/a", "f/f", "token"];
    for (entries, flags, right) in [
        ("user: f", "--pass f", "f/f"),
        ("user: a, password: a", "--user f", "f/a"),
        ("password: a", "--user f", "f/a"),
        ("user: a, password: a", "--pass f", "a/f"),
        ("users: [{user: a, password: a}]", "--user f --pass f", "a/a"),
        ("token: token", "--user f --pass f", "token"),
        ("user: a, password: a", "--auth token", "token"),
    ] {
        let flags: Vec<&str> = flags.split(' ').collect();
        let server = Server::start(&format!("authorization {{ {entries} }}"), &flags);
        let is_let_in = |claim: &&str| match claim.split_once('/') {
            Some((user, pass)) => enters(&server, &format!(",\"user\":{user:?},\"pass\":{pass:?}")),
            None => enters(&server, &format!(",\"auth_token\":{claim:?}")),
        };
        assert_eq!(claims.into_iter().filter(is_let_in).collect::<Vec<_>>(), [right], "{entries} {flags:?}");
    }
}

#[test]
fn a_guest_that_may_come_only_by_websocket_does_not_come_here() {
    let users = "users: [{user: a, allowed_connection_types: [WEBSOCKET]}]";
    for block in [format!("authorization {{ {users} }}"), format!("accounts {{ $SYS {{ {users} }} }}")] {
        assert!(!enters(&Server::start(&format!("{block}\nno_auth_user: a"), &[]), ""), "{block}");
    }
}
