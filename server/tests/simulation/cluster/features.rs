//! Accounts, queue groups, lanes and lame duck mode across servers.

use super::world::{MILLISECOND, SECOND, World, accounts, denying, hub, leaf, member, publish, routes};
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_shard::auth::{AccountLink, LinkKind, Mapping};
use ringbolt_shard::internal::timestamp;
use ringbolt_shard::metrics::Counter;
use std::collections::BTreeSet;

fn numbered(subject: &str, count: usize, header: impl Fn(usize) -> String) -> String {
    (0..count).map(|number| publish(subject, &header(number), &number.to_string())).collect()
}

fn plain(subject: &str, count: usize) -> String {
    numbered(subject, count, |_| String::new())
}

/// Answers the messages that have arrived, and returns their bodies.
fn answer(world: &mut World, client: Socket, text: &str) -> Vec<String> {
    let messages = world.messages(client);
    world.say(client, &messages.iter().map(|message| publish(&message.reply, "", text)).collect::<String>());
    messages.into_iter().map(|message| message.body).collect()
}

#[test]
fn queue_groups_are_served_by_weight_and_leaf_nodes_come_last() {
    let mut world = World::new(2);
    world.start(3, &leaf(hub(3), 1));
    world.cluster(3);
    world.run(SECOND);
    let members = [(0, 1), (1, 3), (2, 6), (3, 5)].map(|(host, count)| {
        world.client(host, "", &(0..count).map(|sid| format!("SUB s q {sid}\r\n")).collect::<String>())
    });
    let publisher = world.client(0, "", &plain("s", 2000));
    let counts = members.map(|member| world.messages(member).len());
    assert!(counts.iter().zip([200, 600, 1200]).all(|(count, fair)| count.abs_diff(fair) < 70), "{counts:?}");
    assert_eq!((counts.iter().sum::<usize>(), counts[3]), (2000, 0));
    members[..3].iter().for_each(|&member| world.close(member));
    world.settle();
    world.say(publisher, &plain("s", 10));
    assert_eq!(world.messages(members[3]).len(), 10);
}

#[test]
fn imports_work_wherever_the_clients_are() {
    for mut world in World::each(12) {
        world.access = accounts(&["A", "B"]);
        let link = |kind, from, pattern: &str, to, mapping| AccountLink {
            kind,
            from,
            pattern: pattern.into(),
            to,
            mapping,
            allows_trace: false,
        };
        world.access.links = vec![
            link(LinkKind::Stream, 1, "news.>", 2, Mapping::Prefix("a".into())),
            link(LinkKind::Service, 2, "ask", 1, Mapping::To("help".into())),
        ];
        world.cluster(3);
        let [service, inbox, one, other, asker, author] = [
            ("A", "SUB help 1\r\n"),
            ("B", "SUB inbox 1\r\nSUB a.*.x 2\r\n"),
            ("B", "SUB a.news.x q 1\r\n"),
            ("B", "SUB a.> q 1\r\n"),
            ("B", ""),
            ("A", ""),
        ]
        .map(|(user, text)| {
            let host = world.below(3) as Host;
            world.client(host, user, text)
        });
        world.say(asker, &publish("ask inbox", "", "question"));
        assert_eq!(answer(&mut world, service, "answer"), ["question"]);
        assert_eq!(world.bodies(inbox), ["answer"]);
        world.say(author, &(plain("news.x", 40) + &plain("inbox", 1)));
        let [all, one, other] = [inbox, one, other].map(|client| world.messages(client).len());
        assert!(all == 40 && one + other == 40 && one > 0 && other > 0, "{all} {one} {other}");
    }
}

#[test]
fn accounts_and_imports_can_be_added_and_removed_one_server_at_a_time() {
    for mut world in World::each(6) {
        world.access = accounts(&["A"]);
        world.cluster(2);
        let old = world.client(0, "A", "SUB s 1\r\n");
        let mut access = accounts(&["A", "B"]);
        access.links.push(AccountLink {
            kind: LinkKind::Stream,
            from: 2,
            pattern: "s".into(),
            to: 1,
            mapping: Mapping::Same,
            allows_trace: false,
        });
        access.succeed(&world.access).expect("free numbers");
        world.reload(0, &access, &member(0, "c", &[0]));
        let new = world.client(0, "B", "SUB t 1\r\n");
        world.reload(1, &access, &member(1, "c", &[0]));
        world.settle();
        world.client(1, "B", &(plain("s", 1) + &plain("t", 2)));
        assert_eq!([old, new].map(|client| world.messages(client).len()), [1, 2]);
        let mut without = accounts(&["A"]);
        without.succeed(&access).expect("free numbers");
        world.reload(0, &without, &member(0, "c", &[0]));
        world.settle();
        assert_eq!(
            [Counter::LinkInterest, Counter::LinksLost].map(|counter| world.count(1, counter)),
            [1, 0]
        );
    }
}

#[test]
fn permissions_apply_inside_wildcards() {
    for mut world in World::each(3) {
        let (mut first, mut spoke) = (member(0, "c", &[]), leaf(hub(2), 0));
        (routes(&mut first).export, routes(&mut first).import) = (denying("s.out"), denying("s.in"));
        spoke.leaf_remotes[0].deny_imports.push("s.down".into());
        spoke.leaf_remotes[0].deny_exports.push("s.up".into());
        [first, member(1, "c", &[0]), spoke]
            .iter()
            .zip(0..)
            .for_each(|(settings, host)| world.start(host, settings));
        world.run(SECOND);
        let clients = [0, 1, 2].map(|host| world.client(host, "", "SUB s.> 1\r\n"));
        for (from, subject, expected) in [
            (0, "s.out", [3, 0, 3]),
            (1, "s.in", [0, 3, 0]),
            (1, "s.down", [3, 3, 0]),
            (2, "s.up", [0, 0, 3]),
            (2, "s.in", [3; 3]),
        ] {
            world.say(clients[from], &plain(subject, 3));
            assert_eq!(clients.map(|client| world.messages(client).len()), expected, "{subject}");
        }
    }
}

#[test]
fn an_urgent_request_overtakes_a_backlog_but_not_the_interest_in_its_reply() {
    for mut world in World::each(6) {
        world.cluster(2);
        let (service, asker) = (world.client(1, "", "SUB s 1\r\n"), world.client(0, "", ""));
        world.cut(0, 1);
        world.say(asker, &publish("s", "", &"x".repeat(400)).repeat(250));
        let deadline = format!("Ringbolt-Deadline: {}", timestamp::text(world.now.0 + 300 * MILLISECOND));
        world.say(asker, &publish("s", &deadline, "late"));
        world.say(
            asker,
            &format!("SUB inbox 1\r\n{}", publish("s inbox", "Ringbolt-Priority: critical", "urgent")),
        );
        world.run(SECOND);
        world.heal();
        let mut text = String::new();
        while !text.contains("urgent") {
            world.run(10_000);
            text += &world.text(service);
        }
        let ahead = text.find("urgent").unwrap();
        assert!(ahead < 75_000 && world.count(1, Counter::LinkInterest) == 1, "after {ahead} bytes");
        world.say(service, &publish("inbox", "", "answer"));
        assert_eq!(world.bodies(asker), ["answer"]);
        assert_eq!(
            (world.count(0, Counter::DropsExpired), world.count(1, Counter::LinkMessagesIn)),
            (1, 251)
        );
    }
}

#[test]
fn ack_groups_confirm_deduplicate_and_keep_keys_together() {
    for mut world in World::each(6) {
        world.cluster(3);
        let members =
            [0, 1, 2].map(|host| world.client(host, "", "SUB k w;ack;key=K 1\r\nSUB d v;ack 2\r\n"));
        let publishers =
            [0, 1].map(|host| world.client(host, "", &numbered("k", 30, |key| format!("K: {key}"))));
        let keys = members.map(|member| answer(&mut world, member, "+ACK"));
        assert_eq!(keys.iter().map(|own| BTreeSet::from_iter(own).len()).sum::<usize>(), 30, "{keys:?}");
        assert_eq!(keys.concat().len(), 60);
        for publisher in publishers {
            let header = |id| format!("Nats-Msg-Id: {id}\r\nNats-Expected-Stream: ringbolt");
            world.say(
                publisher,
                &format!("SUB i{publisher} 1\r\n{}", numbered(&format!("d i{publisher}"), 20, header)),
            );
            assert_eq!(world.messages(publisher).len(), 20, "confirmations");
        }
        assert_eq!(members.map(|member| answer(&mut world, member, "+ACK")).concat().len(), 20);
    }
}

#[test]
fn a_server_in_lame_duck_mode_hands_its_unacknowledged_messages_over() {
    for mut world in World::each(12) {
        world.cluster(2);
        world.start(2, &leaf(hub(2), 0));
        world.run(SECOND);
        let (leaving, watcher) =
            (world.client(0, "", "SUB s w;ack 1\r\n"), world.client(1, "", "SUB s 1\r\n"));
        world.say(watcher, &plain("s", 40));
        assert_eq!([leaving, watcher].map(|client| world.messages(client).len()), [40, 40]);
        let host = world.pick(&[1, 2]);
        let successor = world.client(host, "", "SUB s w;ack 1\r\n");
        world.lame_duck(0);
        world.settle();
        for client in [leaving, watcher] {
            assert!(world.text(client).contains(r#""connect_urls":["192.0.2.1:4222"]"#));
        }
        world.run(8 * SECOND);
        let handed = answer(&mut world, successor, "+ACK");
        assert_eq!(
            (handed.len(), BTreeSet::from_iter(&handed).len(), world.messages(watcher).len()),
            (40, 40, 0)
        );
        assert!(!world.is_running(0));
        assert_eq!(world.status(1).leaves, 1, "the leaf node fails over to a discovered hub");
    }
}

#[test]
fn an_offer_that_is_lost_with_its_link_is_repeated() {
    for mut world in World::each(3) {
        world.cluster(2);
        let first = world.client(0, "", &format!("SUB s w;ack 1\r\n{}", plain("s", 10)));
        world.client(1, "", "SUB s w;ack 1\r\n");
        world.cut(0, 1);
        world.close(first);
        world.run(2 * SECOND);
        world.kill(1);
        world.heal();
        world.start(1, &member(1, "c", &[0]));
        let second = world.client(1, "", "SUB s w;ack 1\r\n");
        world.run(2 * SECOND);
        assert_eq!(
            (answer(&mut world, second, "+ACK").len(), world.count(0, Counter::WorkMessages)),
            (10, 0)
        );
    }
}

#[test]
fn a_client_with_many_subscriptions_is_announced_to_a_late_peer() {
    for mut world in World::each(3) {
        world.events_per_check = 200;
        world.cluster(1);
        world.client(0, "", &(0..1000).map(|sid| format!("SUB s.{sid:0400} {sid}\r\n")).collect::<String>());
        world.start(1, &member(1, "c", &[0]));
        world.run(3 * SECOND);
        assert_eq!(
            [Counter::LinkInterest, Counter::LinksLost].map(|counter| world.count(1, counter)),
            [1000, 0]
        );
        world.kill(0);
        world.run(SECOND);
        assert_eq!(world.count(1, Counter::MemoryInterest), 0);
    }
}

#[test]
fn a_draining_server_hands_its_unacknowledged_messages_over() {
    for mut world in World::each(6) {
        world.cluster(2);
        world.client(0, "", &format!("SUB s w;ack 1\r\n{}", plain("s", 300)));
        world.client(1, "", "SUB s w;ack 1\r\n");
        world.drain(0);
        world.run(3 * SECOND);
        assert_eq!((world.is_running(0), world.count(1, Counter::WorkMessages)), (false, 300));
    }
}

#[test]
fn an_import_on_the_hub_connects_two_accounts_of_one_leaf_node() {
    let (mut world, mut settings, mut spoke) = (World::new(2), hub(0), leaf(leaf(hub(1), 0), 0));
    world.access = accounts(&["A", "B"]);
    settings.leaf_listener.as_mut().expect("a hub").access = world.access.clone();
    for (remote, name) in spoke.leaf_remotes.iter_mut().zip(["A", "B"]) {
        (remote.account, remote.urls[0].user, remote.urls[0].password) =
            (name.into(), name.into(), "p".into());
    }
    world.start(1, &spoke);
    world.access.links.push(AccountLink {
        kind: LinkKind::Stream,
        from: 1,
        pattern: "s".into(),
        to: 2,
        mapping: Mapping::Same,
        allows_trace: false,
    });
    world.start(0, &settings);
    world.run(3 * SECOND);
    let subscriber = world.client(1, "B", "SUB s 1\r\n");
    world.client(1, "A", &plain("s", 10));
    assert_eq!(world.messages(subscriber).len(), 10);
}

#[test]
fn the_messages_of_a_failing_member_move_to_another_server() {
    for mut world in World::each(6) {
        world.cluster(2);
        let [failing, healthy] =
            [0, 1].map(|host| world.client(host, "", "SUB s w;ack;wait=1s;inflight=8 1\r\n"));
        world.client(0, "", &plain("s", 100));
        let mut done = Vec::new();
        for _ in 0..100 {
            if world.seed.is_multiple_of(2) {
                answer(&mut world, failing, "-NAK");
            }
            done.extend(answer(&mut world, healthy, "+ACK"));
            world.run(100 * MILLISECOND);
        }
        assert_eq!((done.len(), BTreeSet::from_iter(&done).len()), (100, 100));
    }
}
