//! The registry follows calls: it fails those of a lost agent, spreads concurrent ones, and can be observed.

use super::world::{MILLISECOND, SECOND, World, hub, leaf, publish};
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_shard::metrics::Counter;
use serde_json::{Value, json};

/// Long enough for a tick and the grace for late answers.
const SOON: u64 = 450 * MILLISECOND;
/// A cluster of three, a leaf node of server 1, and a leaf node of that leaf node.
const HOSTS: [Host; 5] = [0, 1, 2, 3, 4];

impl World {
    fn with_leaves(&mut self) {
        self.start_registry(3, &leaf(hub(3), 1));
        self.start_registry(4, &leaf(hub(4), 3));
        self.registries(3);
    }

    /// An agent with the capability `x`. On a leaf node it has a TTL that does not run out.
    fn callee(&mut self, host: Host, mut fields: Value) -> (Socket, Value) {
        (fields["name"], fields["caps"]) = (json!("w"), json!(["x"]));
        if host > 2 && fields["ttl"].is_null() {
            fields["ttl"] = json!("1h");
        }
        self.agent(host, fields)
    }

    fn callers(&mut self, hosts: &[Host]) -> Vec<Socket> {
        hosts.iter().map(|&host| self.client_of_calls(host)).collect()
    }

    fn client_of_calls(&mut self, host: Host) -> Socket {
        let socket = self.client(host, "", "");
        self.say(socket, &format!("SUB inbox.{socket}.* 0\r\n"));
        self.text(socket);
        socket
    }

    /// Each caller makes this many calls, all at the same moment.
    fn make_calls(&mut self, callers: &[Socket], times: usize) {
        for &caller in callers {
            let call = |number| publish(&format!("$REG.call.x inbox.{caller}.{number}"), "", "job");
            self.write(caller, (0..times).map(call).collect::<String>().as_bytes());
        }
        self.settle();
    }

    /// The agent's answers to the calls that it has received, which are not sent yet.
    fn answers_of(&mut self, agent: Socket) -> Vec<String> {
        self.messages(agent).iter().map(|call| publish(&call.reply, "", "done")).collect()
    }

    /// The numbers of answers and of failures that a caller has received.
    fn outcomes_of(&mut self, caller: Socket) -> (usize, usize) {
        let mut all = String::new();
        loop {
            self.settle();
            match self.text(caller) {
                more if more.is_empty() => break,
                more => all += &more,
            }
        }
        let (answers, failures) = (all.matches("\r\ndone\r\n").count(), all.matches("Code: 502").count());
        assert_eq!(all.matches("NATS/1.0 503\r\nNats-Service-Error: agent ").count(), failures, "{all}");
        assert_eq!(all.matches("MSG ").count(), answers + failures, "{all}");
        (answers, failures)
    }

    #[track_caller]
    fn assert_outcomes(&mut self, callers: &[Socket], expected: (usize, usize)) {
        let outcomes: Vec<_> = callers.iter().map(|&caller| self.outcomes_of(caller)).collect();
        assert_eq!(outcomes, vec![expected; callers.len()], "answers and failures of each caller");
    }

    #[track_caller]
    fn assert_nothing_is_followed(&mut self, hosts: &[Host]) {
        hosts.iter().for_each(|&host| assert_eq!(self.count(host, Counter::RequestsWatched), 0, "{host}"));
    }
}

#[test]
fn calls_fail_when_their_agent_disconnects_unless_it_has_answered() {
    for mut world in World::each(2) {
        world.with_leaves();
        let callers = world.callers(&HOSTS.repeat(2));
        for (host, ttl) in [(0, None), (1, Some("1h")), (2, None), (3, None), (4, None)] {
            let (agent, _) = world.callee(host, json!({"ttl": ttl}));
            world.make_calls(&callers, 2);
            let answers = world.answers_of(agent);
            assert_eq!(answers.len(), 2 * callers.len());
            let first: String = answers.into_iter().filter(|answer| answer.contains(".0 ")).collect();
            world.write(agent, first.as_bytes());
            world.close(agent);
            world.run(SOON);
            world.assert_outcomes(&callers, (1, 1));
            world.run(2 * SECOND);
            world.assert_outcomes(&callers, (0, 0));
            world.assert_nothing_is_followed(&HOSTS);
        }
    }
}

#[test]
fn an_agent_that_leaves_or_unsubscribes_is_heard_until_it_disconnects() {
    for mut world in World::each(2) {
        world.with_leaves();
        let callers = world.callers(&HOSTS);
        for (host, leaves) in [(0, true), (2, false), (3, true), (4, false)] {
            let (agent, entry) = world.callee(host, json!({"ttl": "1h"}));
            world.make_calls(&callers, 2);
            let answers = world.answers_of(agent);
            if leaves {
                assert_eq!(world.change(agent, "leave", &entry, json!({"lease": entry["lease"]})), 0);
            }
            world.say(agent, "UNSUB 1\r\n");
            world.run(3 * SECOND);
            world.say(agent, &answers.into_iter().filter(|one| one.contains(".1 ")).collect::<String>());
            world.assert_outcomes(&callers, (1, 0));
            world.close(agent);
            world.run(SOON);
            world.assert_outcomes(&callers, (0, 1));
        }
    }
}

#[test]
fn calls_fail_when_the_lease_expires_or_the_server_is_lost() {
    for mut world in World::each(2) {
        world.with_leaves();
        let callers = world.callers(&[0, 0, 1, 3]);
        for host in [0, 2, 4] {
            world.callee(host, json!({"ttl": "1s"}));
            world.make_calls(&callers, 1);
            world.run(SECOND / 2);
            world.assert_outcomes(&callers, (0, 0));
            world.run(SECOND / 2 + SOON);
            world.assert_outcomes(&callers, (0, 1));
        }
        world.callee(2, json!({}));
        world.make_calls(&callers, 1);
        [(0, 2), (2, 0), (1, 2), (2, 1)].into_iter().for_each(|(from, to)| world.cut(from, to));
        world.run(6 * SECOND + SOON);
        world.assert_outcomes(&callers, (0, 1));
        world.heal();
        world.run(3 * SECOND);
        world.callee(4, json!({"load": 1, "zone": "far"}));
        for host in [2, 4] {
            world.make_calls(&callers, 1);
            world.kill(host);
            world.run(SOON);
            world.assert_outcomes(&callers, (0, 1));
        }
        world.assert_nothing_is_followed(&[0, 1, 3]);
    }
}

#[test]
fn a_call_to_an_inbox_without_a_marker_fails_with_the_registration() {
    for mut world in World::each(2) {
        world.registries(2);
        let (callers, agent) = (world.callers(&[0, 1]), world.asker(1, ""));
        world.say(agent, "SUB $REG.agent.> 1\r\n");
        world.ask(agent, "register", json!({"name": "w", "caps": ["x"]}));
        world.make_calls(&callers, 1);
        world.close(agent);
        world.run(SOON);
        world.assert_outcomes(&callers, (0, 1));
    }
}

#[test]
fn calls_to_a_shared_inbox_last_as_long_as_one_of_its_agents() {
    for mut world in World::each(2) {
        world.registries(3);
        let callers = world.callers(&[0, 1, 2]);
        let [(first, _), (second, _)] = [0, 1].map(|host| world.callee(host, json!({"inbox": "w"})));
        world.make_calls(&callers, 2);
        world.close(first);
        world.run(2 * SECOND);
        let answers = world.answers_of(second);
        world.say(second, &answers.into_iter().filter(|one| one.contains(".0 ")).collect::<String>());
        world.assert_outcomes(&callers, (1, 0));
        world.close(second);
        world.run(SOON);
        world.assert_outcomes(&callers, (0, 1));
    }
}

#[test]
fn answers_count_when_calls_share_a_reply_subject_that_another_connection_reads() {
    for mut world in World::each(20) {
        world.registries(3);
        let (agent, _) = world.callee(2, json!({}));
        let (reader, caller) = (world.client(1, "", "SUB back 1\r\n"), world.client(0, "", ""));
        world.say(caller, &publish("$REG.call.x back", "", "job").repeat(5));
        // The end of a subscription must not end the interest that the calls need.
        world.say(caller, "SUB back 1\r\nUNSUB 1\r\n");
        let answers = world.answers_of(agent);
        world.say(agent, &answers[..2].concat());
        world.close(agent);
        world.run(SOON);
        world.assert_outcomes(&[reader], (2, 3));
        world.assert_nothing_is_followed(&[0, 1, 2]);
    }
}

#[test]
fn following_is_bounded_and_ends_with_the_caller_or_the_deadline() {
    let mut world = World::new(2);
    (world.memory_bytes_max, world.events_per_check) = (8 << 20, 64);
    world.registries(1);
    let (agent, _) = world.callee(0, json!({}));
    let [greedy, modest] = [0, 0].map(|host| world.client_of_calls(host));
    world.make_calls(&[greedy], 600);
    assert_eq!(world.messages(agent).len(), 600);
    let followed = world.count(0, Counter::RequestsWatched);
    assert!((200..400).contains(&followed), "{followed}");
    assert_eq!(world.count(0, Counter::RequestsUnwatched), 600 - followed);
    let deadline = "Ringbolt-Deadline: 1970-01-01T00:00:05Z";
    world.say(modest, &publish(&format!("$REG.call.x inbox.{modest}.late"), deadline, "job"));
    world.make_calls(&[modest], 200);
    world.close(greedy);
    world.run(3 * SECOND);
    // The request with a deadline stays tracked, so that its late reply can be dropped.
    let followed = world.count(0, Counter::RequestsWatched) as usize - 1;
    assert!(followed > 100, "{followed}");
    world.close(agent);
    world.run(SOON);
    world.assert_outcomes(&[modest], (0, followed));
}

#[test]
fn concurrent_calls_spread_over_similar_agents() {
    for mut world in World::each(2) {
        world.with_leaves();
        let agents = [(0, 0.10), (1, 0.11), (2, 0.12), (3, 0.13), (0, 0.9)]
            .map(|(host, load)| world.callee(host, json!({"load": load, "zone": "z"})).0);
        let finish = |world: &mut World| {
            let answers = agents.map(|agent| world.answers_of(agent));
            agents.iter().zip(&answers).for_each(|(&agent, answers)| world.say(agent, &answers.concat()));
            world.run(SOON);
            answers.map(|answers| answers.len())
        };
        for hosts in [&[0][..], &[1, 1, 1, 1], &[0, 1, 2, 4]] {
            let callers = world.callers(hosts);
            world.make_calls(&callers, 16 / hosts.len());
            let shares = finish(&mut world);
            assert!(shares[..4].iter().all(|share| (2..=6).contains(share)) && shares[4] == 0, "{shares:?}");
        }
        // Each server knows of the calls that the others have running.
        let callers = world.callers(&[0, 1, 2, 4]);
        callers.iter().for_each(|&caller| world.make_calls(&[caller], 1));
        assert_eq!(finish(&mut world), [1, 1, 1, 1, 0]);
        for &caller in &callers {
            world.make_calls(&[caller], 1);
            assert_eq!(finish(&mut world), [1, 0, 0, 0, 0], "a lone call goes to the least loaded agent");
        }
    }
}

#[test]
fn spreading_respects_zones_and_load_per_call() {
    for mut world in World::each(2) {
        world.registries(1);
        let caller = world.callers(&[0]);
        let agents = [json!({"load": 0}), json!({"load": 0}), json!({"load": 0, "zone": "far"})]
            .map(|fields| world.callee(0, fields).0);
        let (counted, _) = world.callee(0, json!({"load": 0.01, "load_per_call": 0.001}));
        world.make_calls(&caller, 8);
        assert_eq!(agents.map(|agent| world.messages(agent).len()), [4, 4, 0]);
        assert_eq!(world.messages(counted).len(), 0);
    }
}

#[test]
fn observers_see_the_requests_and_change_nothing() {
    for mut world in World::each(2) {
        world.with_leaves();
        let observers = HOSTS.map(|host| world.client(host, "", "SUB $REG.> 1\r\n"));
        world.client(2, "", "SUB > 1\r\n");
        // This agent ranks first, but only observers would get its calls.
        let deaf = world.asker(0, "");
        world.ask(deaf, "register", json!({"name": "d", "caps": ["x"]}));
        let (agent, _) = world.callee(3, json!({"load": 1}));
        for host in HOSTS {
            let client = world.asker(host, "");
            assert_eq!(world.ask(client, "find", json!({}))["total"], 2);
            assert_eq!(world.ask(client, "call.y", json!({})), Value::Null);
        }
        let callers = world.callers(&HOSTS);
        world.make_calls(&callers, 1);
        let answers = world.answers_of(agent);
        world.say(agent, &answers.concat());
        world.make_calls(&callers, 1);
        world.close(agent);
        world.run(SOON);
        world.assert_outcomes(&callers, (1, 1));
        for observer in observers {
            let seen = world.messages(observer);
            let count = |start| seen.iter().filter(|message| message.subject.starts_with(start)).count();
            let counts = ["$REG.register", "$REG.find", "$REG.call.", "$REG.agent.", ""].map(count);
            assert_eq!(counts, [2, 5, 15, 10, 32]);
        }
    }
}
