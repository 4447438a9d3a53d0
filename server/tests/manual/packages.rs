//! Follows the guide "Build an agent system" with the output of `deploy/build-packages` and without Rust.

use std::env;
use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use tempfile::TempDir;

use super::page::{read, run_in, shell};

/// The guide's command that installs the programs.
const INSTALL_SERVER_WHEEL: &str = r#"pip install --no-index --find-links "$DIST" ringbolt-server"#;

const VERIFY_CHECKSUMS: &str = r#"
(cd "$DIST" && sha256sum --check --strict --quiet SHA256SUMS)
"#;

/// A directory of links to the programs on the `PATH`, except those of Rust and ringbolt.
fn path_without_rust() -> TempDir {
    let links = tempfile::tempdir().expect("a temporary directory");
    let path = env::var_os("PATH").expect("PATH is set");
    for program in env::split_paths(&path).flat_map(fs::read_dir).flatten().flatten() {
        let name = program.file_name().to_string_lossy().into_owned();
        let is_hidden = ["cargo", "rust", "ringbolt"].iter().any(|start| name.starts_with(start));
        let link = links.path().join(name);
        if !is_hidden && !link.is_symlink() {
            symlink(program.path(), link).expect("a link");
        }
    }
    links
}

fn follow_guide(install_programs: &str) {
    let guide = read("docs/guides/agent-system.md");
    assert!(guide.contains(INSTALL_SERVER_WHEEL), "the guide installs the server with another command");
    let guide = guide.replace(INSTALL_SERVER_WHEEL, &format!("{install_programs}\nringbolt-mcp --version"));
    follow(&guide, Duration::from_secs(600));
}

/// Runs a page that installs the packages in `$DIST`.
pub fn follow(page: &str, limit: Duration) {
    let packages = env::var_os("RINGBOLT_PACKAGES").expect("RINGBOLT_PACKAGES names the packages' directory");
    let path = path_without_rust();
    let mut shell = shell(limit);
    shell.env("DIST", packages).env("PATH", path.path()).env_remove("PYTHONPATH");
    run_in(shell, VERIFY_CHECKSUMS, page).unwrap_or_else(|error| panic!("{error}"));
}

#[test]
#[ignore = "run by `.ci/run packages`"]
fn agent_system_runs_from_the_server_wheel() {
    follow_guide(INSTALL_SERVER_WHEEL);
}

#[test]
#[ignore = "run by `.ci/run packages`"]
fn agent_system_runs_from_the_tarball() {
    follow_guide(r#"tar -xf "$DIST"/ringbolt-*.tar.gz --strip-components=1; PATH=$PWD/bin:$PATH"#);
}

/// `deploy/check-install` runs the package's maintainer scripts.
#[test]
#[ignore = "run by `.ci/run packages`"]
fn agent_system_runs_from_the_debian_package() {
    follow_guide(r#"dpkg-deb --extract "$DIST"/ringbolt_*.deb root; PATH=$PWD/root/usr/bin:$PATH"#);
}

const CHECK_FILES: &str = r#"
dpkg-deb --extract "$DIST"/ringbolt_*.deb root
cd root/usr/share
ls ringbolt/{seccomp.json,make-secrets,kubernetes/ringbolt.yaml,proxies/{haproxy.cfg,nginx.conf}} \
    ringbolt/monitoring/{alerts.yml,prometheus.yml,dashboards/*.json} \
    ringbolt/workloads/{production.conf,busy-hour.toml} doc/ringbolt/CHANGELOG.md >/dev/null
version=$(zcat doc/ringbolt/changelog.gz | dpkg-parsechangelog --file - --show-field Version)
test "$version" = "$(dpkg-deb --field "$DIST"/ringbolt_*.deb Version)"
"#;

#[test]
#[ignore = "run by `.ci/run packages`"]
fn the_debian_package_has_the_files_that_the_manual_names_and_a_changelog() {
    follow(&format!("```sh{CHECK_FILES}```"), Duration::from_secs(120));
}

/// PyPI and npm show these texts.
const CHECK_READMES: &str = r#"
for wheel in "$DIST"/ringbolt*.whl; do
    python3 -m zipfile --extract "$wheel" "${wheel##*/}"
    test "$(grep -cE '^(Summary: .|# ringbolt)' "${wheel##*/}"/*.dist-info/METADATA)" = 2
done
tar -tf "$DIST"/ringbolt-*.tgz package/README.md >/dev/null
"#;

#[test]
#[ignore = "run by `.ci/run packages`"]
fn the_wheels_and_the_npm_archive_have_a_readme() {
    follow(&format!("```sh{CHECK_READMES}```"), Duration::from_secs(120));
}
