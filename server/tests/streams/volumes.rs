//! Stores on small, full and shared file systems, and what they leave in the free space.

use super::bus::create;
use super::released_tasks::ask;
use super::wire::{INBOX, Nats, Store, ours};
use crate::harness::server::{Server, await_some, scratch};
use serde_json::{Value, json};
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

/// A file system in a temporary image, mounted until it is dropped.
struct Volume(tempfile::TempDir);

impl Volume {
    fn mount(kind: &str, mebibytes: u64) -> Volume {
        let volume = Volume(scratch());
        let script = format!(
            "truncate -s {mebibytes}M image && mkfs.{kind} -q image && mkdir mount && \
             mount -o loop image mount"
        );
        let output = Command::new("sh").args(["-c", &script]).current_dir(&volume.0).output().expect("sh");
        assert!(output.status.success(), "cannot mount a {kind} image: {output:?}");
        volume
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("mount").join(name)
    }

    fn start(&self) -> (Server, Nats) {
        let store = self.path("store").display().to_string();
        // Pings would keep the client's read timeout from ending a wait for a missing reply.
        let server = Server::start(&["--streams-directory", &store, "--ping-interval", "600s"]);
        let client = Nats::connect(&server, "");
        (server, client)
    }

    /// How often each text occurs on the device, in the files or outside them. Nothing is synced first.
    fn occurrences<const N: usize>(&self, texts: [&str; N]) -> [usize; N] {
        let mut grep = Command::new("grep");
        grep.env("LC_ALL", "C").args(["-zaoF", &texts.join("\n"), "image"]).current_dir(&self.0);
        let output = grep.output().expect("grep runs");
        assert!(output.stderr.is_empty(), "{output:?}");
        texts.map(|text| String::from_utf8_lossy(&output.stdout).matches(text).count())
    }

    /// Takes all free space, as another program might.
    fn exhaust(&self) {
        let mut file = File::options().create(true).append(true).open(self.path("filler")).expect("opens");
        for _ in 0..3 {
            while file.write_all(&[1; 4096]).is_ok() {}
            let _may_be_full = rustix::fs::syncfs(&file);
        }
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _may_not_be_mounted = Command::new("umount").arg("--lazy").arg(self.path("")).output();
    }
}

/// Publishes 1 MiB in 64 messages. Returns the errors.
fn publish(client: &mut Nats, subject: &str) -> Vec<Value> {
    let payload = "x".repeat(16 << 10);
    (0..64).for_each(|_| client.publish(subject, INBOX, &[], &payload));
    let acks = (0..64).map(|_| serde_json::from_slice::<Value>(&client.message(INBOX).payload));
    acks.filter_map(|ack| ack.expect("JSON").get("error").cloned()).collect()
}

#[test]
#[ignore = "long tier: needs root"]
fn a_stream_limited_to_half_of_a_small_volume_never_fills_it() {
    let volume = Volume::mount("ext4", 100);
    let (_server, mut client) = volume.start();
    create(&mut client, "S", json!({ "max_bytes": 50 << 20 }));
    for round in 0..120 {
        assert_eq!(publish(&mut client, "S.a").first(), None, "after {round} MiB");
    }
}

fn recovers_from_being_full(kind: &str, mebibytes: u64) {
    let volume = Volume::mount(kind, mebibytes);
    File::create(volume.path("filler")).expect("there is space");
    let (mut server, mut client) = volume.start();
    create(&mut client, "S", json!({}));
    for (call, restarts) in [("STREAM.PURGE.S", false), ("STREAM.DELETE.S", true)] {
        let mut stored = client.api("STREAM.INFO.S", "")["state"]["messages"].as_u64().expect("a count");
        let error = loop {
            let mut errors = publish(&mut client, "S.a");
            stored += 64 - errors.len() as u64;
            if let Some(error) = errors.pop() {
                break error;
            }
        };
        assert_eq!(error["err_code"], 10077, "{error}");
        volume.exhaust();
        if restarts {
            drop(server);
            volume.exhaust();
            (server, client) = volume.start();
        }
        assert_eq!(client.api("STREAM.INFO.S", "")["state"]["messages"], stored);
        assert_eq!(client.api(call, "")["success"], true);
        server.await_metric("ringbolt_stream_volumes_full", |full| full == 0.0);
        await_some("space for messages", || {
            let created = client.api("STREAM.CREATE.S", r#"{"name":"S","subjects":["S.>"]}"#);
            (created["error"].is_null() && publish(&mut client, "S.a").is_empty()).then_some(())
        });
    }
}

#[test]
#[ignore = "long tier: needs root"]
fn a_full_btrfs_allows_purges_deletes_and_restarts() {
    recovers_from_being_full("btrfs", 128);
}

#[test]
#[ignore = "long tier: needs root"]
fn a_full_ext4_or_xfs_allows_purges_deletes_and_restarts() {
    recovers_from_being_full("ext4", 100);
    recovers_from_being_full("xfs", 320);
}

/// Publishes 16 KiB of a marker to each subject.
fn mark(client: &mut Nats, subjects: impl Iterator<Item = String>, marker: &str) {
    let payload = format!("{marker:<512}").repeat(32);
    for subject in subjects {
        assert_eq!(ask(client, &subject, &[], &payload)["body"]["error"], Value::Null, "{subject}");
    }
}

fn erase(client: &mut Nats) {
    let answer = ask(client, "$TASKAPI.delete", &["Task-Id: any", "Task-Erase: true"], "");
    assert!(answer["body"]["deleted"].is_u64(), "{answer}");
}

#[test]
#[ignore = "long tier: needs root"]
fn no_block_has_a_copy_after_an_erasure_that_follows_deletions_expiries_and_compactions() {
    const MARKERS: [&str; 6] = ["<task>", "<deleted>", "<limited>", "<expired>", "<replaced>", "<purged>"];
    let found = [("ext4", 200), ("xfs", 320)].map(|(kind, mebibytes)| {
        let volume = Volume::mount(kind, mebibytes);
        let (mut server, mut client) = volume.start();
        let subjects = |name: &'static str, count| (0..count).map(move |key| format!("{name}.{key}"));
        ask(&mut client, "$TASKAPI.configure.work", &[], "");
        for _ in 0..20 {
            ask(&mut client, "$TASKAPI.submit.work", &["Task-Tenant: acme"], &"<task>".repeat(1000));
        }
        create(&mut client, "GONE", json!({}));
        create(&mut client, "LIMITED", json!({ "max_msgs": 10 }));
        create(&mut client, "EXPIRING", json!({ "max_age": 2_000_000_000 }));
        create(&mut client, "BUCKET", json!({ "max_msgs_per_subject": 1 }));
        mark(&mut client, subjects("GONE", 300), "<deleted>");
        mark(&mut client, subjects("LIMITED", 300), "<limited>");
        mark(&mut client, subjects("EXPIRING", 300), "<expired>");
        mark(&mut client, subjects("BUCKET", 300), "<replaced>");
        mark(&mut client, subjects("BUCKET", 300).step_by(30), "<kept>");
        assert!(!volume.occurrences(MARKERS)[..5].contains(&0), "{kind}");

        ask(&mut client, "$TASKAPI.delete", &["Task-Tenant: acme", "Task-Cancel: true"], "");
        client.api("STREAM.DELETE.GONE", "");
        mark(&mut client, subjects("LIMITED", 10), "<kept>");
        mark(&mut client, subjects("BUCKET", 1), "<purged>");
        mark(&mut client, subjects("BUCKET", 300).skip(1), "<kept>");
        await_some("the expiry", || {
            (client.api("STREAM.INFO.EXPIRING", "")["state"]["messages"] == 0).then_some(())
        });
        // Each stop writes a checkpoint, and the second completes the compaction that the first has begun.
        for signal in ["TERM", "TERM", "KILL"] {
            server.signal(signal);
            server.await_exit();
            (server, client) = volume.start();
        }
        client.api("STREAM.PURGE.BUCKET", r#"{"filter":"BUCKET.0"}"#);
        erase(&mut client);
        assert_eq!(client.api("STREAM.INFO.BUCKET", "")["state"]["messages"], 299);
        assert!(volume.occurrences(["<kept>"]) >= [299 * 31], "{kind}");
        volume.occurrences(MARKERS)
    });
    assert_eq!(found, [[0; 6]; 2], "{MARKERS:?} on ext4 and XFS");
}

#[test]
#[ignore = "long tier: needs root"]
fn no_block_has_a_copy_after_an_erasure_that_follows_a_purge_on_a_full_disk() {
    let found = [("ext4", 100), ("xfs", 320)].map(|(kind, mebibytes)| {
        let volume = Volume::mount(kind, mebibytes);
        let (server, mut client) = volume.start();
        ask(&mut client, "$TASKAPI.configure.work", &[], "");
        create(&mut client, "S", json!({}));
        mark(&mut client, (0..1000).map(|_| "S.a".to_owned()), "<purged>");
        volume.exhaust();
        // A write of the next checkpoint runs out of space halfway.
        let filler = File::options().write(true).open(volume.path("filler")).expect("it opens");
        filler.set_len(filler.metadata().expect("it is open").len() - (200 << 10)).expect("it shrinks");
        filler.sync_all().expect("the space is free");
        let payload = "<purged>".repeat(2000);
        while ask(&mut client, "S.a", &[], &payload)["body"]["error"].is_null() {}
        assert_eq!(client.api("STREAM.PURGE.S", "")["success"], true);
        server.await_metric("ringbolt_stream_volumes_full", |full| full == 0.0);
        erase(&mut client);
        volume.occurrences(["<purged>"])
    });
    assert_eq!(found, [[0]; 2], "on ext4 and XFS");
}

/// NFS shows other hosts only locks on regular files, and version 0.1.0 looks only at the directory.
#[test]
fn a_server_locks_both_its_directory_and_a_file_in_it() {
    let store = Store::in_memory();
    let _server = store.start(ours(1), "");
    for name in ["store/jetstream", "store/jetstream/lock"] {
        assert!(File::open(store.0.path().join(name)).expect(name).try_lock().is_err(), "{name}");
    }
}
