//! Every kind of acknowledged write fills the memory and the store, in random order. Only the sizes differ
//! from the default settings. Nothing that was acknowledged may be missing, and freed space serves all kinds.

use super::callers::is_success;
use super::fleet::Fleet;
use crate::simulation::cluster::mqtt::device::{Device, v5};
use crate::simulation::cluster::world::{Message, SECOND, World, publish};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringbolt_server::sim::cluster::Socket;
use ringbolt_server::sim::mqtt_client;
use ringbolt_streams::Sizes;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    /// A stream or a bucket, by its name and the prefix of its subjects.
    Stored(&'static str, &'static str),
    /// A group, by its subject and its options.
    Job(&'static str, &'static str),
    Task,
    /// A message for an offline session, whose client id is its topic.
    Mqtt(&'static str),
}

const STREAMS: [Kind; 3] =
    [Kind::Stored("FILE", "file"), Kind::Stored("MEMORY", "memory"), Kind::Stored("KV_b", "$KV.b")];
const IN_MEMORY: Kind = Kind::Job("light", "ack");
const DURABLE: Kind = Kind::Job("heavy", "ack;durable");
const SESSIONS: [&str; 2] = ["one", "two"];
const LETTERS: Kind = Kind::Stored("DEAD_LETTERS", "$DLQ");

fn kinds() -> Vec<Kind> {
    [&STREAMS[..], &[IN_MEMORY, DURABLE, Kind::Task], &SESSIONS.map(Kind::Mqtt)].concat()
}

fn number_in(body: &str) -> usize {
    body.split(' ').nth(2).and_then(|word| word.parse().ok()).expect("an item")
}

struct Run {
    fleet: Fleet,
    items: usize,
    /// The acknowledged items that were not yet found.
    owed: BTreeMap<Kind, BTreeSet<usize>>,
    /// The jobs that a member has rejected. They must be found as dead letters.
    rejected: BTreeSet<usize>,
    /// The one member of each group. It takes a job only when it has answered the previous one.
    members: BTreeMap<Kind, Socket>,
}

impl Run {
    fn new(mut world: World) -> Run {
        world.mqtt.is_enabled = true;
        world.stream_memory_bytes_max = 6 << 20;
        world.store_sizes = Sizes { chunk_bytes: 4096, cache_bytes_max: 64 << 10, ..Sizes::for_disk(0, 1) };
        let has_small_disk = world.seed % 4 >= 2;
        world.stored_bytes_max = (!has_small_disk).then_some(2 << 20);
        let mut fleet = Fleet::by_seed(world);
        fleet.configure(&[]);
        let replicas = fleet.site.replicas();
        for kind in STREAMS {
            let Kind::Stored(name, prefix) = kind else { unreachable!() };
            let mut config =
                json!({ "name": name, "subjects": [format!("{prefix}.>")], "num_replicas": replicas });
            match name {
                // With replicas, it would be on the disk.
                "MEMORY" => (config["storage"], config["num_replicas"]) = ("memory".into(), 1.into()),
                "KV_b" => (config["max_msgs_per_subject"], config["discard"]) = (1.into(), "new".into()),
                _ => {}
            }
            fleet.api(&format!("STREAM.CREATE.{name}"), &config);
        }
        let members = BTreeMap::from([IN_MEMORY, DURABLE].map(|kind| {
            let Kind::Job(name, options) = kind else { unreachable!() };
            let text = format!("SUB {name} {name};{options};prefetch=1;wait=24h 1\r\n");
            (kind, fleet.site.client(0, "A", &text))
        }));
        let mut run = Run { fleet, items: 0, owed: BTreeMap::new(), rejected: BTreeSet::new(), members };
        for id in SESSIONS {
            let mut device = run.resume(id);
            device.listen(&mut run.fleet.site, id, 1);
            device.leave(&mut run.fleet.site);
        }
        run.fleet.pass(2 * SECOND);
        for disk in run.fleet.site.disks.values_mut().filter(|_| has_small_disk) {
            // The log of each of three volumes can keep 2 MiB, and tasks need as much again to be free.
            disk.capacity = Some(disk.used() + (9 << 20));
        }
        run
    }

    fn resume(&mut self, id: &str) -> Device {
        Device::connect(&mut self.fleet.site, v5(id).as_user("A", "p").persistent(36_000))
    }

    /// Returns whether the item was acknowledged.
    fn write(&mut self, kind: Kind, bytes: usize) -> bool {
        self.items += 1;
        let (fleet, number) = (&mut self.fleet, self.items);
        let body = format!("echo 0 {number} {}", "x".repeat(bytes));
        let is_acknowledged = match kind {
            Kind::Stored(_, prefix) => is_success(&fleet.request(&format!("{prefix}.{number}"), &[], &body)),
            IN_MEMORY => is_success(&fleet.request("light", &["Nats-Expected-Stream: ringbolt"], &body)),
            Kind::Job(subject, _) => is_success(&fleet.request(subject, &[], &body)),
            Kind::Task => is_success(&fleet.verb("submit", &format!("t{number}"), &[], &body)),
            Kind::Mqtt(topic) => {
                let mut device = Device::connect(&mut fleet.site, v5("").as_user("A", "p"));
                device.publish(mqtt_client::Message::new(topic, &body, 1));
                device.until(&mut fleet.site, "answer", |own, _| {
                    own.in_flight() == 0 || !own.answers.is_empty()
                });
                fleet.site.close(device.socket);
                device.in_flight() == 0
            }
        };
        self.owed.entry(kind).or_default().extend(is_acknowledged.then_some(number));
        is_acknowledged
    }

    fn found(&mut self, kind: Kind, body: &str) {
        self.owed.entry(kind).or_default().remove(&number_in(body));
    }

    /// Has a group's member answer up to `count` jobs.
    fn serve(&mut self, kind: Kind, count: usize, rejects: bool) {
        let member = self.members[&kind];
        for _ in 0..count {
            self.fleet.pass(SECOND / 20);
            let Some(job) = self.fleet.site.arrived(member).pop() else { return };
            self.fleet.write(member, &publish(&job.reply, "", if rejects { "+TERM" } else { "+ACK" }));
            self.found(kind, &job.body);
            self.rejected.extend(rejects.then(|| number_in(&job.body)));
        }
    }

    /// Writes until each kind has been refused.
    fn fill(&mut self) {
        let mut open = kinds();
        while !open.is_empty() {
            assert!(self.items < 5000, "{open:?} are never refused");
            let kind = self.fleet.site.pick(&open);
            let bytes = self.fleet.site.pick(&[200, 6000, 24_000, 30_000]);
            let count = self.fleet.site.pick(&[1, 4, 16]);
            if !(0..count).all(|_| self.write(kind, bytes)) {
                open.retain(|&other| other != kind);
            }
            if self.fleet.site.below(4) == 0 {
                let (group, count) = (self.fleet.site.pick(&[IN_MEMORY, DURABLE]), self.fleet.site.below(12));
                self.serve(group, count, true);
            }
        }
    }

    /// Reads a stream, and purges what it has read.
    fn empty(&mut self, kind: Kind) -> Vec<Message> {
        let Kind::Stored(name, _) = kind else { unreachable!() };
        let state = self.fleet.api(&format!("STREAM.INFO.{name}"), &json!({}))["state"].take();
        let [first, last] = ["first_seq", "last_seq"].map(|key| state[key].as_u64().expect("a sequence"));
        let read = |sequence| {
            let request = json!({ "seq": sequence }).to_string();
            self.fleet.request(&format!("$JS.API.STREAM.MSG.GET.{name}"), &[], &request)
        };
        let answers = (first.max(1)..=last).map(read).filter(is_success).collect();
        self.fleet.api(&format!("STREAM.PURGE.{name}"), &json!({ "seq": last + 1 }));
        answers
    }

    fn stored_bodies(&mut self, kind: Kind) -> Vec<String> {
        let decode = |answer: Message| {
            let data = BASE64_STANDARD.decode(answer.task_json()["message"]["data"].as_str().expect("data"));
            String::from_utf8(data.expect("base64")).expect("text")
        };
        self.empty(kind).into_iter().map(decode).collect()
    }

    fn collect_dead_letters(&mut self) {
        let mut bodies = self.stored_bodies(LETTERS);
        for host in 0..self.fleet.site.nodes {
            let letters = self.fleet.site.take_dead_letters(host);
            bodies.extend(letters.into_iter().map(|body| String::from_utf8(body).expect("text")));
        }
        for body in bodies {
            self.rejected.remove(&number_in(&body));
        }
    }

    /// Takes all items of a kind, as its user would.
    fn collect(&mut self, kind: Kind) {
        match kind {
            Kind::Stored(..) => self.stored_bodies(kind).iter().for_each(|body| self.found(kind, body)),
            Kind::Job(..) => self.serve(kind, usize::MAX, false),
            Kind::Task => {
                self.fleet.add_worker(8);
                for number in self.owed.remove(&kind).unwrap_or_default() {
                    self.fleet.ends(&format!("t{number}"), "completed");
                }
                self.fleet.stop_workers();
                self.fleet.api("STREAM.PURGE.TASKS", &json!({}));
            }
            Kind::Mqtt(id) => {
                let mut device = self.resume(id);
                let mut count = None;
                while count != Some(device.messages.len()) {
                    count = Some(device.messages.len());
                    for _ in 0..10 {
                        self.fleet.pass(SECOND / 20);
                        device.exchange(&mut self.fleet.site);
                    }
                }
                device.leave(&mut self.fleet.site);
                device.messages.iter().for_each(|message| self.found(kind, &message.payload));
            }
        }
    }
}

#[test]
fn full_servers_keep_every_acknowledged_item_and_take_every_kind_again_once_space_is_freed() {
    for world in World::each(4) {
        let mut run = Run::new(world);
        run.fill();
        let mut order = kinds();
        while !order.is_empty() {
            let index = run.fleet.site.below(order.len());
            run.collect(order.swap_remove(index));
        }
        // Failed jobs have waited for room among the dead letters, and other jobs behind them.
        for _ in 0..40 {
            run.collect_dead_letters();
            run.collect(DURABLE);
            if run.rejected.is_empty() && run.owed[&DURABLE].is_empty() {
                break;
            }
            run.fleet.pass(6 * SECOND);
        }
        run.owed.retain(|_, numbers| !numbers.is_empty());
        assert!(run.owed.is_empty(), "acknowledged, and lost: {:?}", run.owed);
        assert!(run.rejected.is_empty(), "rejected, and no dead letters: {:?}", run.rejected);
        for kind in kinds() {
            let has_written = (0..60).any(|_| {
                run.write(kind, 30_000) || {
                    run.fleet.pass(SECOND / 2);
                    false
                }
            });
            assert!(has_written, "{kind:?} is still refused");
        }
    }
}
