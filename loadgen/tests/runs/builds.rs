//! Figures of the demo build are marked wherever they are shown or saved.

use crate::comparing::template;
use crate::support::{command, loadgen};
use ringbolt_loadgen::builds::{Builds, OWN};
use ringbolt_loadgen::output::{table, write_all};
use ringbolt_loadgen::result::RunResult;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::{fs, thread};
use tempfile::TempDir;

const MARK: &str = "demo build";

/// A server that greets with `info` and answers pings. Returns its address.
fn mock(info: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            thread::spawn(move || {
                (&socket).write_all(format!("INFO {info}\r\n").as_bytes())?;
                let lines = BufReader::new(&socket).split(b'\n').map_while(Result::ok);
                lines.filter(|line| line == b"PING\r").try_for_each(|_| (&socket).write_all(b"PONG\r\n"))
            });
        }
    });
    address
}

#[test]
fn run_records_the_build_in_the_greeting_of_its_server() {
    for (info, build) in [
        (r#"{"ringbolt":"0.5.0+demo"}"#, "demo"),
        (r#"{"ringbolt":"0.5.0","server_name":"a+demo"}"#, "release"),
        (r#"{"server_name":"ringbolt"}"#, "unknown"),
    ] {
        let out = TempDir::new().expect("a directory");
        let flags = "--dialect nats --workload sink --closed -p 1 -d 50ms --warm-up 10ms --out .".split(' ');
        let output = command().args(flags).args(["--address", &mock(info)]).current_dir(&out).output();
        let run = RunResult::load(&out.path().join("run.json")).unwrap_or_else(|_| panic!("{output:?}"));
        assert_eq!(run.builds, Builds { generator: OWN.to_owned(), server: build.to_owned() });
        assert_eq!(table(&run).contains("demo build of the server"), build == "demo");
    }
}

#[test]
fn compare_warns_of_different_builds_in_every_format() {
    let directory = TempDir::new().expect("a directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    let is_marked = |name: &str| fs::read_to_string(path(name)).expect(name).contains(MARK);
    for build in ["demo", "release", "unknown"] {
        let builds = Builds { generator: build.to_owned(), server: build.to_owned() };
        write_all(path(build).as_ref(), &RunResult { builds, ..template() }).expect("it is written");
        assert_eq!(is_marked(&format!("{build}/report.html")), build == "demo");
    }
    for (sides, differ) in [
        (["release", "demo"], true),
        (["demo", "unknown"], true),
        (["demo", "demo"], false),
        (["unknown", "unknown"], false),
        (["unknown", "release"], false),
    ] {
        for format in ["json", "hlog", "hgrm"] {
            let [before, after] = sides.map(|side| path(&format!("{side}/run.{format}")));
            let text = loadgen(&["compare", &before, &after, "--html", &path("page")]).stdout;
            assert_eq!(text.contains("warning: the builds differ"), differ, "{text}");
            assert_eq!([text.contains(MARK), is_marked("page")], [sides.contains(&"demo"); 2], "{text}");
        }
    }
}

#[test]
fn other_commands_mark_what_they_print_and_save() {
    for (arguments, files) in [
        ("tasks saturated -d 50ms --warm-up 10ms -o .", &["tasks.json", "waiting.hgrm"][..]),
        ("sweep --from 5k --to 6k --steps 2 -d 300ms --warm-up 10ms -o .", &["sweep.json", "index.html"]),
        ("peers --rows request --rounds 1 -d 50ms --warm-up 10ms -o .", &["peers.json", "index.html"]),
        ("crowd -n 1 --hold 1ms", &[]),
    ] {
        let out = TempDir::new().expect("a directory");
        let output = command().args(arguments.split(' ')).current_dir(&out).output().expect("it runs");
        assert_eq!(String::from_utf8_lossy(&output.stdout).contains(MARK), OWN == "demo", "{output:?}");
        for file in files {
            let text = fs::read_to_string(out.path().join(file)).expect(file);
            let marks = [MARK, r#""generator": "demo""#, "generator demo"];
            assert_eq!(marks.iter().any(|mark| text.contains(mark)), OWN == "demo", "{arguments}: {file}");
        }
    }
}
