//! The crates can be packaged. `deploy/check-install` also installs and runs them.

use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;

fn cargo(arguments: &[&str]) -> String {
    let mut cargo = Command::new(env!("CARGO"));
    let output = cargo.args(arguments).current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("cargo runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

fn all_packages() -> Vec<Value> {
    let metadata = cargo(&["metadata", "--no-deps", "--format-version=1"]);
    let metadata: Value = serde_json::from_str(&metadata).expect("JSON");
    metadata["packages"].as_array().expect("packages").clone()
}

fn published_packages() -> Vec<Value> {
    let mut packages = all_packages();
    packages.retain(|package| package["publish"].is_null());
    for program in ["ringbolt-server", "ringbolt-cli", "ringbolt-mcp", "ringbolt-loadgen", "ringbolt-tune"] {
        assert!(packages.iter().any(|package| package["name"] == program), "{program} is not publishable");
    }
    packages
}

/// `cargo package --workspace` also packages the crates that are not published, so the rule covers them too.
#[test]
fn path_dependencies_have_versions_and_are_published() {
    let published = published_packages();
    let packages = all_packages();
    for dependency in packages.iter().flat_map(|package| package["dependencies"].as_array()).flatten() {
        if dependency["path"].is_string() && dependency["kind"] != "dev" {
            assert_eq!(dependency["req"], concat!("^", env!("CARGO_PKG_VERSION")), "{dependency}");
            assert!(published.iter().any(|package| package["name"] == dependency["name"]), "{dependency}");
        }
    }
}

#[test]
fn each_published_crate_has_a_description_and_its_own_readme() {
    for package in published_packages() {
        let name = package["name"].as_str().expect("a name");
        assert!(package["description"].is_string(), "{name} lacks a description");
        assert_eq!(package["readme"], "README.md", "{name}");
        let manifest = Path::new(package["manifest_path"].as_str().expect("a path"));
        let readme = std::fs::read_to_string(manifest.with_file_name("README.md")).expect("a README");
        assert!(
            readme.lines().take(3).any(|line| line.contains(name)),
            "the README does not open with {name}"
        );
    }
}

/// With its defaults for Windows, Git checks out a link as a file that holds a path, and text with CR LF.
#[test]
fn a_clone_on_windows_has_what_the_container_needs() {
    let is_link = |name: &String| super::root().join(name).is_symlink();
    super::assert_none(&super::files().into_iter().filter(is_link).collect::<Vec<_>>());
    assert!(include_str!("../../../.gitattributes").lines().any(|line| line == "* text=auto eol=lf"));
}

#[test]
fn packages_contain_the_licences_and_every_embedded_file() {
    for package in published_packages() {
        let manifest = package["manifest_path"].as_str().expect("a path");
        let list = cargo(&["package", "--list", "--frozen", "--allow-dirty", "--manifest-path", manifest]);
        for name in ["LICENSE-APACHE", "LICENSE-MIT", "README.md"] {
            assert!(list.lines().any(|line| line == name), "{manifest} lacks {name}");
        }
        let resolve = |name| Path::new(manifest).with_file_name(name).canonicalize().ok();
        let files: Vec<PathBuf> = list.lines().filter_map(resolve).collect();
        for source in files.iter().filter(|file| file.extension().is_some_and(|end| end == "rs")) {
            let text = std::fs::read_to_string(source).expect("a source file");
            // Doctests of the manual come last in a file, and may read the rest of the repository.
            let text = text.split("#[cfg(doctest)]").next().unwrap_or_default();
            let macros = ["include!(\"", "include_str!(\"", "include_bytes!(\""];
            for rest in macros.iter().flat_map(|start| text.split(start).skip(1)) {
                let embedded = source.with_file_name(rest.split_once('"').expect("a literal").0);
                assert!(files.contains(&embedded.canonicalize().expect("it exists")), "{embedded:?}");
            }
        }
    }
}
