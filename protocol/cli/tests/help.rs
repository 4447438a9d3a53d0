//! The help, the man page, completions and the generated reference page.

use crate::support::PROGRAM;
use std::process::Command;

fn run(words: &str) -> String {
    let mut program = Command::new(PROGRAM);
    let output = program.args(words.split(' ').skip(1)).env_clear().env("RINGBOLT_TOKEN", "hidden").output();
    assert!(output.as_ref().unwrap().status.success(), "{words}: {output:?}");
    String::from_utf8(output.unwrap().stdout).unwrap()
}

fn sections(command: &str) -> String {
    let help = run(&format!("{command} --help"));
    let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
    let rows = lines.iter().skip_while(|line| **line != "Commands:").skip(1);
    let names = rows.map_while(|row| row.split_whitespace().next()).filter(|name| *name != "help");
    let level = if command.split(' ').count() > 2 { "###" } else { "##" };
    let mut text = format!("\n{level} {command}\n\n```text\n{}\n```\n", lines.join("\n"));
    text.extend(names.map(|name| sections(&format!("{command} {name}"))));
    text
}

#[test]
fn command_reference_page_is_current() {
    const MARKER: &str = "<!-- generated from ringbolt -->\n";
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/ringbolt.md");
    let (page, expected) = (std::fs::read_to_string(path).unwrap(), sections("ringbolt"));
    let (head, found) = page.split_once(MARKER).unwrap();
    assert!(!expected.contains("hidden"), "the help shows a secret");
    if std::env::var_os("RINGBOLT_BLESS").is_some() {
        return std::fs::write(path, [head, MARKER, &expected].concat()).unwrap();
    }
    assert!(found == expected, "{path} is stale: run RINGBOLT_BLESS=1 cargo test reference_page");
}

#[test]
fn released_flags_are_accepted() {
    let recorded =
        concat!(include_str!("fixtures/0.2.0/flags.txt"), include_str!("fixtures/0.3.0/flags.txt"));
    ringbolt_testkit::released::assert_flags_accepted(|| Command::new(PROGRAM), recorded);
}

#[test]
fn man_page_and_completions_cover_subcommands() {
    assert!(run("ringbolt man").contains("RINGBOLT KV PUT"));
    for shell in ["bash", "zsh", "fish"] {
        assert!(run(&format!("ringbolt completions {shell}")).contains("revision"), "{shell}");
    }
}
