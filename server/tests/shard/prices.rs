//! What grows with a number that a client chooses is paid for, or is not done for each event. Where a test
//! asserts little, it builds the state in which `tally` stops at a scan.

use super::offers::given;
use super::turns::{self, Lone};
use super::wide::{client, publish};
use ringbolt_protocol::native::control::SlowConsumer;
use ringbolt_server::sim::{World, small_limits};
use ringbolt_shard::auth::{Access, Credential, Permissions, Responses, Rule, Rules, Secret, User};
use ringbolt_shard::limits::{Limits, SlowConsumerPolicy};
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{Departure, Event};
use std::collections::BTreeSet;

/// Of 5000 messages of a client that has said `before`, how many one turn hears. All are heard in the end.
fn heard_in_a_turn(permissions: Permissions, before: &str, message: impl Fn(u32) -> String) -> u64 {
    let limits = Limits {
        turn_steps: 4000,
        client_steps: 4000,
        subscriptions_max: 1000,
        outbox_bytes_max: 1 << 24,
        ..small_limits(1)
    };
    let mut access = Access::default();
    access.add_user(User {
        permissions: Some(permissions),
        ..User::new("a", Credential::Password(Secret::new("x")), 0)
    });
    let mut lone = Lone::new(&limits, &access);
    lone.connect(0);
    lone.say(
        0,
        &format!("CONNECT {{\"verbose\":false,\"headers\":true,\"user\":\"a\",\"pass\":\"x\"}}\r\n{before}"),
    );
    lone.catch_up();
    let all: String = (0..5000).map(message).collect();
    lone.handle(2, Event::Bytes(turns::client(0), all.as_bytes()));
    let heard = lone.count(Counter::MessagesIn);
    lone.catch_up();
    assert_eq!(lone.count(Counter::MessagesIn), 5000);
    heard
}

fn rule(pattern: String) -> Rule {
    Rule { pattern, group: None }
}

fn to_a_new_subject(number: u32) -> String {
    format!("PUB a.{number} 0\r\n\r\n")
}

#[test]
fn headers_are_paid_for_as_text() {
    let block = format!("NATS/1.0\r\n{}\r\n", "A: b\r\n".repeat(50));
    let heard = heard_in_a_turn(Permissions::default(), "", |_| {
        format!("HPUB a {0} {0}\r\n{block}\r\n", block.len())
    });
    assert!((100..400).contains(&heard), "{heard}");
}

#[test]
fn members_that_are_copied_to_a_new_route_are_paid_for() {
    let members: String = (0..500).map(|id| format!("SUB a.* g {id}\r\n")).collect();
    let heard = heard_in_a_turn(Permissions::default(), &members, to_a_new_subject);
    assert!((1..=8).contains(&heard), "{heard}");
}

#[test]
fn rules_that_a_new_subject_is_held_against_are_paid_for() {
    let deny = (0..200).map(|number| rule(format!("b.*.{number}"))).collect();
    let publish = Rules { deny, ..Rules::default() };
    let heard = heard_in_a_turn(Permissions { publish, ..Permissions::default() }, "", to_a_new_subject);
    assert!((1..=20).contains(&heard), "{heard}");
}

#[test]
fn a_request_to_a_service_looks_at_none_of_its_open_answers() {
    let responses = Some(Responses { messages_max: Some(1), nanos_max: None });
    let publish = Rules { allow: Some(vec![rule("a".to_owned())]), ..Rules::default() };
    let service = Permissions { publish, responses, ..Permissions::default() };
    assert!(heard_in_a_turn(service, "SUB a 1\r\n", |number| format!("PUB a r.{number} 0\r\n\r\n")) > 100);
}

#[test]
fn a_batch_takes_no_more_than_a_turn_has() {
    let mut world = World::new(
        Limits {
            turn_steps: 100,
            client_steps: 100,
            mesh_batch_bytes: 1 << 16,
            mesh_pending_bytes_max: 1 << 20,
            ..small_limits(2)
        },
        1,
    );
    let [listener, publisher] = [0, 1].map(|shard| client(&mut world, shard));
    world.clients[listener].subscribe(1, "$a", None, SlowConsumer::Default);
    world.write(listener);
    world.settle(&BTreeSet::new());
    // This subject forms no run, which would have its own allowance.
    publish(&mut world, publisher, "$a", 0..100);
    while world.receive(publisher, usize::MAX) | world.go_on(1) {}
    assert!(world.send_batch(1, 0) && world.receive_batch(1, 0));
    assert_eq!(world.count(Counter::MeshMessagesIn), 100);
    assert!(world.count(Counter::MessagesOut) <= 26);
    world.settle(&BTreeSet::new());
    assert_eq!(world.count(Counter::MessagesOut), 100);
}

#[test]
fn who_is_closed_looks_at_no_answer_that_others_wait_for() {
    let mut world = World::new(small_limits(2), 1);
    let [waiting, closed] = [(); 2].map(|()| client(&mut world, 0));
    world.settle(&BTreeSet::new());
    world.clients[waiting].subscribe(1, "a", None, SlowConsumer::Default);
    (0..3000).for_each(|number| world.clients[waiting].ping(number));
    world.clients[closed].hello();
    for client in [waiting, closed] {
        world.write(client);
        while world.receive(client, usize::MAX) {}
    }
    assert_eq!(world.queued_bytes(waiting), 0, "they wait for the other shard");
    assert!(world.queued_bytes(closed) > 0, "a second HELLO ends a connection");
}

#[test]
fn a_publisher_that_is_held_back_looks_at_none_of_the_others() {
    let slow_consumer = SlowConsumerPolicy::PausePublisher;
    let mut world = World::new(
        Limits { slow_consumer, connections_max: 1000, outbox_bytes_max: 1 << 16, ..small_limits(1) },
        1,
    );
    let all: Vec<usize> = (0..500).map(|_| client(&mut world, 0)).collect();
    world.clients[all[0]].subscribe(1, "a", None, SlowConsumer::Default);
    world.write(all[0]);
    world.settle(&BTreeSet::new());
    for &publisher in &all[1..] {
        while !world.is_paused(publisher) {
            publish(&mut world, publisher, "a", 0..1);
            world.receive(publisher, usize::MAX);
            assert!(world.count(Counter::MessagesIn) < 10_000, "each is held back");
        }
    }
}

#[test]
fn neither_a_close_nor_a_word_of_interest_looks_at_all_groups() {
    const GROUPS: u32 = 3000;
    let limits = Limits { subscriptions_max: GROUPS as usize, outbox_bytes_max: 1 << 20, ..small_limits(2) };
    let mut world = World::new(limits, 1);
    let [member, closed, other] = [0, 0, 1].map(|shard| client(&mut world, shard));
    for id in 1..=GROUPS {
        let (pattern, group) = (format!("a.{id}"), format!("w{id};ack"));
        world.clients[member].subscribe(id, &pattern, Some(&group), SlowConsumer::Default);
    }
    world.write(member);
    world.settle(&BTreeSet::new());
    assert_eq!(world.count(Counter::Subscriptions), u64::from(GROUPS));
    world.clients[other].subscribe(1, "b", None, SlowConsumer::Default);
    world.write(other);
    world.crash(closed);
    world.settle(&BTreeSet::new());
    assert!(world.is_forgotten(closed));
}

#[test]
fn routes_that_a_hand_over_finds_are_paid_for_on_both_shards() {
    assert!((1..=12).contains(&hand_over_behind(0)), "few are offered at once");
}

#[test]
fn dear_routes_of_what_nobody_wants_make_no_hand_over_wait_for_a_tick() {
    assert_eq!(hand_over_behind(100), 0, "those are looked at first");
}

/// Messages with dear routes go to another shard without a tick, behind so many that nobody there wants.
/// Returns how many the first event offered.
fn hand_over_behind(unwanted: u64) -> u64 {
    const MESSAGES: u64 = 100;
    const MEMBERS: u32 = 1000;
    let limits = Limits {
        subscriptions_max: MEMBERS as usize,
        outbox_bytes_max: 1 << 20,
        mesh_batch_bytes: 1 << 16,
        mesh_pending_bytes_max: 1 << 20,
        ..small_limits(2)
    };
    let mut world = World::new(limits, 1);
    let [former, here, there, next] = [0, 0, 1, 1].map(|shard| client(&mut world, shard));
    let join = |world: &mut World, member: usize, group: &str, ids: u32| {
        for id in 1..=ids {
            world.clients[member].subscribe(id, "a.>", Some(group), SlowConsumer::Default);
        }
        world.write(member);
        world.settle(&BTreeSet::new());
    };
    // Without the key, messages would move to the announced slots, which needs no routes.
    const GROUP: &str = "w;ack;inflight=100;key=K";
    join(&mut world, former, GROUP, 1);
    (0..unwanted).for_each(|number| publish(&mut world, here, &format!("a.b.{number}"), 0..1));
    (0..MESSAGES).for_each(|number| publish(&mut world, here, &format!("a.{number}"), 0..1));
    world.settle(&BTreeSet::new());
    world.crash(former);
    [here, there].into_iter().for_each(|member| join(&mut world, member, "others", MEMBERS));
    world.clients[next].subscribe(1, "a.*", Some(GROUP), SlowConsumer::Default);
    world.write(next);
    assert!(world.receive(next, usize::MAX) && world.send_batch(1, 0) && world.receive_batch(1, 0));
    let offers = world.count(Counter::MeshMessagesOut);
    world.settle(&BTreeSet::new());
    assert_eq!(given(&mut world, next).len() as u64, MESSAGES);
    offers
}

#[test]
fn who_takes_more_than_the_reserve_gives_it_and_less_than_a_share_owes_nothing() {
    let limits = Limits { turn_steps: 400, client_steps: 400, ..small_limits(1) };
    let mut lone = Lone::new(&limits, &Access::default());
    for number in 0..2 {
        lone.connect(number);
        lone.say(number, "CONNECT {\"verbose\":false}\r\n");
        lone.catch_up();
    }
    let (bulk, brief) = (turns::client(0), turns::client(1));
    lone.handle(1000, Event::Bytes(bulk, "PUB a r 0\r\n\r\n".repeat(200).as_bytes()));
    let deferred = lone.count(Counter::ClientsDeferred);
    lone.handle(1000, Event::Brief(brief));
    lone.handle(1000, Event::Bytes(brief, b"SUB b 1\r\nSUB c 2\r\n"));
    assert_eq!((lone.count(Counter::Subscriptions), lone.count(Counter::ClientsDeferred)), (2, deferred));
}

#[test]
fn who_says_little_has_128_steps_of_the_reserve_and_not_a_share() {
    let limits = Limits { turn_steps: 400, client_steps: 400, ..small_limits(1) };
    let mut lone = Lone::new(&limits, &Access::default());
    for number in 0..2 {
        lone.connect(number);
        lone.say(number, "CONNECT {\"verbose\":false}\r\n");
        lone.catch_up();
    }
    let (messages, brief) = ("PUB a r 0\r\n\r\n".repeat(200), turns::client(1));
    lone.handle(1000, Event::Bytes(turns::client(0), messages.as_bytes()));
    let before = lone.count(Counter::MessagesIn);
    lone.handle(1000, Event::Brief(brief));
    lone.handle(1000, Event::Bytes(brief, messages.as_bytes()));
    assert_eq!(lone.count(Counter::MessagesIn) - before, 128 / 4, "each takes four");
}

/// A shard with pieces of 2048 steps, whose client has said that.
fn having_heard(words: &str) -> Lone {
    let large = Limits { payload_bytes_max: 1 << 20, outbox_bytes_max: 1 << 26, ..small_limits(1) };
    let paced = Limits {
        piece_steps: 2048,
        turn_steps: 2048,
        client_steps: 2048,
        mesh_pending_bytes_max: 1 << 22,
        ..large
    };
    let limits = Limits { subscriptions_max: 1000, work_bytes_max: 1 << 26, ..paced };
    let mut lone = Lone::new(&limits, &Access::default());
    lone.connect(0);
    lone.say(0, &format!("CONNECT {{\"verbose\":false,\"headers\":true}}\r\n{words}"));
    lone.catch_up();
    lone
}

#[test]
fn groups_that_look_for_their_key_in_large_headers_do_so_in_pieces() {
    let groups: String = (0..50).map(|id| format!("SUB a g{id};ack;key=K {id}\r\n")).collect();
    let mut lone = having_heard(&groups);
    let block = format!("NATS/1.0\r\n{}\r\n", "A: b\r\n".repeat(5000));
    lone.say(0, &format!("HPUB a {0} {0}\r\n{block}\r\n", block.len()));
    assert_eq!((lone.count(Counter::MessagesInPieces), lone.count(Counter::MessagesOut)), (1, 0));
    assert_eq!(lone.catch_up().0, 50);
}

#[test]
fn a_large_request_is_written_anew_once_for_all_groups() {
    let groups: String = (0..50).map(|id| format!("SUB a g{id};ack {id}\r\n")).collect();
    let mut lone = having_heard(&groups);
    lone.say(0, &format!("PUB a r 500000\r\n{}\r\n", "x".repeat(500_000)));
    let (delivered, _, _) = lone.handle(2, Event::Continue);
    assert_eq!(delivered, 50, "to write it twice is all that a turn has time for");
}

#[test]
fn large_messages_that_are_delivered_again_are_written_anew_few_at_a_time() {
    let mut lone = having_heard("SUB a g;ack 1\r\n");
    for _ in 0..20 {
        lone.say(0, &format!("PUB a 100000\r\n{}\r\n", "x".repeat(100_000)));
        lone.catch_up();
    }
    lone.connect(1);
    lone.say(1, "SUB a g;ack 1\r\n");
    let mut out = lone.catch_up().0;
    assert_eq!(out, 20);
    for turn in 2..50 {
        let event =
            if turn == 2 { Event::Closed(turns::client(0), Departure::Ordinary) } else { Event::Continue };
        let before = std::mem::replace(&mut out, lone.handle(turn, event).0);
        assert!(out - before <= 6, "{out} after {before}");
    }
    assert_eq!(out, 40);
}

#[test]
fn of_many_large_messages_that_die_at_once_few_become_letters_at_a_time() {
    let groups: String = (0..50).map(|id| format!("SUB a g{id};ack;max=1;wait=1s {id}\r\n")).collect();
    let mut lone = having_heard(&format!("{groups}SUB $DLQ.> letters\r\n"));
    lone.say(0, &format!("PUB a 100000\r\n{}\r\n", "x".repeat(100_000)));
    assert_eq!(lone.catch_up().0, 50);
    let mut letters = lone.handle(2_000_000_000, Event::Tick).0 - 50;
    assert!(letters <= 15, "{letters}");
    for turn in 1..100 {
        let before =
            std::mem::replace(&mut letters, lone.handle(2_000_000_000 + turn, Event::Continue).0 - 50);
        assert!(letters - before <= 15, "{letters} after {before}");
    }
    assert_eq!(letters, 50);
}

#[test]
fn a_route_with_a_group_is_not_found_anew_for_each_piece_of_a_large_message() {
    let plain: String = (0..500).map(|id| format!("SUB a {id}\r\n")).collect();
    let mut lone = having_heard(&format!("{plain}SUB a g g\r\n"));
    lone.connect(1);
    let more: String = (0..900).map(|id| format!("SUB a {id}\r\n")).collect();
    for slot in 2..4 {
        lone.connect(slot);
        lone.say(slot, &more);
    }
    lone.catch_up();
    lone.say(1, &format!("PUB a 8000\r\n{}\r\n", "x".repeat(8000)));
    let found = lone.count(Counter::RouteCacheMisses);
    for now in 2..100 {
        lone.handle(2 * now, Event::Bytes(turns::client(0), b"SUB a x\r\nUNSUB x\r\n"));
        lone.handle(2 * now + 1, Event::Continue);
    }
    assert_eq!(lone.count(Counter::MessagesOut), 2301);
    assert!(lone.count(Counter::RouteCacheMisses) - found <= 3);
}

#[test]
fn a_group_with_many_large_messages_keeps_no_other_waiting() {
    let mut lone = having_heard("SUB a first;ack 1\r\nSUB b second;ack 2\r\n");
    let block = format!("NATS/1.0\r\n{}\r\n", "A: b\r\n".repeat(30_000));
    for subject in ["a"; 20].into_iter().chain(["b"]) {
        lone.say(0, &format!("HPUB {subject} {0} {0}\r\n{block}\r\n", block.len()));
        lone.catch_up();
    }
    lone.connect(1);
    lone.say(1, "SUB a first;ack 1\r\nUNSUB 1 20\r\nSUB b second;ack 2\r\nUNSUB 2 1\r\n");
    lone.catch_up();
    lone.handle(2, Event::Closed(turns::client(0), Departure::Ordinary));
    (3..9).for_each(|turn| _ = lone.handle(turn, Event::Continue));
    assert!(lone.count(Counter::MessagesOut) < 21 + 15, "the first has more");
    assert_eq!(lone.count(Counter::Subscriptions), 1, "the second has had its message");
}

#[test]
fn requests_that_are_put_off_take_no_room_from_the_next_while_members_are_free() {
    let mut lone = having_heard("SUB a g;ack;pending=2 1\r\n");
    let block = format!("NATS/1.0\r\n{}\r\n", "A: b\r\n".repeat(700));
    lone.say(0, &format!("HPUB a r {0} {0}\r\n{block}\r\n", block.len()).repeat(30));
    assert_eq!((lone.catch_up().0, lone.count(Counter::DropsWorkFull)), (30, 0));
}

/// A hundred members of a group, of which all leave but the last.
fn all_but_the_last(group: usize) -> String {
    let joins = (0..99).map(|id| format!("SUB a g{group};ack {id}\r\n"));
    let leaves = (0..99).map(|id| format!("UNSUB {id}\r\n"));
    joins.chain([format!("SUB last g{group};ack last{group}\r\n")]).chain(leaves).collect()
}

#[test]
fn who_keeps_the_last_places_of_tables_pays_for_all_before_them() {
    let limits = Limits { subscriptions_max: 10_000, memory_bytes_max: 4 << 20, ..small_limits(1) };
    let mut lone = Lone::new(&limits, &Access::default());
    lone.connect(0);
    lone.say(0, "CONNECT {\"verbose\":false}\r\n");
    for group in 0..600 {
        lone.say(0, &all_but_the_last(group));
        lone.catch_up();
    }
    let (taken, most) = (lone.count(Counter::MemoryInterest), limits.interest_bytes_max() as u64);
    assert!((most / 4..most * 6 / 10).contains(&taken), "{taken} of {most}");
}

#[test]
fn a_table_gets_small_when_the_last_who_left_has_settled_what_it_held() {
    let mut lone = having_heard("SUB stays g0;ack stays\r\n");
    let before = lone.count(Counter::MemoryInterest);
    lone.connect(1);
    lone.say(1, &format!("{}PUB last 0\r\n\r\nUNSUB last0\r\n", all_but_the_last(0)));
    assert_eq!(lone.catch_up().0, 1);
    lone.handle(1 << 20, Event::Closed(turns::client(1), Departure::Ordinary));
    lone.catch_up();
    assert!(lone.count(Counter::MemoryInterest) < before + 500);
}

#[test]
fn groups_that_are_there_only_for_their_messages_have_the_bound_of_messages() {
    let limits = Limits { memory_bytes_max: 4 << 20, work_bytes_max: 1 << 20, ..small_limits(1) };
    let mut lone = Lone::new(&limits, &Access::default());
    for slot in 0..30 {
        lone.connect(slot);
        for group in 100 * slot..100 * (slot + 1) {
            lone.say(slot, &format!("SUB a g{group};ack 1\r\nPUB a 0\r\n\r\nUNSUB 1\r\n"));
            lone.catch_up();
        }
        lone.handle(1, Event::Closed(turns::client(slot), Departure::Ordinary));
        lone.catch_up();
    }
    assert!(lone.count(Counter::MemoryInterest) < 1000, "they take nothing from subscriptions");
    let kept = lone.count(Counter::MemoryWork);
    assert!((1 << 19..9 << 17).contains(&kept), "{kept}");
}
