//! Logins, TLS, transports and lost connections.

use crate::support::{Shell, isolated};
use ringbolt_needs::needs;

#[test]
fn logins_and_permissions_apply_over_mutual_tls() {
    let (files, key) = (Shell::start(&[]), nkeys::KeyPair::new_user());
    let user = "{user: a, password: b, permissions: {publish: open, subscribe: open}}";
    files.run(&format!("echo 'authorization {{ users: [{user}, {{nkey: {}}}] }}' >access", key.public_key()));
    files.run(&format!(r#""$SERVER" dev-certs .; printf '{}\r\n' >seed"#, key.seed().unwrap()));
    let paths = [
        ("tls-cert", "server.pem"),
        ("tls-key", "server-key.pem"),
        ("tls-ca", "ca.pem"),
        ("access", "access"),
    ];
    let flags =
        paths.map(|(flag, name)| format!("--{flag}-file={}/{name}", files.0.directory.path().display()));
    let flags = [
        &flags.each_ref().map(String::as_str)[..],
        &["--tls-verify=yes", "--log=off", "--native=127.0.0.1:0"],
    ];
    let secure = Shell::start(&flags.concat());
    let untrusting = format!("ringbolt -s {} --cert client.pem --key client-key.pem", secure.0.native);
    let ringbolt = format!("{untrusting} --ca ca.pem");
    files.run(&format!("RINGBOLT_PASSWORD=b {ringbolt} pub open x --user a"));
    files.run(&format!("{ringbolt} agents list --creds seed --inbox-prefix mine"));
    for action in ["pub closed x", "sub closed", "pub closed --lines < <(while echo; do sleep 0.05; done)"] {
        files.fails(&format!("{ringbolt} --user a --password b {action}"), 1, "may not");
    }
    files.fails(&format!("{ringbolt} pub open x --user a --password c"), 3, "ringbolt: not authorized\n");
    // A reset can overtake the server's alert.
    let anonymous = format!("ringbolt -s {} --ca ca.pem pub open x", secure.0.native);
    files.run(&format!("until [[ $({anonymous} 2>&1) = *--cert* ]]; do ((SECONDS < 30)); done"));
    files.fails(&format!("{untrusting} pub open x --creds seed"), 3, "certificate");
    files.run("RINGBOLT_USER= RINGBOLT_CREDS= ringbolt pub open x");
    files.fails("ringbolt pub open x --password b", 2, "--user");
    files.fails("ringbolt pub open x --creds missing", 2, "missing");
}

#[test]
fn local_transports_work_and_wrong_addresses_are_explained() {
    let shell = Shell::start(&["--native-unix", "socket"]);
    shell.run(r#"ringbolt pub a x -s "unix://$PWD/socket"; ringbolt pub a x -s "shm://$PWD/socket""#);
    shell.fails(r#"ringbolt pub a x -s "unix://$PWD/missing""#, 3, "missing");
}

#[test]
fn subscriber_reports_a_restart_and_continues() {
    let mut shell = Shell::start(&[]);
    let mut service = shell.listen("ringbolt reply a back -n 1");
    shell.0.restart();
    service.await_note("Reconnected");
    assert_eq!(shell.run("until ringbolt request a x; do ((SECONDS < 60)); done"), "back");
    service.exits(0);
}

#[needs(ip, namespaces)]
#[test]
fn workers_read_their_token_file_again_when_the_token_is_replaced() {
    isolated(
        r#"use() { echo "authorization { token: $1 }" >access; echo $1 >token; }
        use first; serve --access-file access --streams-directory data; server=$!
        context add saved --token-file token
        "$PROGRAM" task work flag --token-file token --command cat &
        "$PROGRAM" task work context --context saved --command cat &
        calls() {
            for name in flag context; do
                RINGBOLT_TOKEN_FILE=token prints 0 ahoy ringbolt task call $name ahoy
            done
        }
        calls; kill -INT $server; wait $server
        use second; serve --access-file access --streams-directory data; calls
        prints 2 missing ringbolt pub a x --token-file missing
        prints 2 'without --user' ringbolt pub a x --token-file token --token second"#,
    );
}
