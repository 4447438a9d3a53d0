//! Sites with an MQTT listener, and their clients.

use crate::simulation::cluster::world::{MILLISECOND, SECOND, World, hub, member};
use ringbolt_protocol::mqtt::Version;
use ringbolt_server::sim::cluster::{Host, MQTT_PORT, Socket};
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message, MqttClient};
use ringbolt_streams::AccountLimits;
use std::ops::{Deref, DerefMut};

pub const VERSIONS: [Version; 2] = [Version::V3_1_1, Version::V5];

pub fn v5(client_id: &str) -> Login {
    Login::new(Version::V5, client_id)
}

/// The servers of a test.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Site {
    /// One server without a store.
    Bare,
    /// Three servers without stores.
    Routed,
    Single,
    Cluster,
}

impl Site {
    pub const ALL: [Site; 4] = [Site::Bare, Site::Routed, Site::Single, Site::Cluster];
    pub const STORING: [Site; 2] = [Site::Single, Site::Cluster];

    /// A started world for each site and seed.
    pub fn worlds(
        sites: &[Site],
        seeds: u64,
        prepare: impl Fn(&mut World),
    ) -> impl Iterator<Item = (Site, World)> {
        let all = sites.iter().flat_map(move |&site| World::each(seeds).map(move |world| (site, world)));
        all.map(move |(site, mut world)| {
            (world.mqtt.is_enabled, world.events_per_check) = (true, 32);
            (0..3).for_each(|account| world.access.allow_streams(account, Some(AccountLimits::NONE)));
            world.mqtt.awaits_store = (site == Site::Routed).then_some(false);
            prepare(&mut world);
            world.log.push(format!("{site:?}"));
            site.hosts().iter().for_each(|&host| site.start(host, &mut world));
            match site {
                Site::Cluster => world.await_nodes(),
                _ => world.run(2 * SECOND),
            }
            (site, world)
        })
    }

    pub fn hosts(self) -> &'static [Host] {
        if matches!(self, Site::Bare | Site::Single) { &[0] } else { &[0, 1, 2] }
    }

    pub fn start(self, host: Host, world: &mut World) {
        if Site::STORING.contains(&self) {
            world.disks.entry(host).or_default();
        }
        world.start(host, &if self.hosts().len() == 1 { hub(host) } else { member(host, "c", self.hosts()) });
    }

    /// Cuts the power of all servers, and starts them again.
    pub fn restart(self, world: &mut World) {
        self.hosts().iter().for_each(|&host| world.kill(host));
        self.hosts().iter().for_each(|&host| self.start(host, world));
    }
}

pub struct Device {
    client: MqttClient,
    pub host: Host,
    pub socket: Socket,
    /// The packets that were handled, other than messages and their acknowledgements.
    pub answers: Vec<Heard>,
}

/// One of the hosts of the site that is up.
fn any_host(world: &mut World) -> Host {
    let running: Vec<Host> = (0..3).filter(|&host| world.is_running(host)).collect();
    world.pick(&running)
}

impl Device {
    /// Opens a connection without sending anything.
    pub fn open(world: &mut World, host: Host, login: Login) -> Device {
        Device {
            client: MqttClient::new(login),
            host,
            socket: world.connect(host, MQTT_PORT),
            answers: Vec::new(),
        }
    }

    /// Connects to any server.
    #[track_caller]
    pub fn connect(world: &mut World, login: Login) -> Device {
        let host = any_host(world);
        Device::connect_to(world, host, login)
    }

    #[track_caller]
    pub fn connect_to(world: &mut World, host: Host, login: Login) -> Device {
        let mut device = Device::open(world, host, login);
        device.greeting(world);
        device
    }

    /// The reason in the CONNACK.
    pub fn refusal(world: &mut World, login: Login) -> u8 {
        let host = any_host(world);
        let Heard::ConnAck { reason, .. } = Device::open(world, host, login).answer(world) else {
            panic!("no CONNACK")
        };
        reason
    }

    /// Waits for the CONNACK. Returns whether the session was present.
    #[track_caller]
    pub fn greeting(&mut self, world: &mut World) -> bool {
        match self.answer(world) {
            Heard::ConnAck { has_session, reason: 0, .. } => has_session,
            other => panic!("{other:?}"),
        }
    }

    /// Drops the connection, and opens one to any server.
    pub fn reopen(&mut self, world: &mut World) {
        world.close(self.socket);
        self.host = any_host(world);
        self.socket = world.connect(self.host, MQTT_PORT);
        self.answers.clear();
        self.client.reconnect();
    }

    /// Returns whether the session was present.
    #[track_caller]
    pub fn resume(&mut self, world: &mut World) -> bool {
        self.reopen(world);
        self.greeting(world)
    }

    pub fn leave(&mut self, world: &mut World) {
        self.client.disconnect();
        self.ending(world);
    }

    /// Sends and reads, but answers nothing.
    pub fn transfer(&mut self, world: &mut World) {
        world.write(self.socket, &self.client.take_written());
        self.client.read(&world.read(self.socket));
    }

    pub fn exchange(&mut self, world: &mut World) {
        self.transfer(world);
        while let Some(heard) = self.client.handle_next() {
            if !matches!(heard, Heard::Publish(_) | Heard::Ack(_, _, 0)) {
                self.answers.push(heard);
            }
        }
        world.write(self.socket, &self.client.take_written());
    }

    #[track_caller]
    pub fn until(&mut self, world: &mut World, what: &str, is_done: impl Fn(&Device, &World) -> bool) {
        let mut start = world.now;
        while !is_done(self, world) {
            let (answers, count) = (&self.answers, self.messages.len());
            let waited = world.now.since(start);
            assert!(waited < 70 * SECOND, "no {what}, after {count} messages and {answers:?}");
            world.run((MILLISECOND / 2).max(waited / 8));
            self.exchange(world);
            if self.messages.len() > count {
                start = world.now;
            }
        }
    }

    #[track_caller]
    pub fn answer(&mut self, world: &mut World) -> Heard {
        self.until(world, "answer", |own, _| !own.answers.is_empty());
        self.answers.remove(0)
    }

    /// Waits until the server has closed the connection. Returns the reason, if it gave one.
    #[track_caller]
    pub fn ending(&mut self, world: &mut World) -> Option<u8> {
        self.until(world, "close", |own, world| world.is_closed(own.socket));
        self.exchange(world);
        match self.answers.last() {
            Some(&Heard::Disconnect(reason) | &Heard::ConnAck { reason, .. }) => Some(reason),
            _ => None,
        }
    }

    /// Returns the granted QoS or the refusal. Other nodes have the interest when it returns.
    #[track_caller]
    pub fn listen(&mut self, world: &mut World, filter: &str, options: u8) -> u8 {
        self.client.subscribe(filter, options, &[]);
        let Heard::SubAck(reasons) = self.answer(world) else { panic!("no SUBACK") };
        world.run(20 * MILLISECOND);
        reasons[0]
    }

    /// Publishes, and completes the exchange.
    #[track_caller]
    pub fn send(&mut self, world: &mut World, message: Message) {
        self.client.publish(message);
        self.finish(world);
    }

    /// Waits until the server has handled all packets.
    #[track_caller]
    pub fn finish(&mut self, world: &mut World) {
        self.until(world, "acknowledgement", |own, _| own.in_flight() == 0);
        self.client.ping();
        self.until(world, "PINGRESP", |own, _| own.answers.contains(&Heard::Pong));
        self.answers.retain(|heard| *heard != Heard::Pong);
    }

    /// Waits for `count` messages, and a little longer for any beyond them.
    #[track_caller]
    pub fn exactly(&mut self, world: &mut World, count: usize) -> Vec<Message> {
        self.until(world, "messages", |own, _| own.messages.len() >= count);
        for _ in 0..10 {
            world.run(20 * MILLISECOND);
            self.exchange(world);
        }
        assert_eq!(self.messages.len(), count, "{:?}", self.messages);
        std::mem::take(&mut self.client.messages)
    }

    /// Expects these payloads, separated by spaces.
    #[track_caller]
    pub fn expect(&mut self, world: &mut World, payloads: &str) {
        let wanted: Vec<&str> = payloads.split_whitespace().collect();
        let got: Vec<String> = self.exactly(world, wanted.len()).into_iter().map(|own| own.payload).collect();
        assert_eq!(got, wanted);
    }
}

impl Deref for Device {
    type Target = MqttClient;

    fn deref(&self) -> &MqttClient {
        &self.client
    }
}

impl DerefMut for Device {
    fn deref_mut(&mut self) -> &mut MqttClient {
        &mut self.client
    }
}
