//! Random transcripts must give the same packets on ringbolt as on Mosquitto.
//!
//! The standard leaves some things open, so they are not compared: a client's filters never overlap, and the
//! DUP flag, packet ids, the order of properties and of different topics, and reason 0x10 are ignored.

use super::{LISTENER, start, start_mosquitto, v5};
use crate::harness::cluster::await_interest;
use crate::harness::dice::Dice;
use crate::harness::mqtt::Mqtt;
use crate::replication::support::Cluster;
use ringbolt_needs::needs;
use ringbolt_protocol::mqtt::Version;
use ringbolt_protocol::mqtt::properties::{self as property, Properties, Value};
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message};

const CLIENTS: usize = 3;
const STEPS: usize = 60;
const TOPICS: &[&str] = &["a", "a/b", "a/b/c", "a/", "a//c", "b/x.y", "b/x y", "b/*", "b/>", "c/ü", "c/$d"];
/// The filters of one row overlap, and those of different rows do not.
const FILTERS: [&[&str]; 3] = [
    &["a", "a/#", "a/+", "a/+/c", "a/b/#", "a/+/+"],
    &["b/+", "b/#", "b/*", "b/>", "b/x.y"],
    &["c/+", "c/ü", "c/#"],
];

#[derive(Clone, Debug)]
enum Step {
    Connect(Login),
    Close { is_normal: bool },
    Subscribe(String, u8, Vec<u8>),
    Unsubscribe(String),
    Publish(Message),
}

fn message(dice: &mut Dice, prefix: &str, version: Version, number: usize) -> Message {
    let payload = if dice.chance(15) { String::new() } else { number.to_string() };
    let mut message = Message::new(&format!("{prefix}/{}", dice.pick(TOPICS)), &payload, dice.below(3) as u8);
    message.retain = dice.chance(30);
    for (id, value) in [
        (property::PAYLOAD_FORMAT, Value::Flag(1)),
        (property::CONTENT_TYPE, Value::Text(" text/plain; ü")),
        (property::RESPONSE_TOPIC, Value::Text("back/x.y")),
        (property::CORRELATION_DATA, Value::Binary(b"\0\xff\r\n")),
        (property::USER_PROPERTY, Value::Pair("k", "1")),
        (property::USER_PROPERTY, Value::Pair("", " a:b%20 ")),
        (property::USER_PROPERTY, Value::Pair("k", "")),
    ] {
        if version == Version::V5 && dice.chance(20) {
            message = message.with(id, value);
        }
    }
    message
}

/// The steps, each with its client.
fn transcript(seed: u64) -> Vec<(usize, Step)> {
    let (dice, prefix) = (&mut Dice::new(seed), format!("s{seed}"));
    let old = if seed.is_multiple_of(3) { Version::V3_1 } else { Version::V3_1_1 };
    let versions = [(); CLIENTS].map(|()| if dice.chance(60) { Version::V5 } else { old });
    let filters = [(); CLIENTS].map(|()| FILTERS.map(|row| format!("{prefix}/{}", dice.pick(row))));
    let (mut is_online, mut has_will) = ([false; CLIENTS], [false; CLIENTS]);
    let mut step = |number| {
        let client = dice.below(CLIENTS as u64) as usize;
        let (version, filter) = (versions[client], filters[client][dice.below(3) as usize].clone());
        let step = match if is_online[client] { dice.below(20) } else { 0 } {
            // Against 3.1.2-8, Mosquitto 2.0.11 drops the will of a connection whose session is taken over.
            0 if !(is_online[client] && has_will[client]) => {
                let mut login = Login::new(version, &format!("{prefix}c{client}"));
                if dice.chance(70) {
                    login = login.persistent(600);
                    login.clean_start = version == Version::V5 && dice.chance(20);
                }
                login.will = dice.chance(40).then(|| message(dice, &prefix, version, number));
                has_will[client] = login.will.is_some();
                Step::Connect(login)
            }
            0..4 => Step::Close { is_normal: dice.chance(50) },
            4..9 if version == Version::V5 => {
                // Mosquitto 2.0.11 keeps No Local and Retain As Published when a subscription is replaced.
                let flags = (seed + filter.len() as u64 + client as u64) % 4;
                let options = dice.below(3) | flags << 2 | dice.below(3) << 4;
                let identifier = [property::SUBSCRIPTION_IDENTIFIER, 1 + dice.below(100) as u8];
                Step::Subscribe(filter, options as u8, identifier[..2 * dice.below(2) as usize].to_vec())
            }
            4..9 => Step::Subscribe(filter, dice.below(3) as u8, Vec::new()),
            9 => Step::Unsubscribe(filter),
            _ => Step::Publish(message(dice, &prefix, version, number)),
        };
        is_online[client] = !matches!(step, Step::Close { .. });
        (client, step)
    };
    (0..STEPS).map(&mut step).collect()
}

/// What one client has got in one step.
#[derive(PartialEq, Default, Debug)]
struct Got {
    answers: Vec<Heard>,
    messages: Vec<Message>,
}

fn take_got(client: &mut Mqtt) -> Got {
    let (mut answers, mut messages) =
        (std::mem::take(&mut client.answers), std::mem::take(&mut client.messages));
    for answer in &mut answers {
        if let Heard::ConnAck { properties, .. } = answer {
            properties.clear();
        }
    }
    for message in &mut messages {
        let (mut all, mut sorted) = (Properties(&message.properties).iter().collect::<Vec<_>>(), Vec::new());
        all.sort_by_key(|&(id, _)| id);
        all.into_iter().for_each(|(id, value)| property::put(id, value, &mut sorted));
        (message.properties, message.id, message.is_duplicate) = (sorted, 0, false);
    }
    messages.sort_by(|left, right| left.topic.cmp(&right.topic));
    Got { answers, messages }
}

/// The clients of one broker. The last one watches all topics, and so shows when a will has taken effect.
struct Players<'a> {
    clients: Vec<Option<Mqtt>>,
    addresses: &'a [String],
    dice: Dice,
    /// Waits until the other nodes know the subscriptions on this one.
    spread: &'a dyn Fn(usize),
    nodes: [usize; CLIENTS],
}

impl<'a> Players<'a> {
    fn new(seed: u64, addresses: &'a [String], spread: &'a dyn Fn(usize)) -> Players<'a> {
        let mut watcher = Mqtt::connect(&addresses[0], v5(""));
        watcher.listen(&format!("s{seed}/#"), 2);
        spread(0);
        let clients = (0..CLIENTS).map(|_| None).chain([Some(watcher)]).collect();
        Players { clients, addresses, dice: Dice::new(seed), spread, nodes: [0; CLIENTS] }
    }

    /// ringbolt may send messages after it has answered a later packet, so it waits for those of `expected`.
    fn play(&mut self, (index, step): &(usize, Step), expected: &[Got]) -> Vec<Got> {
        let client = &mut self.clients[*index];
        match (step.clone(), client.as_mut()) {
            (Step::Connect(login), _) => {
                self.nodes[*index] = self.dice.below(self.addresses.len() as u64) as usize;
                let earlier = client.replace(Mqtt::open(&self.addresses[self.nodes[*index]], login));
                earlier.into_iter().for_each(|mut earlier| earlier.until(|_| false));
            }
            (Step::Close { is_normal }, _) => client.take().expect("it is online").close(is_normal),
            (Step::Subscribe(filter, options, properties), Some(own)) => {
                own.subscribe(&filter, options, &properties);
            }
            (Step::Unsubscribe(filter), Some(own)) => own.unsubscribe(&filter),
            (Step::Publish(message), Some(own)) => own.publish(message),
            (_, None) => unreachable!("the client is online"),
        }
        client.iter_mut().for_each(Mqtt::finish);
        if matches!(step, Step::Connect(_) | Step::Subscribe(..)) {
            (self.spread)(self.nodes[*index]);
        }
        let got = |(index, client): (usize, &mut Option<Mqtt>)| {
            let Some(client) = client else { return Got::default() };
            let count = expected.get(index).map_or(0, |got| got.messages.len());
            client.try_until(|own| own.messages.len() >= count);
            // Each step of a QoS 2 exchange may be followed by another message.
            (0..3).for_each(|_| client.finish());
            take_got(client)
        };
        self.clients.iter_mut().enumerate().map(got).collect()
    }
}

fn compare(addresses: &[String], spread: &dyn Fn(usize), seeds: u64) {
    let (_mosquitto, address) = start_mosquitto("");
    let reference = [address];
    for seed in ringbolt_testkit::seeds::range(seeds) {
        let steps = transcript(seed);
        let (mut mosquitto, mut ringbolt) =
            (Players::new(seed, &reference, &|_| {}), Players::new(seed, addresses, spread));
        for (number, step) in steps.iter().enumerate() {
            let expected = mosquitto.play(step, &[]);
            let got = ringbolt.play(step, &expected);
            for (client, (got, expected)) in got.iter().zip(&expected).enumerate() {
                let played = || steps[..=number].iter().map(|step| format!("{step:?}\n")).collect::<String>();
                assert_eq!(got, expected, "client {client}, RINGBOLT_SEED={seed}\n{}", played());
            }
        }
    }
}

#[needs(mosquitto)]
#[test]
fn random_transcripts_give_the_results_of_mosquitto_on_two_shards() {
    let server = start(&[]);
    compare(&[server.mqtt()], &|_| {}, 30);
}

#[needs(mosquitto)]
#[test]
fn random_transcripts_give_the_results_of_mosquitto_on_three_nodes() {
    let cluster = Cluster::start(3, LISTENER);
    let spread = |node| {
        (0..3)
            .filter(|&other| other != node)
            .for_each(|other| await_interest(cluster.node(other), cluster.node(node), ""));
    };
    compare(&[0, 1, 2].map(|node| cluster.mqtt_address(node)), &spread, 6);
}
