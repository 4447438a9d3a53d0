//! Where the third-party programs of the tests are installed.
//!
//! The build script of `ringbolt-needs` includes this file too, so a test is ignored by the same search that
//! would have found its program.

use std::path::PathBuf;

/// A name for `#[needs]`, the variable that overrides its place, and its place among the files of
/// `.ci/tools`. `PATH` is not searched for these, because the results depend on their versions.
pub const PINNED: [(&str, &str, &str); 5] = [
    ("nats_server", "RINGBOLT_NATS_SERVER", "python/bin/nats-server"),
    ("nats_server_2_10", "RINGBOLT_NATS_SERVER_2_10", "python/nats-2.10/bin/nats-server"),
    ("python", "RINGBOLT_PYTHON", "python/bin/python"),
    ("node_modules", "RINGBOLT_NODE_MODULES", "node/node_modules"),
    ("flatc", "RINGBOLT_FLATC", "bin/flatc"),
];

/// The directories of `PATH`, and one that Debian leaves out of an ordinary user's.
fn directories() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).chain(["/usr/sbin".into()]).collect()
}

/// Where `.ci/tools` has put this file, in the target directory of the running program.
pub fn among_tools(place: &str) -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    program.ancestors().map(|folder| folder.join("ci-tools").join(place)).find(|path| path.exists())
}

pub fn find(name: &str) -> Option<PathBuf> {
    let Some((_, variable, place)) = PINNED.iter().find(|pinned| pinned.0 == name) else {
        return directories().into_iter().map(|folder| folder.join(name)).find(|path| path.is_file());
    };
    match std::env::var_os(variable).filter(|value| !value.is_empty()) {
        Some(path) => Some(path.into()),
        None => among_tools(place),
    }
}
