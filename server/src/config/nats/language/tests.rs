//! How files are parsed, and the errors for invalid ones.

use super::*;
use std::collections::BTreeMap;
use std::io;

struct Given(BTreeMap<&'static str, &'static str>);

impl Surroundings for Given {
    fn file(&self, path: &Path) -> io::Result<String> {
        let text = self.0.get(path.to_str().expect("UTF-8"));
        text.map(|text| (*text).to_owned()).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn variable(&self, name: &str) -> Option<String> {
        let known = [
            ("PORT", "4333"),
            ("QUOTED", "\"4333\" # a comment"),
            ("USER", "{user: joe, password: $SECRET}"),
            ("SECRET", "a\\tb"),
            ("EMPTY", ""),
            ("TWO", "a b"),
            ("SELF", "$SELF"),
        ];
        known.into_iter().find(|(known, _)| *known == name).map(|(_, text)| text.to_owned())
    }
}

fn read_text(text: &'static str) -> Result<Vec<Entry>, Fault> {
    let files = [
        ("a.conf", text),
        ("more/b.conf", "b: 2\ninclude 'c.conf'"),
        ("more/c.conf", "{c: 3}"),
        ("x.conf", "d: $x"),
    ];
    read(Path::new("a.conf"), &Given(files.into_iter().collect()))
}

fn shown(entries: &[Entry]) -> String {
    let parts = entries.iter().map(|entry| format!("{}={}", entry.key, show(&entry.node.value)));
    parts.collect::<Vec<_>>().join(" ")
}

fn show(value: &Value) -> String {
    match value {
        Value::Text(text) => format!("{text:?}"),
        Value::Number(number) => number.to_string(),
        Value::Float(float) => format!("{float:?}"),
        Value::Bool(value) => value.to_string(),
        Value::Date => "a date".to_owned(),
        Value::List(nodes) => {
            format!("[{}]", nodes.iter().map(|node| show(&node.value)).collect::<Vec<_>>().join(" "))
        }
        Value::Block(entries) => format!("{{{}}}", shown(entries)),
    }
}

/// The expected results were observed with nats-server 2.15.1.
#[test]
fn keys_and_values_are_read_in_every_spelling() {
    for (text, meaning) in [
        ("port: 4222", "port=4222"),
        ("port = 4222", "port=4222"),
        ("port 4222 # a comment", "port=4222"),
        ("port\n\n4222", "port=4222"),
        ("port:4222\rhost:a", "port=4222 host=\"a\""),
        ("// nothing\nhost: 127.0.0.1", "host=\"127.0.0.1\""),
        ("host: a//b", "host=\"a//b\""),
        ("host: a //b", "host=\"a\""),
        ("host::1", "host=\":1\""),
        ("host:", "host=\"\""),
        ("a: 1k, b: 1kb; c: 64MB", "a=1000 b=1024 c=67108864"),
        ("a: 10s, b: -1, c: 1.5, d: -2k", "a=\"10s\" b=-1 c=1.5 d=-2000"),
        ("a: 1.50, b: 7.10", "a=1.5 b=7.1"),
        (
            "a: 12:30, b: 1e3, c: 0x10, d: 5kk, e: 1.2.3.4:5",
            "a=\"12:30\" b=\"1e3\" c=\"0x10\" d=\"5kk\" e=\"1.2.3.4:5\"",
        ),
        ("a: 2026-01-31T10:00:00Z", "a=a date"),
        ("on: yes, off: FALSE, is: oN", "on=true off=false is=true"),
        ("\"quoted key\" = \"a \\\"b\\\" \\n\\x41\"", "quoted key=\"a \\\"b\\\" \\nA\""),
        ("a: b\\tc", "a=\"b\\tc\""),
        ("p: 'as $it is\\n'", "p=\"as $it is\\\\n\""),
        ("u: nats://a:b@h:1", "u=\"nats://a:b@h:1\""),
        ("hash: $2a$11$abc", "hash=\"$2a$11$abc\""),
        ("block { a: 1\n b { c: [x, 'y z'\n 3 ] } }", "block={a=1 b={c=[\"x\" \"y z\" 3]}}"),
        ("block: {a:1}\nc:{}", "block={a=1} c={}"),
        ("{\"port\": 4222, \"a\": [\"b\", true]}", "port=4222 a=[\"b\" true]"),
        ("{a: 1} b: 2 }", "a=1 b=2"),
        ("text: (\none\n )\n)\nb: 1", "text=\"\\none\\n )\\n\" b=1"),
        ("a: 1, b: 2, a: 3", "b=2 a=3"),
        ("b { c: 1 }\n b { d: 2 }\n B: 1", "b={d=2} B=1"),
        ("", ""),
    ] {
        let entries = read_text(text).unwrap_or_else(|fault| panic!("{text}: {fault}"));
        assert_eq!(shown(&entries), meaning, "{text}");
    }
}

#[test]
fn variables_and_includes_bring_values_of_any_kind() {
    for (text, meaning) in [
        ("x = 5\n y { z: $x, x: 6, w: $x }\n v: $PORT", "x=5 y={z=5 x=6 w=6} v=4333"),
        ("x: 1\n y: $x\n x: 2\n z: $x", "y=1 x=2 z=2"),
        ("x { user: a }\n authorization $x", "x={user=\"a\"} authorization={user=\"a\"}"),
        ("a: $QUOTED\n b: $USER\n c: $EMPTY", "a=\"4333\" b={user=\"joe\" password=\"a\\tb\"} c=\"\""),
        ("x: 1\ninclude \"more/b.conf\"\nd: $b", "x=1 b=2 c=3 d=2"),
        ("a { include more/c.conf }", "a={c=3}"),
    ] {
        let entries = read_text(text).unwrap_or_else(|fault| panic!("{text}: {fault}"));
        assert_eq!(shown(&entries), meaning, "{text}");
    }
    let entries = read_text("x: 1\n y: $x\n x: 2").expect("reads");
    assert!(entries.iter().all(|entry| !entry.is_named), "the later one is named by nobody");
    assert!(read_text("x: 1\n y: $x").expect("reads")[0].is_named);
}

const DEEP: &str = "a: [[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[\n[[[[[[[[[[";

#[test]
fn what_is_wrong_is_said_with_its_line() {
    for (text, told) in [
        ("a: 1\nb: {\nc: 1", "a.conf:3: a '}' is missing"),
        ("a: [1", "a.conf:1: a ']' is missing"),
        ("a: [b, , c]", "a.conf:1: a value is missing before ','"),
        (DEEP, "a.conf:2: blocks and lists are nested more than 64 times"),
        ("\na: \"x", "a.conf:2: the closing quote is missing"),
        ("a", "a.conf:1: 'a' has no value"),
        ("a:\n1", "a.conf:1: the value of 'a' must be on the same line"),
        ("a: 1 b: 2", "a.conf:1: expected the end of the line or ',' after a value, not 'b'"),
        ("a {b: 1 c: 2}", "a.conf:1: expected the end of the line or ',' after a value, not 'c'"),
        ("a: 1.5k", "after a value, not 'k'"),
        ("a: 2026-01-31", "is read as a date: write text in quotes"),
        ("a: .5", "a number must begin with a digit"),
        ("a: \"\\q\"", "\\q is not a valid escape"),
        ("a: \"\\x4\"", "two hexadecimal digits are missing after \\x"),
        (
            "a: $NOT_SET",
            "a.conf:1: the variable $NOT_SET is set neither before this line nor in the environment",
        ),
        ("a: $TWO", "a.conf:1: in $TWO: expected the end of the line"),
        ("a: $SELF", "more than 16 nested variables"),
        ("x: 1\ninclude x.conf", "x.conf:1: the variable $x is set neither"),
        ("include nothing.conf", "nothing.conf: cannot be read"),
        ("include a.conf", "more than 16 nested includes"),
        ("a: (\nb", "a ')' on a line of its own is missing"),
    ] {
        let fault = read_text(text).expect_err(text).to_string();
        assert!(fault.contains(told), "{text}: {fault}");
    }
}
