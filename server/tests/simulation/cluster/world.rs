//! Settings and clients for simulated servers.

use ringbolt_server::sim::cluster::{
    CLIENT_PORT, GATEWAY_PORT, Host, LEAF_PORT, Network, ROUTE_PORT, Socket, address,
};
use ringbolt_server::sim::nats_client::{Heard, NatsClient};
use ringbolt_server::sim::{small_limits, some_pieces, some_room, some_steps};
use ringbolt_shard::auth::{Access, Credential, Rule, Rules, Secret, User};
use ringbolt_shard::cluster::{
    Endpoint, GatewaySettings, LeafListener, LeafRemote, LinkSettings, RemoteGateway, RouteSettings, Url,
};
use ringbolt_shard::internal::random::Random;
use ringbolt_shard::limits::mqtt::MqttLimits;
use ringbolt_shard::limits::rates::Rates;
use ringbolt_shard::limits::{Limits, SlowConsumerPolicy};
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

pub const MILLISECOND: u64 = 1_000_000;
pub const SECOND: u64 = 1000 * MILLISECOND;

pub fn url(host: Host, port: u16) -> Url {
    Url { endpoint: Endpoint { host: address(host).to_string(), port }, ..Url::default() }
}

/// A server that accepts leaf nodes.
pub fn hub(host: Host) -> LinkSettings {
    let listener = LeafListener { advertise: url(host, LEAF_PORT).endpoint, ..LeafListener::default() };
    LinkSettings { leaf_listener: Some(listener), ..LinkSettings::default() }
}

pub fn member(host: Host, cluster: &str, seeds: &[Host]) -> LinkSettings {
    let routes = RouteSettings {
        listen: url(host, ROUTE_PORT).endpoint,
        urls: seeds.iter().map(|&seed| url(seed, ROUTE_PORT)).collect(),
        connect_urls: vec![url(host, CLIENT_PORT).endpoint.to_string()],
        ..RouteSettings::default()
    };
    LinkSettings { cluster_name: cluster.to_owned(), routes: Some(routes), ..hub(host) }
}

pub fn leaf(mut settings: LinkSettings, of: Host) -> LinkSettings {
    settings.leaf_remotes.push(LeafRemote { urls: vec![url(of, LEAF_PORT)], ..LeafRemote::default() });
    settings
}

/// Gives a server of the cluster `name` gateways to one host of each of the `remotes`.
pub fn with_gateways(
    settings: LinkSettings,
    (host, name): (Host, &str),
    remotes: &[(&str, Host)],
) -> LinkSettings {
    let remote = |&(name, host): &(&str, Host)| RemoteGateway {
        name: name.to_owned(),
        urls: vec![url(host, GATEWAY_PORT)],
    };
    let gateways = GatewaySettings {
        advertise: url(host, GATEWAY_PORT).endpoint,
        remotes: remotes.iter().map(remote).collect(),
        ..GatewaySettings::default()
    };
    LinkSettings { cluster_name: name.to_owned(), gateways: Some(gateways), ..settings }
}

pub fn gateways(settings: &mut LinkSettings) -> &mut GatewaySettings {
    settings.gateways.as_mut().expect("a server with gateways")
}

pub fn routes(settings: &mut LinkSettings) -> &mut RouteSettings {
    settings.routes.as_mut().expect("a member")
}

/// Each account has a user of its name, with the password `p`.
pub fn accounts(names: &[&str]) -> Access {
    let mut access = Access::default();
    for name in names {
        let account = access.add_account(name).expect("a free number");
        access.add_user(User::new(name, Credential::Password(Secret::new("p")), account));
    }
    access
}

pub fn denying(pattern: &str) -> Rules {
    Rules { allow: None, deny: Rule::parse(pattern).into_iter().collect() }
}

#[derive(Debug)]
pub struct Message {
    pub sid: String,
    pub subject: String,
    pub reply: String,
    /// Without headers.
    pub body: String,
    pub headers: String,
}

impl Message {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

/// Prints its seed and log if the test fails.
pub struct World {
    network: Network,
    pub seed: u64,
    pub access: Access,
    pub shards_min: usize,
    pub shards_max: usize,
    pub rates: Rates,
    pub mqtt: MqttLimits,
    pub memory_bytes_max: usize,
    pub payload_bytes_max: usize,
    pub outbox_bytes_max: usize,
    dice: Random,
    clients: BTreeMap<Socket, NatsClient>,
}

impl World {
    pub fn new(seed: u64) -> World {
        let (network, dice) = (Network::new(seed), Random::new(!seed));
        World {
            network,
            seed,
            access: Access::default(),
            shards_min: 1,
            shards_max: 3,
            rates: Rates::default(),
            mqtt: MqttLimits::default(),
            memory_bytes_max: 1 << 30,
            outbox_bytes_max: 256 << 10,
            payload_bytes_max: small_limits(1).payload_bytes_max,
            dice,
            clients: BTreeMap::new(),
        }
    }

    /// One world for each seed of this test tier.
    pub fn each(quick: u64) -> impl Iterator<Item = World> {
        ringbolt_testkit::seeds::range(quick).map(World::new)
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.dice.below(bound as u32) as usize
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    pub fn start(&mut self, host: Host, settings: &LinkSettings) {
        let (turn_steps, client_steps) = some_steps(self.seed);
        let shards = self.shards_min + self.below(self.shards_max + 1 - self.shards_min);
        let limits = Limits {
            turn_steps,
            client_steps,
            piece_steps: some_pieces(self.seed),
            gathered_bytes_max: some_room(self.seed),
            rates: self.rates.clone(),
            mqtt: self.mqtt.clone(),
            memory_bytes_max: self.memory_bytes_max,
            payload_bytes_max: self.payload_bytes_max,
            connections_max: 1024,
            subscriptions_max: 1024,
            outbox_bytes_max: self.outbox_bytes_max,
            mesh_pending_bytes_max: self.payload_bytes_max.max(64 << 10),
            slow_consumer: SlowConsumerPolicy::Hold,
            ping_interval_nanos: 3600 * SECOND,
            ..small_limits(shards)
        };
        self.network.start(host, &limits, &self.access, settings);
    }

    /// Starts a cluster on the first hosts.
    pub fn cluster(&mut self, size: Host) {
        (0..size).for_each(|host| self.start(host, &member(host, "c", &[0])));
        self.run(2 * SECOND);
    }

    /// Connects as `user` and sends `text`.
    pub fn client(&mut self, host: Host, user: &str, text: &str) -> Socket {
        let socket = self.connect(host, CLIENT_PORT);
        let options = r#""verbose":false,"pedantic":false,"headers":true,"protocol":1,"pass":"p""#;
        self.write(socket, format!("CONNECT {{{options},\"user\":\"{user}\"}}\r\nPING\r\n{text}").as_bytes());
        self.settle();
        socket
    }

    pub fn say(&mut self, socket: Socket, text: &str) {
        self.write(socket, text.as_bytes());
        self.settle();
    }

    pub fn text(&mut self, socket: Socket) -> String {
        String::from_utf8_lossy(&self.read(socket)).into()
    }

    /// Reads until nothing more arrives.
    pub fn messages(&mut self, socket: Socket) -> Vec<Message> {
        loop {
            self.settle();
            let (bytes, client) = (self.network.read(socket), self.clients.entry(socket).or_default());
            client.read(&bytes);
            if bytes.is_empty() {
                return client.heard.drain(..).filter_map(message).collect();
            }
        }
    }

    /// The messages that have arrived. No time passes.
    pub fn arrived(&mut self, socket: Socket) -> Vec<Message> {
        if !self.has_input(socket) {
            return Vec::new();
        }
        let client = self.clients.entry(socket).or_default();
        client.read(&self.network.read(socket));
        for heard in client.heard.extract_if(.., |heard| matches!(heard, Heard::Error(_) | Heard::Ping)) {
            match heard {
                Heard::Error(error) => self.network.log.push(format!("client {socket}: -ERR {error}")),
                _ => self.network.write(socket, b"PONG\r\n"),
            }
        }
        client.heard.drain(..).filter_map(message).collect()
    }

    pub fn bodies(&mut self, socket: Socket) -> Vec<String> {
        self.messages(socket).into_iter().map(|message| message.body).collect()
    }

    pub fn logged(&self, text: &str) -> usize {
        self.log.iter().filter(|line| line.contains(text)).count()
    }
}

fn message(heard: Heard) -> Option<Message> {
    assert!(!matches!(heard, Heard::Error(_)), "{heard:?}");
    let Heard::Message { sid, subject, reply, payload } = heard else { return None };
    let whole = String::from_utf8_lossy(&payload);
    let (headers, body) = whole.rsplit_once("\r\n\r\n").unwrap_or(("", &whole));
    let (headers, body) = (headers.to_owned(), body.trim_end().to_owned());
    Some(Message { sid, subject, reply: reply.unwrap_or_default(), body, headers })
}

/// `subjects` is the subject, and optionally the reply subject. `header` is one header, or empty.
pub fn publish(subjects: &str, header: &str, body: &str) -> String {
    let block = format!("NATS/1.0\r\n{header}\r\n\r\n");
    match header {
        "" => format!("PUB {subjects} {}\r\n{body}\r\n", body.len()),
        _ => format!("HPUB {subjects} {} {}\r\n{block}{body}\r\n", block.len(), block.len() + body.len()),
    }
}

impl Deref for World {
    type Target = Network;

    fn deref(&self) -> &Network {
        &self.network
    }
}

impl DerefMut for World {
    fn deref_mut(&mut self) -> &mut Network {
        &mut self.network
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "{}\nRINGBOLT_SEED={}",
                self.log[self.log.len().saturating_sub(20)..].join("\n"),
                self.seed
            );
        }
    }
}
