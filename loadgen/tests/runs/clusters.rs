//! Runs against several nodes, with credentials.

use crate::support::{brief_run, loadgen, server_program};
use std::process::Command;

/// A local cluster with a password user and an nkey user.
struct Cluster {
    folder: tempfile::TempDir,
    table: String,
}

impl Cluster {
    fn start() -> Cluster {
        let (folder, key) = (tempfile::tempdir().expect("a temporary directory"), nkeys::KeyPair::new_user());
        let users =
            format!("authorization {{ users: [{{user: a, pass: s3cret}}, {{nkey: {}}}] }}", key.public_key());
        std::fs::write(folder.path().join("users"), users).expect("writes");
        std::fs::write(folder.path().join("seed"), key.seed().expect("a seed")).expect("writes");
        let mut cluster = Cluster { folder, table: String::new() };
        cluster.table = cluster.command("cluster start 3 --port 0 -- --access-file users");
        cluster
    }

    fn command(&self, words: &str) -> String {
        let output = Command::new(server_program())
            .args(words.split(' '))
            .current_dir(&self.folder)
            .output()
            .expect("it runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn column(&self, index: usize) -> String {
        self.table
            .lines()
            .skip(1)
            .filter_map(|line| line.split_whitespace().nth(index))
            .collect::<Vec<_>>()
            .join(",")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.command("cluster stop");
    }
}

#[test]
fn every_message_is_accounted_for_across_nodes() {
    let cluster = Cluster::start();
    let (pids, nats, native) = (cluster.column(1), cluster.column(2), cluster.column(3));
    let (password, seed) =
        ("--user a --password s3cret", format!("--creds {}/seed", cluster.folder.path().display()));
    for flags in [
        format!("--prefix a --workload pubsub --dialect nats --address {nats} {password}"),
        format!("--prefix b --workload queue --dialect nats --address {nats} {seed}"),
        format!("--prefix c --workload request --address {native} {seed}"),
        format!("--prefix d --workload fanout --address {native} {password}"),
    ] {
        // These nodes hold a password, so only root can see which of them has a socket.
        let flags = format!("{flags} --server-pid {pids} --rate 1k");
        let (run, finished) = brief_run(&flags.split(' ').collect::<Vec<_>>());
        assert!(run.verdict.pass, "{flags}: {}", finished.stdout);
        assert!(run.counts.sent > 0 && run.counts.delivered == run.counts.expected);
        assert_eq!(run.other_nodes.len(), 2);
        assert!(!run.command_line.concat().contains("s3cret"));
    }
    let refused = loadgen(&["--dialect", "nats", "--address", &nats, "--token", "wrong"]);
    assert!(refused.code != Some(0) && refused.stderr.contains("Authorization"), "{}", refused.stderr);
}
