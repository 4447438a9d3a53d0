//! The help, the man page, completions and the generated reference page.

use crate::support::PROGRAM;
use ringbolt_testkit::reference::{CommandPage, check_page};
use std::process::Command;

fn run(words: &str) -> String {
    let mut program = Command::new(PROGRAM);
    let output = program.args(words.split(' ').skip(1)).env_clear().env("RINGBOLT_TOKEN", "hidden").output();
    assert!(output.as_ref().unwrap().status.success(), "{words}: {output:?}");
    String::from_utf8(output.unwrap().stdout).unwrap()
}

fn add_help(page: &mut CommandPage, command: &str) {
    let help = run(&format!("{command} --help"));
    assert!(!help.contains("hidden"), "the help of {command} shows a secret");
    page.add(command, &help);
    let rows = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    // A long description continues on lines with a deeper indent.
    let rows = rows.filter(|row| !row.starts_with("   "));
    for name in rows.map_while(|row| row.split_whitespace().next()).filter(|name| *name != "help") {
        add_help(page, &format!("{command} {name}"));
    }
}

#[test]
fn command_reference_page_is_current() {
    let mut page =
        CommandPage::new(&["-h, --help", "--json", "For the connection flags", "For the admin flags"]);
    add_help(&mut page, "ringbolt");
    check_page("ringbolt.md", "ringbolt", &page.markdown());
}

#[test]
fn released_flags_are_accepted() {
    let recorded = include_str!("fixtures/0.6.0/flags.txt");
    ringbolt_testkit::released::assert_flags_accepted(|| Command::new(PROGRAM), recorded);
}

#[test]
fn man_page_and_completions_cover_subcommands() {
    assert!(run("ringbolt man").contains("RINGBOLT KV PUT"));
    for shell in ["bash", "zsh", "fish"] {
        assert!(run(&format!("ringbolt completions {shell}")).contains("revision"), "{shell}");
    }
}
