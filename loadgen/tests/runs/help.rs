//! The help, the man page, shell completions and the load generator's half of `docs/reference/cli.md`.

use super::support::loadgen;
use clap::Command;
use ringbolt_loadgen::cli::command;
use ringbolt_testkit::reference::{CommandPage, check_page};

#[test]
fn cli_reference_page_is_current() {
    let mut root = command().term_width(110).disable_help_subcommand(true).after_help(None);
    root.build();
    let mut page = CommandPage::new(&["-h, --help"]);
    add_help(&mut page, &root.clone().mut_args(|flag| flag.hide_short_help(false)));
    for subcommand in root.get_subcommands() {
        add_help(&mut page, subcommand);
    }
    check_page("cli.md", "ringbolt-loadgen", &page.markdown());
}

fn add_help(page: &mut CommandPage, command: &Command) {
    let about = command.get_long_about().or(command.get_about()).expect("a description");
    let help = command.clone().about(about.clone()).render_help().to_string();
    page.add(command.get_bin_name().unwrap_or(command.get_name()), &help);
}

#[test]
fn short_help_fits_one_screen() {
    for arguments in [&["-h"][..], &["ab", "-h"]] {
        let help = loadgen(arguments).stdout;
        assert!(help.contains("--rate") && help.lines().count() <= 35, "{help}");
    }
}

#[test]
fn short_help_leads_with_the_main_commands_and_names_all() {
    let help = loadgen(&["-h"]).stdout;
    let (main, specialists) = help.split_once("Specialist commands").expect("a second group");
    for name in command().get_subcommands().map(Command::get_name) {
        let is_main = ["compare", "ab", "streams", "tasks"].contains(&name);
        assert_eq!(main.contains(&format!("\n  {name} ")), is_main, "{name}");
        assert!(is_main || specialists.contains(name), "{name}");
    }
}

#[test]
fn every_option_is_in_the_long_help_the_man_page_and_the_completions() {
    let man = loadgen(&["man"]).stdout.replace("\\-", "-");
    let scripts = ["bash", "zsh", "fish"].map(|shell| loadgen(&["completions", shell]).stdout);
    let root = command();
    let subcommands = root.get_subcommands().map(|sub| (sub, vec![sub.get_name(), "--help"]));
    for (command, arguments) in subcommands.chain([(&root, vec!["--help"])]) {
        let help = loadgen(&arguments).stdout;
        for flag in command.get_arguments() {
            assert!(flag.get_help().is_some(), "{command}: {} has no description", flag.get_id());
            let Some(name) = flag.get_long() else { continue };
            assert!([&help, &man].iter().all(|text| text.contains(&format!("--{name}"))), "--{name}");
            assert!(scripts.iter().all(|script| script.contains(name)), "--{name}");
        }
    }
}

#[test]
fn bash_completes_the_options_of_a_subcommand() {
    let script = r#"source <("$0" completions bash)
        COMP_WORDS=(ringbolt-loadgen streams-scale --del) COMP_CWORD=2
        _ringbolt__loadgen ringbolt-loadgen --del streams-scale; echo "${COMPREPLY[@]}""#;
    let arguments = ["-c", script, env!("CARGO_BIN_EXE_ringbolt-loadgen")];
    let output = std::process::Command::new("bash").args(arguments).output().expect("bash runs");
    assert_eq!(output.stdout, b"--deletes\n", "{output:?}");
}

#[test]
fn ab_warns_about_options_that_its_variants_override() {
    // The invalid publisher count ends the run early.
    let stderr = loadgen(&["ab", "--b=--wait efficient", "--server-pid=1", "--name=x", "-p0"]).stderr;
    assert!(
        stderr.contains("--server-pid has no effect") && stderr.contains("--name has no effect"),
        "{stderr}"
    );
    assert!(!stderr.contains("--address"), "{stderr}");
}
