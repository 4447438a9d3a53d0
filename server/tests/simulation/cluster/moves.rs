//! Clients reconnect to another node or shard, and keep their inboxes.

use super::durable_groups::Site;
use super::streams::leader_of;
use super::world::{MILLISECOND, SECOND, World, denying, member, publish};
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_shard::auth::{Credential, Permissions, Secret, User};
use ringbolt_shard::cluster::LinkSettings;
use serde_json::json;
use std::collections::BTreeMap;

/// The second may not publish to inboxes, so only its own connection gets the answers to its requests.
const USERS: [&str; 2] = ["A", "confined"];
/// `consume` repeats its reply subject, `fetch` takes a new one for each pull, and `next` pulls with an ack.
const READERS: [&str; 8] = ["consume", "ranked", "push", "ordered", "watch", "fetch", "next", "group"];

/// What happens to the node that a client leaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    StaysUp,
    /// It does not notice that the client has gone.
    KeepsConnection,
    /// It stops in order, as in a rolling restart.
    Drains,
    Restarts,
    Dies,
}

impl Fate {
    pub fn strike(self, site: &mut Site, host: Host, clients: &[Socket]) {
        match self {
            Fate::StaysUp => clients.iter().for_each(|&client| site.close(client)),
            Fate::KeepsConnection => {}
            Fate::Drains => {
                site.drain(host);
                site.until("the stop", |world| !world.is_running(host));
                site.start_node(host);
            }
            Fate::Dies => site.kill(host),
            Fate::Restarts => {
                site.kill(host);
                site.start_node(host);
            }
        }
    }
}

/// Returns a site with the stream `S`, and the leader of that.
fn start(world: World, nodes: Host) -> (Site, Host) {
    let mut site = Site::new(world, nodes, if nodes == 1 { 4 } else { 2 });
    let permissions = Some(Permissions { publish: denying("inbox.>"), ..Permissions::default() });
    let user = User::new("confined", Credential::Password(Secret::new("p")), 1);
    site.access.add_user(User { permissions, ..user });
    let access = site.access.clone();
    for host in 0..nodes {
        let settings = if nodes == 1 { LinkSettings::default() } else { member(host, "c", &[0, 1, 2]) };
        site.reload(host, &access, &settings);
    }
    let info =
        site.api("STREAM.CREATE.S", &json!({ "subjects": ["s.*"], "name": "S", "num_replicas": nodes }));
    (site, if nodes == 1 { 0 } else { leader_of(&info) })
}

fn creation(reader: &str, user: &str) -> String {
    let name = format!("{reader}-{user}");
    let target = format!("pushed.{name}");
    let config = match reader {
        "group" => return String::new(),
        "push" => json!({ "durable_name": name, "deliver_subject": target, "ack_policy": "none" }),
        "ordered" | "watch" => json!({
            "name": name, "deliver_subject": target, "ack_policy": "none", "filter_subject": "s.*",
            "mem_storage": true, "num_replicas": 1, "flow_control": true, "idle_heartbeat": 600 * SECOND,
            "deliver_policy": if reader == "watch" { "last_per_subject" } else { "all" },
        }),
        "ranked" => json!({
            "durable_name": name, "ack_policy": "explicit", "ack_wait": 600 * SECOND,
            "priority_policy": "prioritized", "priority_groups": ["g"],
        }),
        _ => json!({ "durable_name": name, "ack_policy": "explicit", "ack_wait": 600 * SECOND }),
    };
    let request = json!({ "stream_name": "S", "config": config }).to_string();
    publish(&format!("$JS.API.CONSUMER.CREATE.S.{name} created"), "", &request)
}

fn subscription(reader: &str, user: &str, replicas: usize) -> String {
    match reader {
        "group" => format!("SUB jobs.{user} {user};ack;durable;replicas={replicas};prefetch=64 group\r\n"),
        "push" | "ordered" | "watch" => format!("SUB pushed.{reader}-{user} {reader}\r\n"),
        _ => format!("SUB inbox.{reader}-{user}.* {reader}\r\n"),
    }
}

fn pull(reader: &str, user: &str, moves: usize) -> String {
    let name = format!("{reader}-{user}");
    let next = format!("$JS.API.CONSUMER.MSG.NEXT.S.{name} inbox.{name}");
    match reader {
        "consume" => publish(&format!("{next}.0"), "", "500"),
        "ranked" => publish(&format!("{next}.0"), "", r#"{"batch":500,"group":"g"}"#),
        "next" if moves > 0 => {
            publish(&format!("$JS.ACK.S.{name}.1.1.1.1.0 inbox.{name}.{moves}"), "", "+NXT 500")
        }
        "fetch" | "next" => publish(&format!("{next}.{moves}"), "", "500"),
        _ => String::new(),
    }
}

fn connect(site: &mut Site, host: Host, readers: &[&str]) -> [Socket; 2] {
    let replicas = site.replicas();
    USERS.map(|user| {
        let text: String = readers.iter().map(|reader| subscription(reader, user, replicas)).collect();
        site.client(host, user, &text)
    })
}

fn connect_and_create(site: &mut Site, host: Host, readers: &[&str]) -> [Socket; 2] {
    let clients = connect(site, host, readers);
    for (client, user) in clients.into_iter().zip(USERS) {
        site.say(client, &readers.iter().map(|reader| creation(reader, user)).collect::<String>());
    }
    site.run(SECOND);
    clients
}

/// Pulls, and expects that each reader gets the next ten messages at once and in order.
fn read_ten(site: &mut Site, clients: [Socket; 2], readers: &[&str], publishers_host: Host, moves: usize) {
    for (client, user) in clients.into_iter().zip(USERS) {
        site.say(client, &readers.iter().map(|reader| pull(reader, user, moves)).collect::<String>());
    }
    site.run(100 * MILLISECOND);
    let round =
        |number: u8| ["s.x", "jobs.A", "jobs.confined"].map(|to| publish(to, "", &number.to_string()));
    site.client(publishers_host, "A", &(0..10).flat_map(round).collect::<String>());
    site.run(200 * MILLISECOND);
    let received = clients.map(|client| {
        let mut bodies = BTreeMap::<String, String>::new();
        for message in site.messages(client) {
            if message.sid == "group" {
                site.write(client, publish(&message.reply, "", "").as_bytes());
            }
            bodies.entry(message.sid).or_default().push_str(&message.body);
        }
        bodies
    });
    let all = BTreeMap::from_iter(readers.iter().map(|&reader| (reader.to_owned(), "0123456789".to_owned())));
    assert_eq!(received, [all.clone(), all]);
    site.run(100 * MILLISECOND);
}

/// The clients begin one node after the leader. Each move names the next node in the same way.
fn follow(nodes: Host, readers: &[&str], moves: &[(Fate, Host)]) {
    for world in World::each(1) {
        let (mut site, leader) = start(world, nodes);
        let mut host = (leader + 1) % nodes;
        let mut clients = connect_and_create(&mut site, host, readers);
        read_ten(&mut site, clients, readers, leader, 0);
        for (count, &(fate, distance)) in (1..).zip(moves) {
            site.log.push(format!("the clients leave n{host}: {fate:?}"));
            fate.strike(&mut site, host, &clients);
            host = (leader + distance) % nodes;
            clients = connect(&mut site, host, readers);
            // A durable group may have lost its leader with that node.
            site.run(if matches!(fate, Fate::Drains | Fate::Restarts | Fate::Dies) {
                2 * SECOND
            } else {
                SECOND / 10
            });
            read_ten(&mut site, clients, readers, leader, count);
        }
    }
}

#[test]
fn consumers_follow_a_client_to_another_shard() {
    follow(1, &READERS, &[(Fate::StaysUp, 0); 3]);
}

#[test]
fn consumers_follow_a_client_whose_old_node_stays_up() {
    follow(3, &READERS, &[2, 2, 0, 1].map(|distance| (Fate::StaysUp, distance)));
}

#[test]
fn consumers_follow_a_client_whose_old_node_restarts() {
    follow(3, &READERS, &[(Fate::Restarts, 2), (Fate::Drains, 1)]);
}

#[test]
fn consumers_follow_a_client_whose_old_node_dies() {
    follow(3, &READERS, &[(Fate::Dies, 2)]);
}

/// A rolling restart also reaches the leader. Ordered consumers and watches live in its memory, and their
/// clients create them again.
#[test]
fn consumers_follow_a_client_that_leaves_their_leader() {
    let readers = ["consume", "ranked", "push", "fetch", "next", "group"];
    for fate in [Fate::StaysUp, Fate::Drains, Fate::Restarts, Fate::Dies] {
        for world in World::each(1) {
            let (mut site, leader) = start(world, 3);
            let clients = connect_and_create(&mut site, leader, &readers);
            let next = (leader + 1) % 3;
            read_ten(&mut site, clients, &readers, next, 0);
            site.log.push(format!("the clients leave n{leader}: {fate:?}"));
            fate.strike(&mut site, leader, &clients);
            let clients = connect(&mut site, next, &readers);
            site.run(5 * SECOND);
            read_ten(&mut site, clients, &readers, next, 1);
        }
    }
}

#[test]
fn consumers_follow_an_inbox_whose_old_connection_seems_open() {
    follow(3, &READERS[..5], &[(Fate::KeepsConnection, 2), (Fate::KeepsConnection, 0)]);
}

#[test]
fn an_ordered_consumer_no_longer_depends_on_the_node_that_its_client_has_left() {
    for world in World::each(1) {
        let (mut site, leader) = start(world, 3);
        let [old, new] = [1, 2].map(|distance| (leader + distance) % 3);
        let subscription = subscription("ordered", "A", 3);
        let first = site.client(old, "A", &(subscription.clone() + &creation("ordered", "A")));
        site.run(SECOND);
        let second = site.client(new, "A", &subscription);
        site.close(first);
        site.run(100 * MILLISECOND);
        site.cut(old, new);
        site.client(leader, "A", &publish("s.x", "", "direct"));
        site.run(100 * MILLISECOND);
        assert_eq!(site.bodies(second), ["direct"]);
    }
}

#[test]
fn a_pull_outlasts_another_connection_that_has_used_its_inbox() {
    for world in World::each(1) {
        let (mut site, _) = start(world, 1);
        site.client(0, "A", &creation("consume", "A"));
        site.run(100 * MILLISECOND);
        let subscription = subscription("consume", "A", 1);
        let text = subscription.clone() + &pull("consume", "A", 0);
        let [owner, other, observer] =
            [&text, &text, &subscription].map(|text| site.client(0, "confined", text));
        site.close(other);
        site.run(100 * MILLISECOND);
        site.client(0, "A", &publish("s.x", "", "x").repeat(4));
        site.exactly(4, owner);
        site.exactly(0, observer);
    }
}
