//! Cuts, crashes, leader changes, broken disks and a wrong clock between the packets of QoS 1 and 2
//! exchanges.

use super::device::{Device, Site, VERSIONS};
use crate::simulation::cluster::machine_faults::{MachineFaults, note};
use crate::simulation::cluster::streams::leader_of;
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World, publish};
use ringbolt_server::sim::cluster::Host;
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    /// The connection of the publisher or the subscriber breaks.
    Cut(usize),
    /// Its server loses power.
    Crash(usize),
    LeaderCrash,
    StepDown,
    /// A node is cut off from the others for a while.
    Partition,
}

const FAULTS: [Fault; 7] = [
    Fault::Cut(0),
    Fault::Cut(1),
    Fault::Crash(0),
    Fault::Crash(1),
    Fault::LeaderCrash,
    Fault::StepDown,
    Fault::Partition,
];

fn faults(site: Site) -> &'static [Fault] {
    &FAULTS[..if site == Site::Cluster { FAULTS.len() } else { 3 }]
}

/// A publisher and a subscriber with persistent sessions, who reconnect as long as it takes.
struct Pair {
    site: Site,
    devices: [Device; 2],
    is_online: [bool; 2],
    qos: u8,
    leader: Host,
    published: usize,
    heals_at: u64,
}

impl Pair {
    fn new(world: &mut World, site: Site, name: &str, qos: u8) -> Pair {
        let mut devices = ["publisher", "subscriber"].map(|role| {
            let version = world.pick(&VERSIONS);
            Device::connect(world, Login::new(version, &format!("{role} {name}")).persistent(3600))
        });
        devices[1].listen(world, &format!("subscriber {name}/#"), qos);
        let leader = if site == Site::Cluster { leader_of(&world.info((0, ""), "$MQTT")) } else { 0 };
        Pair { site, devices, is_online: [true; 2], qos, leader, published: 0, heals_at: 0 }
    }

    fn publish(&mut self) {
        let topic = format!("{}/t", self.devices[1].login.client_id);
        self.devices[0].publish(Message::new(&topic, &self.published.to_string(), self.qos));
        self.published += 1;
    }

    /// Sends or handles one packet, or lets time pass. Returns whether there was a packet.
    fn step(&mut self, world: &mut World, idle_nanos: u64) -> bool {
        if self.heals_at != 0 && self.heals_at <= world.now.0 {
            self.heals_at = 0;
            world.heal();
        }
        for (device, is_online) in self.devices.iter_mut().zip(&mut self.is_online) {
            if let Some(packet) = device.written.pop_front() {
                world.write(device.socket, &packet);
                return true;
            }
            let bytes = world.read(device.socket);
            device.read(&bytes);
            match device.handle_next() {
                Some(Heard::ConnAck { has_session, reason: 0, .. }) => {
                    assert!(has_session, "the session is lost");
                    *is_online = true;
                }
                Some(_) => {}
                None if world.is_closed(device.socket) => {
                    *is_online = false;
                    device.reopen(world);
                    world.run(10 * MILLISECOND);
                }
                None => continue,
            }
            return true;
        }
        world.run(idle_nanos);
        false
    }

    fn suffer(&mut self, fault: Fault, world: &mut World) {
        note(world, &format!("{fault:?}"));
        match fault {
            Fault::Cut(index) => {
                self.is_online[index] = false;
                self.devices[index].reopen(world);
            }
            Fault::Crash(_) | Fault::LeaderCrash => {
                let host =
                    if let Fault::Crash(index) = fault { self.devices[index].host } else { self.leader };
                world.kill(host);
                self.site.start(host, world);
            }
            Fault::StepDown => {
                let client = world.connect(self.leader, ringbolt_server::sim::cluster::CLIENT_PORT);
                let request = publish("$JS.API.STREAM.LEADER.STEPDOWN.$MQTT inbox", "", "");
                world.write(client, format!("CONNECT {{}}\r\n{request}").as_bytes());
            }
            Fault::Partition => {
                let host = world.pick(&[self.leader, self.devices[0].host, self.devices[1].host]);
                for other in (0..3).filter(|&other| other != host) {
                    world.cut(host, other);
                    world.cut(other, host);
                }
                self.heals_at = world.now.0 + world.pick(&[SECOND, 8 * SECOND]);
            }
        }
    }

    /// Takes steps, and publishes several messages in one write now and then.
    fn run_pipelined(&mut self, world: &mut World, steps: usize) {
        for _ in 0..steps {
            if self.is_online[0] && self.devices[0].in_flight() < 12 && world.below(12) == 0 {
                (0..=world.below(5)).for_each(|_| self.publish());
                self.devices[0].transfer(world);
            }
            let idle_nanos = world.pick(&[50_000, 200_000, MILLISECOND, 150 * MILLISECOND]);
            self.step(world, idle_nanos);
        }
    }

    fn numbers(&self) -> Vec<usize> {
        self.devices[1].messages.iter().map(|message| message.payload.parse().unwrap()).collect()
    }

    /// Runs until all is delivered, and checks it.
    fn finish(mut self, world: &mut World) {
        let (start, mut last_packet) = (world.now, world.now);
        loop {
            if self.step(world, (MILLISECOND / 4).max(world.now.since(last_packet) / 4)) {
                last_packet = world.now;
            }
            let has_all = self.numbers().contains(&(self.published - 1));
            let is_calm =
                self.is_online == [true; 2] && self.heals_at == 0 && self.devices[0].in_flight() == 0;
            if has_all && is_calm && world.now.since(last_packet) > SECOND {
                break;
            }
            assert!(
                world.now.since(start) < 120 * SECOND,
                "stuck: {:?} {:?}",
                self.numbers(),
                self.devices[0].in_flight()
            );
        }
        if self.site == Site::Cluster {
            world.await_nodes();
        }
        assert!(self.devices[1].resume(world));
        for _ in 0..20 {
            self.devices[1].exchange(world);
            world.run(10 * MILLISECOND);
        }
        let mut numbers = self.numbers();
        if self.qos == 1 {
            let mut seen = std::collections::BTreeSet::new();
            numbers.retain(|&number| seen.insert(number));
        }
        assert_eq!(numbers, (0..self.published).collect::<Vec<_>>());
        self.devices.iter_mut().for_each(|device| device.leave(world));
    }
}

fn suffer_after_each_packet(site: Site, qos: u8) {
    for (_, mut world) in Site::worlds(&[site], 1, |world| world.events_per_check = 256) {
        let world = &mut world;
        // Each of the two exchanges has 2 packets with QoS 1, and 4 with QoS 2.
        for (&fault, packets) in
            faults(site).iter().flat_map(|fault| (1..=4 * qos).map(move |count| (fault, count)))
        {
            let mut pair = Pair::new(world, site, &format!("{fault:?} {packets}"), qos);
            pair.publish();
            for _ in 0..packets {
                assert!((0..10_000).any(|_| pair.step(world, MILLISECOND / 10)), "the exchange has stopped");
            }
            // The server may be anywhere in its work on the packet.
            let pause = world.pick(&[0, 30_000, 100_000, 300_000, MILLISECOND]);
            world.run(pause);
            pair.suffer(fault, world);
            pair.finish(world);
        }
    }
}

#[test]
fn a_fault_after_any_packet_loses_nothing_on_one_server() {
    suffer_after_each_packet(Site::Single, 1);
    suffer_after_each_packet(Site::Single, 2);
}

#[test]
fn a_fault_after_any_packet_of_qos_1_loses_nothing_in_a_cluster() {
    suffer_after_each_packet(Site::Cluster, 1);
}

#[test]
fn a_fault_after_any_packet_of_qos_2_loses_and_repeats_nothing_in_a_cluster() {
    suffer_after_each_packet(Site::Cluster, 2);
}

#[test]
fn random_faults_with_many_messages_in_flight_keep_the_guarantees() {
    for (site, mut world) in Site::worlds(&Site::STORING, 6, |world| world.events_per_check = 256) {
        let world = &mut world;
        let qos = world.pick(&[1, 2, 2]);
        let mut pair = Pair::new(world, site, "random", qos);
        for _ in 0..3000 {
            if pair.is_online[0] && pair.devices[0].in_flight() < 20 && world.below(6) == 0 {
                pair.publish();
            }
            let idle_nanos = world.pick(&[50_000, 50_000, MILLISECOND, 50 * MILLISECOND]);
            pair.step(world, idle_nanos);
            if world.below(150) == 0 {
                pair.leader = world.pick(site.hosts());
                let fault = world.pick(faults(site));
                pair.suffer(fault, world);
            }
        }
        pair.finish(world);
    }
}

#[test]
fn acknowledged_messages_outlast_machine_faults() {
    let prepare = |world: &mut World| {
        MachineFaults::prepare(world);
        world.events_per_check = 256;
        world.shards_max = 2;
    };
    let mut hits = 0;
    let mut messages = 0;
    for (site, mut world) in Site::worlds(&Site::STORING, 4, prepare) {
        let world = &mut world;
        let qos = world.pick(&[1, 2]);
        let mut pair = Pair::new(world, site, "machine", qos);
        let mut machines = MachineFaults::new(world, site.hosts().len() as Host);
        pair.publish();
        for _ in 0..4 {
            pair.run_pipelined(world, 80);
            machines.strike(world);
            let steps = world.pick(&[10, 40, 160]);
            pair.run_pipelined(world, steps);
            if world.below(2) == 0 {
                let fault = world.pick(faults(site));
                pair.suffer(fault, world);
                pair.run_pipelined(world, 20);
            }
            machines.mend(world).into_iter().for_each(|host| site.start(host, world));
        }
        messages += pair.published;
        pair.finish(world);
        hits += world.disk_faults_hit;
    }
    println!("{messages} messages, {hits} disk faults");
    assert!(hits > 0);
}
