//! The help, the man page and shell completions.

use ringbolt_server::cli::command;
use ringbolt_server::config::settings::{SETTINGS, TOPICS};
use ringbolt_testkit::server_program;
use std::process::Command;

/// Standard output and standard error of a successful command.
fn run(arguments: &str) -> [String; 2] {
    let output =
        Command::new(server_program()).env_clear().args(arguments.split(' ')).output().expect("it runs");
    assert!(output.status.success(), "{arguments}: {output:?}");
    [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("UTF-8"))
}

#[test]
fn short_help_fits_one_screen() {
    let [help, _] = run("-h");
    assert!(help.contains("--nats") && help.lines().count() <= 34, "{help}");
    assert!(help.lines().all(|line| line.len() <= 80), "{help}");
}

#[test]
fn long_help_lists_each_setting_under_its_topic() {
    let [help, _] = run("--help");
    let mut rest = help.as_str();
    for topic in TOPICS {
        let flags = topic.settings.iter().map(|setting| format!("  --{} <", setting.flag()));
        for text in [format!("\n{}:\n", topic.title)].into_iter().chain(flags) {
            rest = rest.split_once(&text).unwrap_or_else(|| panic!("{text} is missing or misplaced")).1;
        }
    }
}

#[test]
fn subcommands_accept_every_setting_without_listing_it() {
    let flags: Vec<String> = SETTINGS.iter().map(|setting| format!("--{} x", setting.flag())).collect();
    let flags = flags.join(" ") + " --config x";
    for line in [
        "check-config",
        "print-config",
        "check-host",
        "dlq show 0-1",
        "keys user --publish a --publish b dir ann",
        "audit verify --key key log",
        "streams check dir",
        "dev-certs dir",
        "replay file",
    ] {
        let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
        for parts in [[&flags, first, rest], [first, &flags, rest], [first, rest, &flags]] {
            let words = [server_program().to_str().expect("UTF-8")]
                .into_iter()
                .chain(parts.into_iter().flat_map(str::split_whitespace));
            let matches = command().try_get_matches_from(words).expect(line);
            let (_, matches) = matches.subcommand().expect("a subcommand");
            assert!(SETTINGS.iter().all(|setting| matches.contains_id(setting.key)), "{line}");
        }
        let [help, _] = run(&format!("{line} --help"));
        assert!(help.contains(first) && !help.contains("--shards"), "{help}");
    }
}

#[test]
fn a_setting_that_has_no_effect_causes_a_warning() {
    assert!(run("man --log-file x")[1].contains("--log-file has no effect on `man`"));
    assert_eq!(run("man")[1], "");
}

#[test]
fn man_page_and_completions_cover_settings_and_subcommands() {
    for arguments in ["man", "completions bash", "completions zsh", "completions fish"] {
        let text = run(arguments)[0].replace("\\-", "-");
        for flag in SETTINGS.iter().map(|setting| setting.flag()).chain(["checkpoints".to_owned()]) {
            assert!(text.contains(&flag), "{arguments}: {flag}");
        }
    }
}

#[test]
fn bash_completes_the_options_of_a_subcommand() {
    let script = r#"source <("$0" completions bash)
        COMP_WORDS=(ringbolt-server keys user --p) COMP_CWORD=3
        _ringbolt__server ringbolt-server --p user; echo "${COMPREPLY[@]}""#;
    let output = Command::new("bash").args(["-c", script]).arg(server_program()).output().expect("bash runs");
    assert_eq!(output.stdout, b"--publish\n", "{output:?}");
}
