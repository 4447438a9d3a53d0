//! The launcher that `cargo install` installs, the completions and the man page.

use crate::fake::{Answer, sysctl_directory, tune};
use std::process::Command;
use tempfile::TempDir;

/// Runs the launcher outside the checkout, and checks that it leaves no files behind.
fn launch(arguments: &[&str], environment: &[(&str, &str)]) -> Answer {
    let directory = TempDir::with_prefix("with space").expect("a directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringbolt-tune"));
    command.args(arguments).current_dir(&directory).env("TMPDIR", directory.path());
    let answer = Answer::of(&command.envs(environment.iter().copied()).output().expect("it runs"));
    assert_eq!(directory.path().read_dir().expect("it lists").count(), 0);
    answer
}

#[test]
fn launcher_gives_the_same_results_as_the_script() {
    let root = TempDir::new().expect("a directory");
    let root = root.path().to_str().expect("UTF-8");
    for (words, code) in [(["plan", "latency"], 0), (["explain", "limits"], 0), (["plan", "no such"], 2)] {
        let arguments = [words, ["--root", root]].concat();
        let script = Answer::of(&tune().args(&arguments).output().expect("it runs"));
        let launcher = launch(&arguments, &[]).expect(code);
        assert_eq!((launcher.text, launcher.errors), (script.text, script.errors));
    }
}

#[test]
fn launcher_embeds_every_file() {
    for directory in ["lib", "profiles", "completions"] {
        for entry in sysctl_directory().join(directory).read_dir().expect("it lists") {
            let name = format!("\"{directory}/{}\"", entry.expect("an entry").file_name().display());
            assert!(include_str!("../../src/main.rs").contains(&name), "add {name} to FILES");
        }
    }
}

#[test]
fn launcher_reverts_an_apply_that_was_killed() {
    let root = TempDir::new().expect("a directory");
    let (value, profile) = (root.path().join("proc/sys/vm/swappiness"), root.path().join("own.conf"));
    std::fs::create_dir_all(value.parent().expect("a parent")).expect("directories");
    std::fs::write(&value, "60\n").expect("a value");
    let row = "#: why test\n#: risk none\n#: source test\nsysctl:vm.swappiness set 10\n";
    std::fs::write(&profile, row).expect("a profile");
    let [root, profile] = [root.path(), &profile].map(|path| path.to_str().expect("UTF-8"));
    let read = || std::fs::read_to_string(&value).expect("the value");
    // The first writes go to the journal.
    let killed = (1..10).find_map(|writes| {
        let crash = [("RINGBOLT_TUNE_CRASH_AFTER", &*writes.to_string())];
        let answer = launch(&["apply", profile, "--root", root], &crash);
        (read().trim() == "10").then_some(answer)
    });
    assert_eq!(killed.expect("the value is written").code, None);
    launch(&["revert", "--root", root], &[]).expect(0);
    assert_eq!(read().trim(), "60");
}

#[test]
fn launcher_names_a_missing_shell_or_temporary_directory() {
    assert!(launch(&["man"], &[("PATH", "missing")]).expect(78).errors.contains("install bash"));
    assert!(launch(&["man"], &[("TMPDIR", "missing")]).expect(78).errors.contains("set TMPDIR"));
}

#[test]
fn completions_offer_every_option_of_the_man_page() {
    let page = launch(&["man"], &[]).expect(0).text.replace("\\-", "-");
    let words = page.split(|character: char| !character.is_ascii_lowercase() && character != '-');
    let options: Vec<&str> = words.filter_map(|word| word.strip_prefix("--")).collect();
    assert!(options.contains(&"rx-usecs"), "{page}");
    for (shell, prefix) in [("bash", "--"), ("zsh", "--"), ("fish", "-l ")] {
        let script = launch(&["completions", shell], &[]).expect(0).text;
        for option in &options {
            assert!(script.contains(&format!("{prefix}{option}")), "{shell} lacks --{option}");
        }
    }
    assert!(launch(&["completions", "csh"], &[]).expect(2).errors.contains("bash, zsh or fish"));
}

#[test]
fn version_is_that_of_the_package() {
    for flag in ["--version", "-V"] {
        let expected = concat!("ringbolt-tune ", env!("CARGO_PKG_VERSION"), "\n");
        assert_eq!(launch(&[flag], &[]).expect(0).text, expected, "set VERSION in sysctl/ringbolt-tune");
    }
}
