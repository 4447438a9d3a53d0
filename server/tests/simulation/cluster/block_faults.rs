//! Pipelined publishes to a stream, while disks break, a clock is wrong and servers lose power.

use super::durable_groups::Site;
use super::machine_faults::{MachineFaults, note};
use super::world::{MILLISECOND, SECOND, World, publish};
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_streams::FileKind;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

struct Run {
    site: Site,
    faults: MachineFaults,
    publishers: Vec<Socket>,
    /// The connection of each message, by number.
    senders: Vec<Socket>,
    /// The numbers of the acknowledged messages, by sequence.
    acknowledged: BTreeMap<u64, usize>,
}

fn body_of(number: usize) -> String {
    format!("{number:0width$}", width = number % 7 * 20)
}

impl Run {
    fn new(mut world: World) -> Run {
        let nodes = if world.seed.is_multiple_of(3) { 1 } else { 3 };
        MachineFaults::prepare(&mut world);
        let faults = MachineFaults::new(&mut world, nodes);
        world.shards_min = 2;
        let mut site = Site::new(world, nodes, 2);
        let replicas = site.pick(&[1, nodes, nodes]);
        let config =
            json!({ "name": "S", "subjects": ["s.*"], "num_replicas": replicas, "max_age": 3600 * SECOND });
        site.api("STREAM.CREATE.S", &config);
        Run { site, faults, publishers: Vec::new(), senders: Vec::new(), acknowledged: BTreeMap::new() }
    }

    fn any_host(&mut self) -> Host {
        let nodes = self.site.nodes;
        self.site.below(nodes.into()) as Host
    }

    fn publish_many(&mut self) {
        while self.publishers.len() < 4 {
            let host = self.any_host();
            let socket = self.site.client(host, "A", "");
            self.site.say(socket, &format!("SUB ack.{socket}.* 1\r\n"));
            self.publishers.push(socket);
        }
        let socket = self.site.pick(&self.publishers);
        for _ in 0..2 + self.site.below(12) {
            let number = self.senders.len();
            self.senders.push(socket);
            let subjects = format!("s.{} ack.{socket}.{number}", number % 3);
            self.site.write(socket, publish(&subjects, "", &body_of(number)).as_bytes());
        }
    }

    fn read_acks(&mut self) {
        for &socket in &self.publishers {
            for message in self.site.messages(socket) {
                let ack: Value = serde_json::from_str(&message.body).expect("JSON");
                let number = message.subject.rsplit('.').next().and_then(|text| text.parse().ok());
                if let Some(sequence) = ack["seq"].as_u64().filter(|_| ack["error"].is_null()) {
                    let earlier = self.acknowledged.insert(sequence, number.expect("a number"));
                    assert_eq!(earlier, None, "sequence {sequence} is acknowledged twice");
                }
            }
        }
        self.publishers.retain(|&socket| !self.site.is_closed(socket));
    }

    fn mend(&mut self) {
        for host in self.faults.mend(&mut self.site) {
            self.site.start_node(host);
        }
    }

    fn lose_power(&mut self, host: Host) {
        note(&mut self.site, &format!("{host} loses power"));
        self.site.kill(host);
        self.site.start_node(host);
    }

    /// The fault comes while the publishes are anywhere on their way.
    fn step(&mut self, number: usize) {
        self.publish_many();
        let nanos = self.site.pick(&[0, 50_000, 150_000, 400_000, MILLISECOND]);
        self.site.run(nanos);
        match number % 8 {
            2 => self.faults.strike(&mut self.site),
            6 => self.mend(),
            _ if self.site.below(12) == 0 => {
                let host = self.any_host();
                self.lose_power(host);
            }
            _ => {}
        }
        let millis = self.site.pick(&[0, 0, 0, 5, 5, 100, 300, 2500]);
        self.site.run(millis * MILLISECOND);
        self.read_acks();
    }

    /// Checks what a power loss of all servers leaves.
    fn check_stream(&mut self) {
        (0..self.site.nodes).for_each(|host| self.lose_power(host));
        self.site.await_cluster();
        let mut stored = BTreeMap::new();
        let mut numbers = BTreeSet::new();
        for message in self.site.contents("S") {
            let number: usize = message.body.parse().expect("a number");
            let sequence: Option<u64> = message.reply.split('.').nth(5).and_then(|text| text.parse().ok());
            assert_eq!(message.body, body_of(number));
            assert!(numbers.insert(number), "message {number} is stored twice");
            stored.insert(sequence.expect("a sequence"), number);
        }
        let mut latest = BTreeMap::new();
        for (sequence, &number) in &self.acknowledged {
            assert_eq!(stored.get(sequence), Some(&number), "sequence {sequence} is lost");
            assert!(latest.insert(self.senders[number], number) < Some(number), "{number} is out of order");
        }
        self.site.call((0, "A"), "s.0", "the stream takes messages again");
    }
}

#[test]
fn acknowledged_blocks_outlast_machine_faults() {
    let mut blocks = 0;
    let mut hits = 0;
    let mut acknowledged = 0;
    for world in World::each(6) {
        let mut run = Run::new(world);
        (0..34).for_each(|number| run.step(number));
        run.check_stream();
        blocks += run.site.blocks_passed;
        hits += run.site.disk_faults_hit;
        acknowledged += run.acknowledged.len();
    }
    println!("{acknowledged} acknowledged messages, {blocks} blocks between shards, {hits} disk faults");
    assert!(blocks > 0 && hits > 0 && acknowledged > 0);
}

#[test]
#[should_panic(expected = "is lost")]
fn the_check_notices_a_disk_that_ignores_syncs() {
    let mut run = Run::new(World::new(0));
    run.site.disks.entry(0).or_default().lies.insert(Some(FileKind::Wal));
    run.publish_many();
    run.read_acks();
    run.site.disks.entry(0).or_default().keep_sectors(|_, _| false);
    run.check_stream();
}
