//! What settings and operators ask of a shard is done in pieces, and what was taken away is gone at once.

use ringbolt_server::sim::small_limits;
use ringbolt_shard::auth::{Access, Credential, Permissions, Rule, Rules, Secret, User};
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{
    ConnectionId, Departure, Dialect, Effects, Event, Nanos, Opening, ServerIdentity, Shard,
};

/// Clients of one user, and subscriptions of each.
const CLIENTS: u32 = 6;
const SUBSCRIPTIONS: usize = 12;

/// A shard whose clients read everything, and what each was sent.
struct Stage {
    shard: Shard,
    sent: Vec<String>,
    closed: Vec<u32>,
    now: u64,
}

impl Stage {
    fn new(access: &Access, limits: &Limits) -> Stage {
        let identity = ServerIdentity {
            server_id: String::new(),
            server_name: String::new(),
            version: String::new(),
            reply_key: [1; 4],
            unix_epoch_nanos: 0,
            nats: None,
            websocket: None,
        };
        let shard = Shard::new(0, limits, access, identity, 1, 2);
        Stage { shard, sent: Vec::new(), closed: Vec::new(), now: 1 }
    }

    /// One event, and what it asks for; others go on in later turns.
    fn handle(&mut self, event: Event<'_>) -> Effects {
        let mut effects = Effects::default();
        self.now += u64::from(matches!(event, Event::Continue | Event::Settings(..)));
        self.shard.handle(Nanos(self.now), event, &mut effects);
        self.shard.check();
        for id in std::mem::take(&mut effects.send) {
            let mut segments = Vec::new();
            self.shard.take_segments(Nanos(self.now), id, &mut segments);
            for segment in segments {
                self.sent[id.slot as usize] += &String::from_utf8_lossy(segment.bytes());
                self.shard.recycle(segment);
            }
            self.handle(Event::Sent(id));
        }
        for (id, ..) in std::mem::take(&mut effects.close) {
            self.closed.push(id.slot);
            self.handle(Event::Closed(id, Departure::Ordinary));
        }
        effects
    }

    /// All that waits is done. Returns the turns that took.
    fn settle(&mut self) -> usize {
        let mut turns = 0;
        while self.shard.is_behind() {
            self.handle(Event::Continue);
            turns += 1;
        }
        turns
    }

    fn connect(&mut self, user: &str, words: &str) -> u32 {
        let slot = self.sent.len() as u32;
        self.sent.push(String::new());
        self.handle(Event::Opened(id_of(slot), Opening { dialect: Dialect::Nats, ..Opening::NATIVE }));
        let options = "\"verbose\":false,\"headers\":true,\"protocol\":1,\"pass\":\"x\"";
        self.say(slot, &format!("CONNECT {{{options},\"user\":\"{user}\"}}\r\n{words}"));
        self.settle();
        self.hear(slot);
        slot
    }

    fn say(&mut self, slot: u32, words: &str) {
        self.handle(Event::Bytes(id_of(slot), words.as_bytes()));
    }

    fn hear(&mut self, slot: u32) -> String {
        std::mem::take(&mut self.sent[slot as usize])
    }

    fn count(&mut self, counter: Counter) -> u64 {
        self.shard.refresh_gauges();
        self.shard.counters().get(counter)
    }
}

fn id_of(slot: u32) -> ConnectionId {
    ConnectionId { slot, generation: 1 }
}

/// Turns and pieces of a few steps.
fn limits() -> Limits {
    Limits { turn_steps: 1000, client_steps: 400, piece_steps: 100, ..small_limits(1) }
}

/// Users who may do all but what is denied.
fn access(users: &[(&str, &[&str])], before: Option<&Access>) -> Access {
    let mut access = Access::default();
    for (name, denied) in users {
        let deny = denied.iter().filter_map(|rule| Rule::parse(rule)).collect();
        let rules = Rules { allow: None, deny };
        let permissions = Permissions { publish: rules.clone(), subscribe: rules, responses: None };
        let user = User::new(name, Credential::Password(Secret::new("x")), 0);
        access.add_user(User { permissions: Some(permissions), ..user });
    }
    access.succeed(before.unwrap_or(&Access::default())).expect("few");
    access
}

#[test]
fn no_right_is_used_after_it_was_taken_though_what_clients_have_is_judged_in_pieces() {
    let before = access(&[("root", &[]), ("ann", &[]), ("bob", &[])], None);
    let mut stage = Stage::new(&before, &limits());
    let root = stage.connect("root", "SUB told.> 1\r\n");
    let words: String = (2..SUBSCRIPTIONS).map(|id| format!("SUB secret.{id} {id}\r\n")).collect();
    let words = words + "SUB *.0 0\r\nSUB secret.1 workers 1\r\n";
    let mut connect = |name| (0..CLIENTS).map(|_| stage.connect(name, &words)).collect::<Vec<u32>>();
    let (anns, bobs) = (connect("ann"), connect("bob"));
    let both = || anns.iter().chain(&bobs).copied();
    let subscriptions = stage.count(Counter::Subscriptions);

    let after = access(&[("root", &[]), ("ann", &["secret.*", "told.x"])], Some(&before));
    stage.handle(Event::Settings(&after, &limits()));
    let (mut left, mut turns) = (stage.count(Counter::Subscriptions), 0);
    assert!(left > subscriptions - 12 && stage.closed.is_empty(), "{left} of {subscriptions}");
    while stage.shard.is_behind() {
        let words = ["secret.0", "secret.1", "secret.9", "open.0"].map(|to| format!("PUB {to} 1\r\nx\r\n"));
        stage.say(root, &words.concat());
        for client in both().filter(|client| !stage.closed.contains(client)).collect::<Vec<_>>() {
            stage.say(client, "PUB told.x 1\r\nx\r\n");
        }
        stage.handle(Event::Continue);
        let now = stage.count(Counter::Subscriptions);
        assert!(left - now <= 40, "{left}, then {now}");
        (left, turns) = (now, turns + 1);
    }
    for &client in &anns {
        let heard = stage.hear(client);
        assert_eq!(heard.matches("MSG open.0 0 1").count(), turns, "{heard}");
        assert!(!heard.contains("MSG secret"), "{heard}");
    }
    assert!(bobs.iter().all(|&client| !stage.hear(client).contains("MSG ")), "who is nobody hears nothing");
    assert_eq!(stage.hear(root), "", "and nobody hears it");
    assert!(turns > 5, "{turns}");
    assert_eq!(left, 1 + u64::from(CLIENTS), "what may be stays");
    assert_eq!(stage.closed, bobs);
}

#[test]
fn who_has_the_rights_it_had_is_left_alone() {
    let before = access(&[("root", &[]), ("ann", &["a"])], None);
    let mut stage = Stage::new(&before, &limits());
    (0..CLIENTS).map(|_| stage.connect("ann", "SUB a.* 1\r\nSUB b 2\r\n")).for_each(drop);
    stage.handle(Event::Settings(&access(&[("ann", &["a"]), ("eve", &[])], Some(&before)), &limits()));
    assert!(!stage.shard.is_behind(), "there is nothing to judge");
}

#[test]
fn who_loses_a_right_settles_what_it_has_and_says_nothing_of_what_others_have() {
    let before = access(&[("root", &[]), ("ann", &[])], None);
    let mut stage = Stage::new(&before, &limits());
    let ann = stage.connect("ann", "SUB jobs workers;ack;wait=100ms 1\r\n");
    let root = stage.connect("root", &"PUB jobs 1\r\nx\r\n".repeat(2));
    let heard = stage.hear(ann);
    let lines = heard.lines().filter(|line| line.starts_with("MSG"));
    let replies: Vec<&str> = lines.filter_map(|line| line.split(' ').nth(3)).collect();
    let acknowledge = |stage: &mut Stage, reply| stage.say(ann, &format!("PUB {reply} 4\r\n+ACK\r\n"));
    stage.handle(Event::Settings(&access(&[("root", &[]), ("ann", &["jobs"])], Some(&before)), &limits()));
    stage.settle();
    assert!(stage.hear(ann).contains("Permissions Violation for Subscription to \"jobs\""));
    acknowledge(&mut stage, replies[0]);
    assert_eq!(stage.count(Counter::WorkMessages), 1, "it had it");

    stage.say(root, "SUB jobs workers;ack 1\r\n");
    for _ in 0..10 {
        stage.now += 1_000_000_000;
        stage.handle(Event::Tick);
        stage.settle();
    }
    assert!(stage.hear(root).contains("HMSG jobs"), "its time was over");
    acknowledge(&mut stage, replies[1]);
    assert_eq!(stage.count(Counter::WorkMessages), 1, "another has it");
}

#[test]
fn who_has_much_does_not_become_another_user() {
    let users = access(&[("ann", &[]), ("bob", &[])], None);
    let as_bob = "CONNECT {\"verbose\":false,\"user\":\"bob\",\"pass\":\"x\"}\r\n";
    let many: String = (0..65).map(|id| format!("SUB a.{id} {id}\r\n")).collect();
    let limits = Limits { subscriptions_max: 100, ..limits() };
    for (words, may) in [("SUB a 1\r\n", true), ("SUB a g;ack 1\r\n", false), (&many, false)] {
        let mut stage = Stage::new(&users, &limits);
        let client = stage.connect("ann", words);
        stage.say(client, as_bob);
        stage.settle();
        assert_eq!(stage.closed.is_empty(), may, "{words} {}", stage.sent[client as usize]);
    }
}

#[test]
fn what_groups_keep_goes_with_their_account() {
    const GROUPS: u64 = 200;
    let with_account = |there: bool, before: Option<&Access>| {
        let mut access = access(&[("root", &[])], None);
        if there {
            let account = access.add_account("other").expect("a number");
            access.add_user(User::new("ann", Credential::Password(Secret::new("x")), account));
        }
        before.into_iter().for_each(|before| access.succeed(before).expect("few"));
        access
    };
    let before = with_account(true, None);
    let limits = Limits { subscriptions_max: 1000, ..limits() };
    let mut stage = Stage::new(&before, &limits);
    let join: String = (0..GROUPS).map(|id| format!("SUB jobs.{id} g{id};ack;inflight=1 {id}\r\n")).collect();
    let member = stage.connect("ann", &join);
    let others: Vec<u32> =
        (0..2).map(|_| stage.connect("ann", "SUB jobs.0 g0;ack;inflight=1 1\r\n")).collect();
    let put: String = (0..GROUPS).map(|id| format!("PUB jobs.{id} 1\r\nx\r\n").repeat(4)).collect();
    stage.say(others[0], &put);
    stage.settle();
    stage.handle(Event::Closed(id_of(member), Departure::Ordinary));
    stage.settle();
    assert_eq!(stage.count(Counter::WorkMessages), 4 * GROUPS, "they wait for whoever comes");
    let after = with_account(false, Some(&before));
    stage.handle(Event::Settings(&after, &limits));
    assert!(stage.settle() > 2, "they go in pieces");
    stage.now += 10 * ringbolt_shard::TICK_NANOS;
    stage.handle(Event::Tick);
    stage.settle();
    assert_eq!(
        (stage.count(Counter::WorkMessages), stage.count(Counter::DropsAccountRemoved)),
        (0, 4 * GROUPS)
    );
}

#[test]
fn clients_are_told_in_pieces_what_holds_from_then_on() {
    let nobody = Access::default();
    let mut stage = Stage::new(&nobody, &limits());
    let clients: Vec<u32> = (0..CLIENTS).map(|_| stage.connect("", "")).collect();
    stage.handle(Event::Settings(&nobody, &Limits { payload_bytes_max: 10, ..limits() }));
    let mut told = Vec::new();
    loop {
        let heard: Vec<u32> =
            clients.iter().copied().filter(|&client| !stage.hear(client).is_empty()).collect();
        assert!(heard.len() <= 4, "{heard:?}");
        told.extend(heard);
        if !stage.shard.is_behind() {
            break;
        }
        let last = *clients.last().expect("some");
        stage.say(last, "PUB a 11\r\n12345678901\r\n");
        assert!(stage.closed.is_empty(), "it was not told yet");
        stage.handle(Event::Continue);
    }
    assert_eq!(told, clients);
    stage.say(clients[0], "PUB a 11\r\n12345678901\r\n");
    assert_eq!(stage.closed, [clients[0]]);
}

#[test]
fn letters_are_replayed_and_purged_in_pieces() {
    let mut stage = Stage::new(&Access::default(), &limits());
    let block = "NATS/1.0\r\nRingbolt-Unroutable: dead-letter\r\n\r\n";
    let letter = format!("HPUB a {0} {0}\r\n{block}\r\n", block.len());
    let client = stage.connect("", "");
    (0..40).for_each(|_| stage.say(client, &letter));
    stage.settle();
    assert_eq!(stage.count(Counter::DeadLettersKept), 40);
    assert_eq!(each_letter(&mut stage, Event::ReplayLetters), (0, 0), "nobody takes them");
    stage.say(client, "SUB a 1\r\n");
    let (count, most) = each_letter(&mut stage, Event::ReplayLetters);
    assert!(count == 40 && (1..=4).contains(&most), "{most} of {count}");
    assert_eq!(stage.hear(client).matches("MSG a 1").count(), 40);
    stage.say(client, "UNSUB 1\r\n");
    (0..40).for_each(|_| stage.say(client, &letter));
    stage.settle();
    let (count, most) = each_letter(&mut stage, Event::PurgeLetters);
    assert!(count == 40 && (1..=13).contains(&most), "{most} of {count}");
    assert_eq!(stage.count(Counter::DeadLettersKept), 0);
}

/// Does something with letters until all are done. Returns how many those were, and the most at once.
fn each_letter(stage: &mut Stage, event: fn(std::ops::RangeInclusive<u64>) -> Event<'static>) -> (u64, u64) {
    let (mut left, mut count, mut most) = (Some(0..=u64::MAX), 0, 0);
    while let Some(numbers) = left {
        let done = stage.handle(event(numbers)).letters.expect("an answer");
        (left, count, most) = (done.left, count + done.count, most.max(done.count));
    }
    (count, most)
}

#[test]
fn subscriptions_are_reported_in_pieces_and_only_of_those_asked_for() {
    let mut stage = Stage::new(&Access::default(), &limits());
    let words: String = (0..SUBSCRIPTIONS).map(|id| format!("SUB a.{id} {id}\r\n")).collect();
    let clients: Vec<u32> = (0..CLIENTS).map(|_| stage.connect("", &words)).collect();
    let asked = [id_of(clients[1]), ConnectionId { slot: clients[2], generation: 9 }, id_of(clients[4])];
    let (mut next, mut found) = (Some(0), Vec::new());
    while let Some(from) = next {
        let (more, place) = stage.shard.report_patterns(|id| asked.contains(&id), from, 5);
        assert!(more.len() <= 5);
        found.extend(more.into_iter().map(|pattern| (pattern.connection, pattern.id)));
        next = place;
    }
    let all = |id: ConnectionId| (0..SUBSCRIPTIONS).map(move |number| (id, number.to_string()));
    assert_eq!(found, all(asked[0]).chain(all(asked[2])).collect::<Vec<_>>());
    let (reports, next) = stage.shard.report(clients[1], 2);
    assert_eq!(reports.iter().map(|report| report.at.connection.slot).collect::<Vec<_>>(), clients[1..3]);
    assert_eq!(next, Some(clients[3]));
}

#[test]
fn the_last_connections_that_were_closed_are_reported_in_pieces_with_the_reason() {
    let limits = Limits { closed_connections_max: 7, ..limits() };
    let mut stage = Stage::new(&Access::default(), &limits);
    let long = "n".repeat(400);
    let words = format!("CONNECT {{\"name\": \"{long}\"}}\r\nSUB a 1\r\n");
    for _ in 0..20 {
        let client = stage.connect("", &words);
        stage.handle(Event::Closed(id_of(client), Departure::Ordinary));
    }
    let client = stage.connect("", "HELLO\r\n");
    stage.settle();
    let (mut next, mut found) = (Some(0), Vec::new());
    while let Some(from) = next {
        let (more, place) = stage.shard.report_closed(from, 3);
        assert!(more.len() <= 3);
        found.extend(more);
        next = place;
    }
    assert_eq!(found.iter().map(|report| report.number).collect::<Vec<_>>(), (15..=21).collect::<Vec<_>>());
    let reason = |place: usize| found[place].ended.map(|ended| ended.reason);
    assert_eq!((reason(5), reason(6)), (Some("Client Closed"), Some("Protocol Violation")));
    assert_eq!((found[0].subscriptions, found[0].name.len()), (1, 256), "what a client says has a bound");
    assert_eq!(found[6].at.connection, id_of(client));
}

/// To be told what it may not do costs a client its turn too.
#[test]
fn who_is_refused_again_and_again_keeps_others_waiting_no_longer_than_who_is_not() {
    let steps = 10 * 24;
    let mut stage =
        Stage::new(&Access::default(), &Limits { turn_steps: steps, client_steps: steps, ..limits() });
    let client = stage.connect("", "");
    stage.hear(client);
    for words in ["PUB $EVENTS.a 0\r\n\r\n", "PUB a $DLQ.a 0\r\n\r\n", "SUB a..b 1\r\n"] {
        stage.handle(Event::Bytes(id_of(client), words.repeat(100).as_bytes()));
        let at_once = stage.hear(client).matches("-ERR").count();
        assert!((1..=10).contains(&at_once), "{at_once} of {words}");
        stage.settle();
        assert_eq!(at_once + stage.hear(client).matches("-ERR").count(), 100, "{words}");
    }
}

#[test]
fn connections_are_looked_at_a_few_with_each_tick_and_all_within_a_second() {
    let mut stage = Stage::new(&Access::default(), &limits());
    let clients: Vec<u32> = (0..40).map(|_| stage.connect("", "")).collect();
    stage.now += limits().ping_interval_nanos - 10 * ringbolt_shard::TICK_NANOS;
    let mut asked = Vec::new();
    for _ in 0..21 {
        stage.now += ringbolt_shard::TICK_NANOS;
        stage.handle(Event::Tick);
        let now: Vec<u32> = clients.iter().copied().filter(|&id| stage.hear(id).contains("PING")).collect();
        assert!(now.len() <= 4, "{now:?}");
        asked.extend(now);
    }
    asked.sort_unstable();
    assert_eq!(asked, clients);
}

#[test]
fn many_clients_are_pinged_as_often_as_asked_also_several_times_a_second() {
    let limits = Limits { ping_interval_nanos: 2 * ringbolt_shard::TICK_NANOS, ..limits() };
    let mut stage = Stage::new(&Access::default(), &limits);
    let clients: Vec<u32> = (0..40).map(|_| stage.connect("", "")).collect();
    let mut pings = vec![0; clients.len()];
    let began = stage.now;
    for tick in 1..=20 {
        stage.now = began + tick * ringbolt_shard::TICK_NANOS;
        stage.handle(Event::Tick);
        // Answers take a moment.
        stage.now += 1_000_000;
        for (&client, pings) in clients.iter().zip(&mut pings) {
            if stage.hear(client).contains("PING") {
                *pings += 1;
                stage.handle(Event::Bytes(id_of(client), b"PONG\r\n"));
            }
        }
    }
    assert!(pings.iter().all(|pings| (9..=10).contains(pings)), "{pings:?}");
}

#[test]
fn operators_read_a_few_lines_of_who_does_wrong_again_and_again_and_how_many_there_were() {
    let mut stage = Stage::new(&access(&[("user", &["secret"])], None), &limits());
    let clients: Vec<u32> = (0..12).map(|_| stage.connect("user", "")).collect();
    let told = |effects: Effects| effects.incidents;
    let mut lines = Vec::new();
    for &client in &clients {
        let wrong = "PUB secret 0\r\n\r\n".repeat(20);
        lines.extend(told(stage.handle(Event::Bytes(id_of(client), wrong.as_bytes()))));
        while stage.shard.is_behind() {
            lines.extend(told(stage.handle(Event::Continue)));
        }
    }
    let of = |client: u32| lines.iter().filter(|line| line.connection == Some(id_of(client))).count();
    assert_eq!(
        clients.iter().map(|&client| of(client)).collect::<Vec<_>>(),
        [10, 10, 10, 10, 10, 0, 0, 0, 0, 0, 0, 0]
    );
    assert!(lines.iter().all(|line| line.words == r#"Publish Violation - Subject "secret""#));
    stage.now += 1_000_000_000;
    // It goes on.
    assert!(told(stage.handle(Event::Bytes(id_of(clients[9]), b"PUB secret 0\r\n\r\n"))).len() == 1);
    let words: Vec<String> = told(stage.handle(Event::Tick)).into_iter().map(|line| line.words).collect();
    assert_eq!(words, ["190 more lines about clients were suppressed"]);
    // Once a second has passed, nobody has said too much.
    assert_eq!(stage.shard.who(id_of(clients[9])), r#"unix - cid:10 - "$G/user:user""#);
}

#[test]
fn operators_read_why_a_client_was_cut() {
    let mut stage = Stage::new(&Access::default(), &limits());
    let (reader, writer) = (stage.connect("", "SUB a 1\r\n"), stage.connect("", ""));
    let message = format!("PUB a 1000\r\n{}\r\n", "x".repeat(1000));
    let mut lines = Vec::new();
    for number in 0..1000 {
        // What is sent to the reader never leaves.
        let said = Event::Bytes(id_of(writer), message.as_bytes());
        for event in if number < 100 { [said, Event::Continue] } else { [Event::Continue, Event::Tick] } {
            let mut effects = Effects::default();
            stage.shard.handle(Nanos(stage.now), event, &mut effects);
            lines.append(&mut effects.incidents);
        }
    }
    let [line] = &lines[..] else { panic!("{lines:?}") };
    assert_eq!(line.connection, Some(id_of(reader)));
    let most = limits().outbox_bytes_max;
    assert_eq!(line.words, format!("Slow Consumer Detected: MaxPending of {most} Exceeded"));
}
