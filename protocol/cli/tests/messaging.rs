//! `pub`, `sub`, `request` and `reply`, and how they read and print data.

use crate::support::{Shell, objects};
use ringbolt_needs::needs;
use serde_json::json;

#[test]
fn subscriber_prints_what_was_published() {
    let shell = Shell::start(&[]);
    let [text, raw, json] =
        ["", "--raw", "--json"].map(|flag| shell.listen(&format!("ringbolt sub 'a.*' -n 1 {flag}")));
    shell.run("ringbolt pub a.b -3.5 -H 'Unit: °C' -H Unit:x:y --priority high --reply back");
    assert_eq!(text.exits(0), "a.b -3.5\n  Unit: °C\n  Unit: x:y\n");
    assert_eq!(raw.exits(0), "-3.5\n");
    let expected = json!({"subject": "a.b", "payload": "-3.5", "headers": {"Unit": ["°C", "x:y"]},
        "priority": "high", "reply": "back", "compression": "none"});
    assert_eq!(objects(&json.exits(0)), [expected]);
}

#[test]
fn lines_are_published_in_order_up_to_the_first_bad_one() {
    let shell = Shell::start(&["--payload-bytes-max", "1KiB"]);
    let lines = shell.listen("ringbolt sub a --raw -n 5");
    assert_eq!(shell.json(r"printf '\xef\xbb\xbf1\r\n\n2' | ringbolt pub a --lines")[0]["published"], 3);
    shell.fails(r"printf '3\n%1025s\nlater\n' >in; ringbolt pub a --lines --file in", 2, "line 2 exceeds");
    shell.run(r"printf '%1024s\r\n' | ringbolt pub a --lines");
    assert_eq!(lines.exits(0), format!("1\n\n2\n3\n{:1024}\n", ""));
}

#[test]
fn requests_carry_any_bytes_and_survive_a_message_without_reply_subject() {
    let shell = Shell::start(&[]);
    let echo = shell.listen("ringbolt reply echo --echo -q all -n 3 >/dev/null");
    shell.run("ringbolt pub echo stray");
    shell.run("head -c 100000 /dev/urandom >in; ringbolt request echo --file in | cmp - in");
    assert_eq!(shell.json(r"ringbolt request echo $'\xff'")[0]["payload_base64"], "/w==");
    assert_eq!(shell.run("ringbolt request echo '' --deadline 1h"), "");
    echo.exits(0);
}

#[needs(script)]
#[test]
fn control_characters_never_reach_a_terminal() {
    let shell = Shell::start(&[]);
    let echo = shell.listen("ringbolt reply echo --echo -n 2");
    let on_terminal = |flag| {
        shell
            .run(&format!("script -qec '\"$PROGRAM\" request echo --file in --timeout 60s {flag}' /dev/null"))
    };
    shell.run(r"printf 'é\e[2J\xc2\x9b\xe2\x80\xae\r\nx' >in");
    assert!(on_terminal("--json").contains(r"é\u001b[2J\u009b\u202e\r\nx"));
    shell.run(r"printf '\x9b' >>in");
    assert!(on_terminal("").ends_with("é\\u{1b}[2J\\u{9b}\\u{202e}\\r\r\nx\\x9b\r\n"));
    assert_eq!(echo.exits(0).lines().last(), Some(r"echo é\u{1b}[2J\u{9b}\u{202e}\r\nx\x9b"));
}

#[test]
fn tag_characters_are_escaped_in_listings_and_exact_in_raw_output() {
    let shell = Shell::start(&[]);
    let listeners = ["", "--json", "--raw"].map(|flag| shell.listen(&format!("ringbolt sub a -n 1 {flag}")));
    shell.run("ringbolt pub a 'x\u{e0041}'");
    let [listed, json, raw] = listeners.map(|listener| listener.exits(0));
    assert_eq!([listed.as_str(), raw.as_str()], ["a x\\u{e0041}\n", "x\u{e0041}\n"]);
    assert!(json.contains(r#""x\udb40\udc41""#), "{json}");
}

#[test]
fn jobs_are_acknowledged_only_once_printed() {
    let shell = Shell::start(&[]);
    // The second job is delivered only after the first is acknowledged.
    let worker = shell.listen("ringbolt sub jobs -q 'w;ack;inflight=1' --ack --raw -n 2");
    shell.run("seq 2 | ringbolt pub jobs --lines");
    assert_eq!(worker.exits(0), "1\n2\n");
    shell.run("ringbolt stream add S s --retention workqueue; ringbolt stream pub s job");
    shell.fails("ringbolt stream consume S c >/dev/full", 1, "cannot write");
    assert_eq!(shell.run("ringbolt stream get S 1"), "job");
}

#[test]
fn failures_have_a_reason_and_an_exit_status() {
    let shell = Shell::start(&[]);
    for (line, status, reason) in [
        ("ringbolt pub 'a b' x", 2, "a b"),
        ("ringbolt sub a..b", 2, "a..b"),
        ("ringbolt pub a x -H nocolon", 2, "NAME:VALUE"),
        (r"ringbolt pub a x -H $'A:b\r\nC:d'", 2, "header"),
        ("ringbolt pub a --file missing", 2, "cannot read missing"),
        ("ringbolt pub a </dev/zero", 2, "exceeds"),
        (r"printf '\xff\xfea\0\n\0' | ringbolt pub a --lines", 2, "UTF-16"),
        ("ringbolt sub a --idle 5", 2, "with a unit"),
        ("ringbolt --json sub a --raw", 2, "--raw"),
        ("ringbolt sub a -n 1 --idle 10ms", 4, "only 0 of 1"),
        ("ringbolt request nobody x --json", 5, r#""status":5"#),
        ("ringbolt pub a x >/dev/full", 1, "cannot write"),
        // bash's `wait` can fail if the reader has ended already, so the loop waits for the pipe to break.
        ("exec 3> >(true); while (echo >&3) 2>&-; do sleep 0.01; done; ringbolt pub a x >&3", 141, ""),
    ] {
        shell.fails(line, status, reason);
    }
    assert_eq!(shell.run("ringbolt sub a --idle 10ms"), "");
}
