//! Random transcripts of clients on linked servers. Each pairing of ringbolt and nats-server must give the
//! results of nats-server alone.
//!
//! After each step, clients exchange markers. A marker follows its sender's messages and interest over the
//! link, so the results do not depend on timing. A gateway carries interest apart, so probes follow that.

mod gateways;
mod options;

use crate::harness::cluster::{Kind, Node, await_interest, cluster, unique};
use crate::harness::dice::Dice;
use crate::harness::nats::Nats;
use crate::harness::raw_nats::{RawNats, Received};
use crate::harness::server::PATIENCE;
use ringbolt_needs::needs;
use std::time::Instant;

const STEPS: usize = 40;
const SUBJECTS: [&str; 7] = ["t.a", "t.b", "t.a.x", "t.news.x", "t.ask", "t.help", "t.é"];
const PATTERNS: [&str; 9] =
    ["t.a", "t.b", "t.*", "t.>", "t.*.x", "t.help", "t.from.t.news.x", "t.from.>", "t.é"];

/// Markers also cross the imports, as the messages do.
const ACCOUNTS: &str = r#"accounts {
    A { users: [{user: A, password: A}]
        exports: [{stream: "t.news.*"}, {service: t.help}, {stream: mark.A}, {service: mark.B}] }
    B { users: [{user: B, password: B}]
        imports: [{stream: {account: A, subject: "t.news.*"}, prefix: t.from}
                  {service: {account: A, subject: t.help}, to: t.ask}
                  {stream: {account: A, subject: mark.A}}, {service: {account: A, subject: mark.B}}] }
}"#;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Topology {
    Route,
    RouteWithImports,
    Leaf,
    /// One server in each cluster, so the publisher's server has the first choice in a queue group.
    Gateways,
    /// Any other arrangement with gateways.
    Supercluster,
}

struct Client {
    connection: RawNats,
    node: usize,
    account: &'static str,
    sids: Vec<String>,
    /// The reply subject of the last request to a plain subscription.
    reply: Option<String>,
}

struct Player {
    topology: Topology,
    clients: Vec<Client>,
    /// What the current step has caused.
    results: Vec<String>,
    /// The node of the client that has taken this step.
    acting: usize,
    /// With gateways, a client of each node.
    probes: Vec<Nats>,
    _nodes: Vec<Node>,
}

impl Player {
    fn start(topology: Topology, kinds: [Kind; 2]) -> Player {
        let nodes = match topology {
            Topology::Route => cluster(&kinds, ""),
            Topology::RouteWithImports => cluster(&kinds, ACCOUNTS),
            Topology::Gateways | Topology::Supercluster => unreachable!("those have more nodes"),
            Topology::Leaf => {
                let hub = Node::hub(kinds[0], "");
                vec![Node::leaf(kinds[1], &hub, ""), hub]
            }
        };
        Player::on(nodes, topology)
    }

    /// For a leaf link, the leaf node comes first.
    fn on(nodes: Vec<Node>, topology: Topology) -> Player {
        let connect = |number: usize| {
            let (node, account, headers) = (number % nodes.len(), ["A", "B", "A"][number / 2], number != 5);
            let options = serde_json::json!({
                "user": account, "pass": account, "verbose": false, "pedantic": false,
                "headers": headers, "no_responders": headers,
            });
            let mut connection = RawNats::connect(&nodes[node].nats, &options.to_string());
            connection.say(&format!("SUB mark.* mark\r\nSUB inbox.{number} inbox\r\n"));
            connection.settle();
            Client { connection, node, account, sids: Vec::new(), reply: None }
        };
        let clients = (0..6).map(connect).collect();
        for (from, to) in nodes.iter().flat_map(|from| nodes.iter().map(move |to| (from, to))) {
            ["A", "B"]
                .into_iter()
                .filter(|_| from.name != to.name)
                .for_each(|user| await_interest(from, to, user));
        }
        let has_gateways = matches!(topology, Topology::Gateways | Topology::Supercluster);
        let probes = nodes.iter().filter(|_| has_gateways).map(|node| Nats::connect(node, "A")).collect();
        Player { topology, clients, results: Vec::new(), acting: 0, probes, _nodes: nodes }
    }

    /// Waits until each server has a new subscription of every other, and thus all earlier changes.
    fn probe_interest(&mut self) {
        if self.probes.is_empty() {
            return;
        }
        self.clients.iter_mut().for_each(|client| assert!(!client.connection.settle().contains("MSG")));
        let (count, deadline) = (self.probes.len(), Instant::now() + PATIENCE);
        for to in 0..count {
            let (subject, mut missing) = (format!("probe.{}", unique()), (0..count).collect::<Vec<_>>());
            self.probes[to].subscribe(&subject);
            while !missing.is_empty() {
                assert!(Instant::now() < deadline, "{missing:?} do not reach {to}");
                let heard = self.probes[to].drain();
                missing.retain(|from| {
                    !heard.iter().any(|own| own.subject == subject && own.payload == [*from as u8])
                });
                for &from in &missing {
                    self.probes[from].publish_bytes(&subject, "", &[], &[from as u8]);
                }
            }
            self.probes[to].say(&format!("UNSUB {subject}\r\n"));
        }
    }

    /// Returns each step with its sorted results.
    fn play(&mut self, seed: u64) -> Vec<(String, Vec<String>)> {
        let (mut dice, mut steps) = (Dice::new(seed), Vec::new());
        for step in 0..STEPS {
            let number = dice.below(6) as usize;
            let text = operation(&mut self.clients[number], (number, step), &mut dice);
            self.clients[number].connection.say(&text);
            self.acting = self.clients[number].node;
            self.exchange_markers(number..number + 1);
            // A delivery may have ended a subscription of any client.
            self.exchange_markers(0..6);
            self.probe_interest();
            self.results.sort();
            steps.push((
                format!("{number}: {:.80}", text.escape_debug().to_string()),
                std::mem::take(&mut self.results),
            ));
        }
        for client in &mut self.clients {
            client.sids.drain(..).for_each(|sid| client.connection.say(&format!("UNSUB {sid}\r\n")));
            client.reply = None;
        }
        self.exchange_markers(0..6);
        self.probe_interest();
        steps
    }

    fn exchange_markers(&mut self, senders: std::ops::Range<usize>) {
        for client in &mut self.clients[senders.clone()] {
            client.connection.say(&format!("PUB mark.{} 0\r\n\r\n", client.account));
        }
        for (number, client) in self.clients.iter_mut().enumerate() {
            let (mut markers, mut order) = (0, std::collections::BTreeMap::new());
            while markers < senders.len() {
                match client.connection.receive() {
                    Received::Message(message) if message.sid == "mark" => markers += 1,
                    Received::Message(message) => {
                        let recipient = match message.sid.split_once('-') {
                            // Over a leaf link, members on the publisher's server come first.
                            Some((group, _)) if self.topology == Topology::Leaf => {
                                format!("{group} on {}", client.node)
                            }
                            Some((group, _)) if self.topology == Topology::Gateways => {
                                format!("{group} at home: {}", client.node == self.acting)
                            }
                            Some((group, _)) => group.to_owned(),
                            None => {
                                client.reply = Some(message.reply.clone()).filter(|reply| !reply.is_empty());
                                let place = order
                                    .entry(message.sid.clone())
                                    .and_modify(|place| *place += 1)
                                    .or_insert(0);
                                // The request info names the server, and any member may lack headers.
                                let headers = message
                                    .headers
                                    .lines()
                                    .map(|line| line.split('{').next().unwrap_or_default());
                                let headers: std::collections::BTreeSet<&str> = headers.collect();
                                format!("client {number} sid {} #{place} {headers:?}", message.sid)
                            }
                        };
                        let reply = if message.reply.starts_with("_R_.") { "_R_" } else { &message.reply };
                        let body = String::from_utf8_lossy(&message.payload);
                        self.results.push(format!(
                            "{recipient}: {} {reply} {} {}",
                            message.subject,
                            body.len(),
                            body.trim_end()
                        ));
                    }
                    Received::Line(line) if line == "PING" => client.connection.say("PONG\r\n"),
                    other => panic!("client {number}: {other:?}"),
                }
            }
        }
        // nats-server forwards only the first reply to a service request.
        let mut seen = std::collections::BTreeSet::new();
        for client in &mut self.clients {
            client.reply.take_if(|reply| !seen.insert(reply.clone()));
        }
    }
}

fn operation(client: &mut Client, (number, step): (usize, usize), dice: &mut Dice) -> String {
    match dice.below(10) {
        0..2 => {
            client.sids.push(step.to_string());
            // On an imported subject, nats-server sometimes exceeds the limit.
            let limit = if dice.chance(25) && client.account == "A" {
                format!("UNSUB {step} {}\r\n", 1 + dice.below(3))
            } else {
                String::new()
            };
            format!("SUB {} {step}\r\n{limit}", dice.pick(&PATTERNS))
        }
        2..4 => {
            let group = format!("{}{}", dice.pick(&["q", "r"]), client.account);
            client.sids.push(format!("{group}-{step}"));
            format!("SUB {} {group} {group}-{step}\r\n", dice.pick(&PATTERNS))
        }
        4 if !client.sids.is_empty() => {
            format!("UNSUB {}\r\n", client.sids.remove(dice.below(client.sids.len() as u64) as usize))
        }
        5..8 if client.reply.is_some() => {
            format!("PUB {} 2\r\nok\r\n", client.reply.take().unwrap_or_default())
        }
        _ => {
            let (subject, has_headers) = (dice.pick(&SUBJECTS), number != 5 && dice.chance(30));
            // Whether a second request finds an ending subscription would depend on timing.
            let (reply, count) = if dice.chance(50) {
                (format!(" inbox.{number}"), 1)
            } else {
                (String::new(), 1 + dice.below(5))
            };
            let message = |index| {
                let body = format!("{index:<0$}", [0, 0, 0, 128, 3000, 60_000][dice.below(6) as usize]);
                match has_headers {
                    true => format!(
                        "HPUB {subject}{reply} 18 {}\r\nNATS/1.0\r\nK: v\r\n\r\n{body}\r\n",
                        18 + body.len()
                    ),
                    false => format!("PUB {subject}{reply} {}\r\n{body}\r\n", body.len()),
                }
            };
            (0..count).map(message).collect()
        }
    }
}

fn compare(topology: Topology, nats: Kind, transcripts: u64) {
    let seeds = ringbolt_testkit::seeds::range(transcripts);
    let mut reference = Player::start(topology, [nats, nats]);
    let expected: Vec<_> = seeds.clone().map(|seed| reference.play(seed)).collect();
    assert!(expected.iter().flatten().any(|(_, results)| !results.is_empty()), "nothing was delivered");
    // The 503 status of nats-server 2.10 lacks a header.
    let comparable = |results: &[String]| -> Vec<String> {
        let short = |line: &String| {
            if nats == Kind::Nats2_10 && line.contains("1.0 503") { "503".into() } else { line.clone() }
        };
        results.iter().map(short).collect()
    };
    for kinds in
        [[nats, Kind::Ringbolt(2)], [Kind::Ringbolt(1), nats], [Kind::Ringbolt(2), Kind::Ringbolt(1)]]
    {
        let mut player = Player::start(topology, kinds);
        for (seed, expected) in seeds.clone().zip(&expected) {
            let played = player.play(seed);
            for (step, ((_, ours), (_, theirs))) in played.iter().zip(expected).enumerate() {
                let steps = || played[..=step].iter().map(|(text, _)| &**text).collect::<Vec<_>>().join("\n");
                assert_eq!(
                    comparable(ours),
                    comparable(theirs),
                    "RINGBOLT_SEED={seed} {kinds:?}\n{}",
                    steps()
                );
            }
        }
    }
}

#[needs(nats_server)]
#[test]
fn transcripts_over_a_route_match_nats_server() {
    compare(Topology::Route, Kind::Nats, 3);
}

#[needs(nats_server)]
#[test]
fn transcripts_with_imports_over_a_route_match_nats_server() {
    compare(Topology::RouteWithImports, Kind::Nats, 3);
}

#[needs(nats_server)]
#[test]
fn transcripts_over_a_leaf_link_match_nats_server() {
    compare(Topology::Leaf, Kind::Nats, 3);
}

#[needs(nats_server_2_10)]
#[test]
fn transcripts_match_nats_server_2_10() {
    compare(Topology::Route, Kind::Nats2_10, 1);
    compare(Topology::Leaf, Kind::Nats2_10, 1);
}
