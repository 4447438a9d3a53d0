//! The agent registry on one server, in a cluster and behind leaf nodes.

use super::world::{MILLISECOND, SECOND, World, accounts, denying, hub, leaf, member, publish};
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_shard::auth::{Credential, Permissions, Secret, User};
use ringbolt_shard::cluster::LinkSettings;
use ringbolt_shard::metrics::Counter;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Long enough for a tick.
const MOMENT: u64 = 150 * MILLISECOND;

/// The load of each agent, by id.
type View = BTreeMap<String, u64>;

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not text"))
}

impl World {
    pub fn start_registry(&mut self, host: Host, settings: &LinkSettings) {
        self.start(host, settings);
        self.enable_registry(host, &format!("z{host}"));
    }

    pub fn registries(&mut self, size: Host) {
        (0..size).for_each(|host| self.start_registry(host, &member(host, "c", &[0, 1, 2][..size.into()])));
        self.run(3 * SECOND);
    }

    pub fn asker(&mut self, host: Host, user: &str) -> Socket {
        let socket = self.client(host, user, "");
        self.say(socket, &format!("SUB inbox.{socket} 0\r\n"));
        socket
    }

    fn send_request(&mut self, client: Socket, operation: &str, body: &str, times: usize) {
        self.say(client, &publish(&format!("$REG.{operation} inbox.{client}"), "", body).repeat(times));
    }

    /// Asserts that there is exactly one reply. That of a call without agents is null.
    pub fn ask(&mut self, client: Socket, operation: &str, body: Value) -> Value {
        self.send_request(client, operation, &body.to_string(), 1);
        let [reply] = self.bodies(client).try_into().expect("one reply");
        if reply.is_empty() { Value::Null } else { reply.parse().expect("JSON") }
    }

    /// Returns the error code, or 0.
    pub fn change(&mut self, client: Socket, operation: &str, agent: &Value, body: Value) -> u64 {
        let reply = self.ask(client, &format!("{operation}.{}", text(&agent["id"])), body);
        reply["error"]["code"].as_u64().unwrap_or(0)
    }

    pub fn agent(&mut self, host: Host, body: Value) -> (Socket, Value) {
        let client = self.asker(host, "");
        let reply = self.ask(client, "register", body);
        self.say(client, &format!("SUB {} 1\r\n", text(&reply["calls"])));
        (client, reply)
    }

    fn names(&mut self, client: Socket, query: Value) -> String {
        let found = self.ask(client, "find", query);
        found["agents"].as_array().expect("agents").iter().map(|agent| text(&agent["name"])).collect()
    }

    fn view(&mut self, client: Socket) -> View {
        let (mut view, mut cursor) = (View::new(), json!(0));
        while !cursor.is_null() {
            let page = self.ask(client, "find", json!({"pick": "all", "health": "any", "cursor": cursor}));
            for agent in page["agents"].as_array().expect("agents") {
                assert_eq!(
                    view.insert(text(&agent["id"]).into(), agent["load"].as_u64().expect("a load")),
                    None
                );
            }
            cursor = page["cursor"].clone();
        }
        view
    }

    fn watcher(&mut self, host: Host) -> Socket {
        self.client(host, "", "SUB $EVENTS.agent.* 1\r\n")
    }

    fn events(&mut self, watcher: Socket) -> Vec<String> {
        let events = self.bodies(watcher).into_iter().map(|body| body.parse::<Value>().expect("JSON"));
        let line = |event: Value| {
            format!(
                "{} {}",
                text(&event["agent"]["name"]),
                event["reason"].as_str().unwrap_or(text(&event["event"]))
            )
        };
        events.map(line).collect()
    }
}

#[test]
fn lookups_and_calls_prefer_the_own_zone_and_then_the_least_load() {
    for mut world in World::each(3) {
        world.registries(3);
        let (a, entry) = world.agent(0, json!({"name": "a", "caps": ["x", "y.z"], "load": 9}));
        let (b, _) = world.agent(1, json!({"name": "b", "caps": ["x"], "load": 1, "load_per_call": 1}));
        let (c, _) = world.agent(1, json!({"name": "c", "caps": ["y.z", "x"], "load": 3.5}));
        let [near, far] = [0, 2].map(|host| world.asker(host, ""));
        assert_eq!(world.names(near, json!({"all": ["x"]})), "abc");
        assert_eq!(world.names(near, json!({"zone": "", "limit": 2})), "bc");
        assert_eq!(world.names(far, json!({"all": ["x", "y.z"]})), "ca");
        // These agents rank first, but take no calls.
        world.send_request(far, "register", r#"{"name":"d","caps":["x"]}"#, 6);
        world.messages(far);
        world.send_request(far, "call.x", "", 10);
        assert_eq!([a, b, c].map(|agent| world.messages(agent).len()), [0, 3, 7]);
        for (healthy, chosen) in [(false, c), (true, a)] {
            assert_eq!(world.change(a, "load", &entry, json!({"healthy": healthy})), 0);
            world.send_request(near, "call.y.z", "question", 1);
            let [call] = world.messages(chosen).try_into().expect("one call");
            assert!(call.subject.ends_with(".y.z") && call.body == "question", "{call:?}");
            world.say(chosen, &publish(&call.reply, "", "answer"));
            assert_eq!(world.bodies(near), ["answer"]);
        }
        assert_eq!(world.ask(near, "call.other", json!({})), Value::Null);
    }
}

#[test]
fn calls_survive_their_caller_or_become_dead_letters_and_do_not_block_a_shutdown() {
    for mut world in World::each(3) {
        world.registries(1);
        let (agent, _) = world.agent(0, json!({"name": "a", "caps": ["x"]}));
        let caller = world.client(0, "", "SUB $DLQ.> 1\r\n");
        world.say(caller, &publish("$REG.call.y", "Ringbolt-Unroutable: dead-letter", "lost"));
        assert_eq!(world.bodies(caller), ["lost"]);
        let jobs: Vec<String> = (0..400).map(|number| number.to_string()).collect();
        let calls: String = jobs.iter().map(|job| publish("$REG.call.x", "", job)).collect();
        world.write(caller, calls.as_bytes());
        world.close(caller);
        assert_eq!(world.bodies(agent), jobs);
        world.write(agent, calls.as_bytes());
        world.run(MILLISECOND / 10);
        world.drain(0);
        world.run(SECOND);
        assert!(!world.is_running(0));
    }
}

#[test]
fn agents_end_with_their_connection_their_ttl_or_their_server() {
    for mut world in World::each(2) {
        world.registries(3);
        let (watcher, other) = (world.watcher(0), world.asker(0, ""));
        let (bound, _) = world.agent(1, json!({"name": "a"}));
        let (leased, entry) = world.agent(1, json!({"name": "b", "ttl": "1s"}));
        let (isolated, distant) = world.agent(2, json!({"name": "c"}));
        [bound, leased].into_iter().for_each(|client| world.close(client));
        for _ in 0..3 {
            world.run(SECOND / 2);
            assert_eq!(
                world.change(other, "renew", &entry, json!({"lease": entry["lease"], "healthy": false})),
                0
            );
        }
        assert_eq!(world.events(watcher), ["a up", "b up", "c up", "a disconnected", "b unhealthy"]);
        world.run(SECOND + MOMENT);
        assert_eq!(world.events(watcher), ["b expired"]);
        [(0, 2), (2, 0), (1, 2), (2, 1)].into_iter().for_each(|(from, to)| world.cut(from, to));
        world.run(4 * SECOND);
        let found = world.ask(other, "find", json!({}));
        assert!(found["total"] == 1 && found["stale"] == true, "{found}");
        world.run(2 * SECOND + MOMENT);
        assert_eq!(world.events(watcher), ["c node_lost"]);
        assert_eq!(world.change(other, "get", &distant, json!({})), 404);
        world.agent(2, json!({"name": "d", "load": 1}));
        assert_eq!(world.names(isolated, json!({})), "cd");
        world.heal();
        world.run(2 * SECOND);
        assert_eq!(world.events(watcher), ["c up", "d up"]);
        world.kill(2);
        world.run(MOMENT);
        assert_eq!(world.events(watcher), ["c node_lost", "d node_lost"]);
    }
}

#[test]
fn only_the_owner_changes_an_agent_and_only_its_account_sees_it() {
    let mut world = World::new(1);
    world.access = accounts(&["A", "B"]);
    for (name, denied) in [("reader", "$REG.register"), ("quiet", "secret")] {
        let permissions = Some(Permissions { publish: denying(denied), ..Permissions::default() });
        world
            .access
            .add_user(User { permissions, ..User::new(name, Credential::Password(Secret::new("p")), 1) });
    }
    world.registries(2);
    let spy = world.client(1, "B", "SUB $EVENTS.> 1\r\n");
    let owner = world.asker(0, "A");
    let entries =
        [json!(null), json!(60)].map(|ttl| world.ask(owner, "register", json!({"name": "a", "ttl": ttl})));
    let lease = &entries[1]["lease"];
    for host in 0..2 {
        let [neighbour, foreigner] = ["A", "B"].map(|user| world.asker(host, user));
        for (entry, operation) in
            entries.iter().flat_map(|entry| ["renew", "load", "leave"].map(|verb| (entry, verb)))
        {
            assert_eq!(world.change(neighbour, operation, entry, json!({})), 403);
            assert_eq!(world.change(neighbour, operation, entry, json!({"lease": ""})), 403);
            assert_eq!(world.change(foreigner, operation, entry, json!({"lease": lease})), 404);
        }
        assert_eq!(world.change(neighbour, "leave", &entries[0], json!({"lease": lease})), 403);
        assert!(!world.ask(neighbour, "find", json!({})).to_string().contains(text(lease)));
        assert_eq!([neighbour, foreigner].map(|client| world.names(client, json!({}))), ["aa", ""]);
    }
    let reader = world.client(0, "reader", &publish("$REG.register", "", r#"{"name":"r"}"#));
    assert!(world.text(reader).contains("Permissions Violation"));
    let secret = world.client(0, "A", "SUB secret 1\r\n");
    let quiet = world.client(0, "quiet", &format!("SUB secret 1\r\n{}", publish("$REG.find secret", "", "")));
    assert_eq!([quiet, secret, spy].map(|client| world.messages(client).len()), [1, 0, 0]);
    entries.iter().for_each(|entry| assert_eq!(world.change(owner, "leave", entry, json!({})), 0));
    assert_eq!(world.names(owner, json!({})), "");
}

#[test]
fn invalid_requests_get_an_error_that_names_the_fault() {
    let mut world = World::new(1);
    world.registries(1);
    let client = world.asker(0, "");
    for (operation, body, fault) in [
        ("register", json!({}), "name is required"),
        ("register", json!(["a"]), "JSON object"),
        ("register", json!({"name": "a\n"}), "control characters"),
        ("register", json!({"name": "a", "caps": ["a b"]}), "\"a b\""),
        ("register", json!({"name": "a", "caps": ["*"]}), "wildcards"),
        ("register", json!({"name": "a", "inbox": "a.b"}), "inbox"),
        ("register", json!({"name": "a", "ttl": -1}), "ttl"),
        ("register", json!({"name": "a", "load": -1}), "load"),
        ("find", json!({"\r\n\r\n": 1}), "unknown field"),
        ("find", json!({"limit": 0}), "limit"),
        ("find", json!({"cursor": 1}), "cursor"),
    ] {
        let error = &world.ask(client, operation, body)["error"];
        assert!(error["code"] == 400 && text(&error["description"]).contains(fault), "{error}");
    }
    assert_eq!(world.count(0, Counter::RegistryAgents), 0);
}

#[test]
fn a_program_that_serves_the_subjects_keeps_them_and_an_unused_registry_is_silent() {
    for (mut world, pattern) in World::each(3).zip(["$REG.find", "$REG.> q", "$REG.*"].into_iter().cycle()) {
        world.registries(2);
        assert_eq!(world.count(0, Counter::LinkMessagesOut), 0);
        let [service, observer] =
            [pattern, ">"].map(|pattern| world.client(1, "", &format!("SUB {pattern} 1\r\n")));
        let client = world.asker(0, "");
        world.send_request(client, "find", "mine", 2);
        assert_eq!([service, observer, client].map(|client| world.messages(client).len()), [2, 2, 0]);
        world.say(service, "UNSUB 1\r\n");
        assert_eq!(world.names(client, json!({})), "");
        assert_eq!(world.messages(observer).len(), 2, "the request and its reply");
    }
}

#[test]
fn clients_of_leaf_nodes_use_the_registry_of_the_hub() {
    for mut world in World::each(2) {
        world.start_registry(3, &leaf(hub(3), 1));
        world.start_registry(4, &leaf(hub(4), 3));
        world.registries(2);
        let (watcher, client) = (world.watcher(4), world.asker(0, ""));
        let (agent, entry) = world.agent(4, json!({"name": "a", "caps": ["x"], "ttl": 5}));
        assert_eq!(world.ask(agent, "register", json!({"name": "b"}))["error"]["code"], 400);
        assert_eq!(world.change(agent, "leave", &entry, json!({})), 403);
        assert_eq!(
            (world.names(client, json!({})), world.events(watcher)),
            ("a".into(), vec!["a up".into()])
        );
        for host in [0, 1, 3, 4] {
            world.client(host, "", &publish("$REG.call.x", "", "job"));
            assert_eq!(world.bodies(agent), ["job"]);
        }
        world.kill(1);
        world.run(MOMENT);
        assert_eq!(world.change(agent, "renew", &entry, json!({"lease": entry["lease"]})), 404);
        world.agent(4, json!({"name": "c", "ttl": 5}));
        assert_eq!(world.names(agent, json!({})), "c");
    }
}

#[test]
fn a_flood_is_answered_in_full_and_stays_within_its_share_of_memory() {
    let mut world = World::new(3);
    (world.access, world.memory_bytes_max, world.events_per_check) = (accounts(&["A", "B"]), 4 << 20, 64);
    world.registries(2);
    let [greedy, modest, remote] = [(0, "A"), (0, "B"), (1, "A")].map(|(host, user)| world.asker(host, user));
    world.send_request(greedy, "register", r#"{"name":"a"}"#, 700);
    let replies = world.bodies(greedy);
    let accepted = replies.iter().filter(|reply| !reply.contains(r#""code":429"#)).count();
    assert!(replies.len() == 700 && (400..600).contains(&accepted), "{accepted} of {}", replies.len());
    assert_eq!(world.view(remote).len(), accepted);
    assert!(world.ask(modest, "register", json!({"name": "b"}))["id"].is_string());

    world.memory_bytes_max = 1 << 20;
    world.start_registry(2, &member(2, "c", &[0]));
    world.run(2 * SECOND);
    let small = world.asker(2, "B");
    assert_eq!(world.ask(small, "find", json!({})), json!({"agents": [], "total": 0, "stale": true}));
    world.close(greedy);
    world.run(3 * SECOND);
    assert_eq!((world.names(small, json!({})), world.count(1, Counter::RegistryPeerAgents)), ("b".into(), 1));
}

#[test]
fn a_peer_catches_up_after_slots_were_reused() {
    let mut world = World::new(4);
    world.events_per_check = 64;
    world.registries(2);
    let [first, second, remote] = [0, 0, 1].map(|host| world.asker(host, ""));
    world.send_request(first, "register", r#"{"name":"a"}"#, 1030);
    world.cut(1, 0);
    world.close(first);
    world.settle();
    world.say(second, &publish("$REG.register", "", r#"{"name":"b"}"#).repeat(600));
    world.heal();
    world.run(SECOND);
    assert_eq!(world.count(1, Counter::RegistryPeerAgents), 600);
    assert_eq!(world.names(remote, json!({"name": "a"})), "");
}

#[test]
fn all_servers_and_watchers_agree_after_partitions_and_restarts() {
    for mut world in World::each(8) {
        world.registries(3);
        let mut watchers = [0, 1, 2].map(|host| world.watcher(host));
        let mut agents: Vec<(Host, Socket, Value, u64)> = Vec::new();
        for step in 0..60 {
            let (host, other, some) =
                (world.pick(&[0, 1, 2]), world.pick(&[0, 1, 2]), world.below(agents.len() + 1));
            match (world.below(12), agents.get_mut(some)) {
                (0, _) => world.heal(),
                (1 | 2, _) => world.cut(host, other),
                (3, _) => {
                    world.kill(host);
                    world.start_registry(host, &member(host, "c", &[0, 1, 2]));
                    watchers[usize::from(host)] = world.watcher(host);
                    agents.retain(|agent| agent.0 != host);
                }
                (4, _) => world.run(4 * SECOND),
                (5, Some(_)) => world.close(agents.swap_remove(some).1),
                (6 | 7, Some((_, client, entry, load))) => {
                    *load = step;
                    assert_eq!(world.change(*client, "load", entry, json!({"load": step})), 0);
                }
                _ => {
                    let (client, entry) = world.agent(host, json!({"name": step.to_string()}));
                    agents.push((host, client, entry, 0));
                }
            }
        }
        world.heal();
        world.run(10 * SECOND);
        let expected: View =
            agents.iter().map(|(_, _, entry, load)| (text(&entry["id"]).into(), *load)).collect();
        for (host, watcher) in (0..).zip(watchers) {
            let client = world.asker(host, "");
            assert_eq!(world.view(client), expected, "server {host}");
            let mut is_up = BTreeMap::new();
            for event in world.bodies(watcher).iter().map(|body| body.parse::<Value>().expect("JSON")) {
                let now = event["event"] == "up";
                assert_ne!(is_up.insert(text(&event["agent"]["id"]).to_owned(), now), Some(now), "{event}");
            }
            assert!(is_up.iter().all(|(id, is_up)| expected.contains_key(id) == *is_up), "{is_up:?}");
        }
    }
}
