//! Finds and builds the workspace's programs, for the tests of other packages and for `cargo demo`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::SystemTime;

/// Build scripts watch some of these variables, so a nested cargo that inherits them compiles too much.
const PACKAGE_VARIABLES: [&str; 3] = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];

/// What `cargo demo` builds, and the README uses.
pub const DEMO_PROGRAMS: [&str; 4] = ["ringbolt-server", "ringbolt-loadgen", "ringbolt-tune", "ringbolt"];

/// The server program. `RINGBOLT_SERVER_PROGRAM` overrides it.
pub fn server_program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let configured = std::env::var_os("RINGBOLT_SERVER_PROGRAM").filter(|path| !path.is_empty());
        configured.map_or_else(|| built("ringbolt-server", "ringbolt_server", "server"), PathBuf::from)
    })
}

/// The `ringbolt` command.
pub fn command_program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| built("ringbolt", "ringbolt_cli", "protocol/cli"))
}

/// The load generator.
pub fn generator_program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| built("ringbolt-loadgen", "ringbolt_loadgen", "loadgen"))
}

/// The host tuner.
pub fn tuner_program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| built("ringbolt-tune", "ringbolt_tune", "sysctl"))
}

/// A program in the target directory of this test. Cargo builds it only with the tests of its own package, so
/// this builds it if it is missing, or older than its library or its sources.
fn built(name: &str, library: &str, folder: &str) -> PathBuf {
    let test = std::env::current_exe().expect("the test executable");
    let profile = test.ancestors().nth(2).expect("tests are in TARGET/PROFILE/deps");
    let path = profile.join(name);
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(folder).join("src");
    let prefix = format!("lib{library}-");
    let files = std::fs::read_dir(profile.join("deps")).expect("the test's folder").flatten();
    let libraries = files.filter(|file| {
        file.file_name().to_str().is_some_and(|name| name.starts_with(&prefix) && name.ends_with(".rlib"))
    });
    let mut inputs = libraries.map(|file| file.path()).chain([sources]);
    if !path.exists() || inputs.any(|input| modified(&input) > modified(&path)) {
        assert!(build_command(&[name], profile).status().expect("cargo runs").success(), "{name} builds");
    }
    path
}

/// The time of the last change to a file, or to any file below a directory.
fn modified(path: &Path) -> Option<SystemTime> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().filter_map(|entry| modified(&entry.path())).max(),
        Err(_) => path.metadata().and_then(|metadata| metadata.modified()).ok(),
    }
}

/// The command that builds programs of the workspace into `profile`, such as `target/debug`.
pub fn build_command(names: &[&str], profile: &Path) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or(env!("CARGO").into()));
    cargo.args(["build", "--workspace"]).args(names.iter().map(|name| format!("--bin={name}")));
    if !profile.ends_with("release") {
        // With an example, the dependencies get the features that the tests and the launcher have built.
        cargo.arg("--example=demo");
    }
    if !profile.ends_with("debug") {
        cargo.arg("--profile").args(profile.file_name());
    }
    cargo.arg("--target-dir").arg(profile.parent().expect("the target directory"));
    for (variable, _) in std::env::vars_os() {
        if PACKAGE_VARIABLES.iter().any(|prefix| variable.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(variable);
        }
    }
    cargo
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use std::collections::BTreeSet;

    /// What a cargo command would compile: each target with its features and settings.
    fn units(mut cargo: Command) -> BTreeSet<String> {
        cargo.args(["--frozen", "--unit-graph", "-Zunstable-options"]);
        cargo.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
        cargo.envs([("RUSTC_BOOTSTRAP", "1"), ("CARGO_RESOLVER_FEATURE_UNIFICATION", "selected")]);
        let output = cargo.output().expect("cargo runs");
        assert!(output.status.success(), "{output:?}");
        let mut graph: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        let key = |unit: &mut Value| {
            // The profile `test` is `dev` under another name.
            unit["profile"]["name"].take();
            json!([unit["target"]["src_path"], unit["mode"], unit["features"], unit["profile"]]).to_string()
        };
        graph["units"].as_array_mut().expect("units").iter_mut().map(key).collect()
    }

    fn cargo(arguments: &str) -> Command {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(arguments.split_whitespace());
        cargo
    }

    #[test]
    fn cargo_demo_compiles_nothing_twice() {
        let config = include_str!("../../../.cargo/config.toml");
        let alias = config.split_once("demo = \"run ").expect("the alias").1;
        let launcher = units(cargo(&format!("build {}", alias.split_once(" --\"").expect("its end").0)));
        let demo = units(build_command(&DEMO_PROGRAMS, Path::new("target/demo")));
        assert!(demo.iter().any(|unit| unit.contains("protocol/cli/src/main.rs")));
        assert_eq!(launcher.difference(&demo).next(), None);
    }

    #[test]
    fn programs_for_tests_reuse_the_test_build() {
        let programs = units(build_command(&DEMO_PROGRAMS, Path::new("target/debug")));
        assert_eq!(programs.difference(&units(cargo("test"))).next(), None);
    }

    #[test]
    fn release_demo_compiles_nothing_after_a_release_build() {
        let demo = units(build_command(&DEMO_PROGRAMS, Path::new("target/release")));
        assert_eq!(demo.difference(&units(cargo("build --release"))).next(), None);
    }

    #[test]
    fn nested_cargo_does_not_inherit_the_variables_of_the_running_package() {
        let cargo = build_command(&DEMO_PROGRAMS, Path::new("target/debug"));
        for name in ["CARGO_PKG_NAME", "CARGO_MANIFEST_DIR"] {
            assert!(cargo.get_envs().any(|change| change == (name.as_ref(), None)), "{name}");
        }
    }
}
