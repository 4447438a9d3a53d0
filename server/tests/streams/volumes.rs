//! Stores on small, full and shared file systems.

use super::bus::create;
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

/// NFS shows other hosts only locks on regular files, and version 0.1.0 looks only at the directory.
#[test]
fn a_server_locks_both_its_directory_and_a_file_in_it() {
    let store = Store::in_memory();
    let _server = store.start(ours(1), "");
    for name in ["store/jetstream", "store/jetstream/lock"] {
        assert!(File::open(store.0.path().join(name)).expect(name).try_lock().is_err(), "{name}");
    }
}
