//! The addresses of the nodes that `ringbolt-server cluster start` runs in or above the working directory.

use serde_json::Value;
use std::fs::{File, TryLockError};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The nearest running cluster's directory, and its listeners of a kind such as `native`.
pub fn listeners(kind: &str) -> Option<(PathBuf, Vec<SocketAddr>)> {
    let here = std::env::current_dir().ok()?;
    // In a shared directory, another user must not be able to choose where credentials go.
    let user = rustix::process::geteuid().as_raw();
    let is_own = |path: &PathBuf| path.symlink_metadata().is_ok_and(|entry| entry.uid() == user);
    here.ancestors().map(|parent| parent.join("ringbolt-cluster")).filter(is_own).find_map(|directory| {
        let mut nodes: Vec<PathBuf> = directory.read_dir().ok()?.flatten().map(|node| node.path()).collect();
        nodes.sort();
        let found: Vec<SocketAddr> = nodes.iter().filter_map(|node| listener(node, kind)).collect();
        (!found.is_empty()).then_some((directory, found))
    })
}

fn listener(node: &Path, kind: &str) -> Option<SocketAddr> {
    // A node holds its lock while it runs. The ports of a dead one may belong to another program by now.
    let Err(TryLockError::WouldBlock) = File::open(node.join("lock")).ok()?.try_lock_shared() else {
        return None;
    };
    let ports: Value = serde_json::from_slice(&std::fs::read(node.join("ports")).ok()?).ok()?;
    ports[kind].as_str()?.parse().ok()
}
