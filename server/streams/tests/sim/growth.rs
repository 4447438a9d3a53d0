//! Requests must cost what their answers cost. Each runs on two streams that differ tenfold, and its steps
//! are counted.

use crate::client::stream_config;
use crate::world::{SECOND, Sent, World};
use ringbolt_streams::{Sizes, sim};
use serde_json::{Value, json};

const SIZES: [usize; 2] = [10_000, 100_000];
const FIELDS: usize = 10;
/// The number of subjects that start with `S.team`.
const MEMBERS: usize = 200;

/// A name, a request that returns the size of its answer, and the size to expect.
type Case = (&'static str, fn(&mut World) -> usize, usize);

fn bucket_config() -> Value {
    json!({ "max_msgs_per_subject": 5, "allow_rollup_hdrs": true, "allow_msg_ttl": true })
}

/// A bucket in which the keys of each user, and those of the team, lie far apart. One key has two values.
fn bucket(keys: usize) -> World {
    let mut world = World::new(0);
    world.settings.sizes = Sizes::default();
    let mut world = world.having(bucket_config());
    let users = keys / FIELDS;
    for number in 0..keys {
        world.send_from("", &format!("S.user.{}.{}", number % users, number / users), "", b"value");
        if number % (keys / MEMBERS) == 0 {
            world.send_from("", &format!("S.team.{}", number / (keys / MEMBERS)), "", b"value");
        }
    }
    world.publish("S.user.0.0", "", "second");
    world.checkpoint();
    world
}

/// Prints the steps of each case, and fails for those that more than double.
fn assert_flat(mut worlds: [World; 2], cases: &[Case]) {
    let mut growing = Vec::new();
    for &(name, request, expected) in cases {
        let [small, large] = worlds.each_mut().map(|world| {
            world.steps_total = 0;
            assert_eq!(request(world), expected, "{name}");
            world.steps_total
        });
        println!("{name}: {small} and {large} steps");
        growing.extend((large > 2 * small).then_some(name));
    }
    assert_eq!(growing, [""; 0]);
}

fn size(value: &Value) -> usize {
    value.as_u64().expect("a number") as usize
}

/// The number of messages in the answer to a direct get.
fn get(world: &mut World, request: Value) -> usize {
    let answers = world.ask("$JS.API.DIRECT.GET.S", "", &request.to_string());
    answers.iter().filter_map(|sent| sent.header("Nats-Subject")).count()
}

fn list(world: &mut World, filter: &str) -> usize {
    size(&world.must("STREAM.INFO.S", json!({ "subjects_filter": filter }))["total"])
}

fn purge(world: &mut World, request: Value) -> usize {
    size(&world.must("STREAM.PURGE.S", request)["purged"])
}

/// Creates a consumer, reads all its messages and deletes it.
fn watch(world: &mut World, policy: &str, filters: &[impl AsRef<str>]) -> usize {
    let filters: Vec<&str> = filters.iter().map(AsRef::as_ref).collect();
    let config = json!({ "deliver_policy": policy, "filter_subjects": filters, "ack_policy": "none" });
    let pending = size(&world.consume("S", config)["num_pending"]);
    assert_eq!(world.pulled("S").len(), pending);
    world.must("CONSUMER.DELETE.S.C", json!({}));
    pending
}

/// Returns the number of answers without an error.
fn put(world: &mut World, subject: &str, headers: &str) -> usize {
    world.ask(subject, headers, "value").iter().map(Sent::json).filter(|ack| ack["error"].is_null()).count()
}

/// Returns 1, because any error fails the test.
fn call(world: &mut World, words: &str, body: Value) -> usize {
    world.must(words, body);
    1
}

const FILTERED: &[Case] = &[
    ("multi-get", |world| get(world, json!({ "multi_last": ["S.user.42.>"] })), FIELDS),
    ("multi-get behind a star", |world| get(world, json!({ "multi_last": ["S.*.42.*"] })), FIELDS),
    ("next", |world| get(world, json!({ "next_by_subj": "S.user.42.*", "seq": 100 })), 1),
    ("last", |world| get(world, json!({ "last_by_subj": "S.*.42.0" })), 1),
    ("batch", |world| get(world, json!({ "next_by_subj": "S.user.42.>", "batch": 99 })), FIELDS),
    ("list", |world| list(world, "S.user.42.>"), FIELDS),
    ("list of one", |world| list(world, "S.user.42.1"), 1),
    ("watch", |world| watch(world, "last_per_subject", &["S.user.42.>"]), FIELDS),
    ("watch of two", |world| watch(world, "last_per_subject", &["S.user.42.>", "S.*.700.*"]), 2 * FIELDS),
    ("consumer", |world| watch(world, "all", &["S.user.42.>"]), FIELDS),
    ("consumer of the last", |world| watch(world, "last", &["S.*.42.0"]), 1),
    ("consumer of nothing", |world| watch(world, "all", &["S.nobody.>"]), 0),
    (
        "expected sequence",
        |world| {
            let name = "Nats-Expected-Last-Subject-Sequence";
            put(world, "S.new.1", &format!("{name}: 0\r\n{name}-Subject: S.new.*"))
        },
        1,
    ),
    ("purge", |world| purge(world, json!({ "filter": "S.user.42.>" })), FIELDS),
    ("purge that keeps", |world| purge(world, json!({ "filter": "S.user.43.>", "keep": 3 })), FIELDS - 3),
    ("list of many", |world| list(world, "S.team.*"), MEMBERS),
    ("consumer of many", |world| watch(world, "all", &["S.team.*"]), MEMBERS),
    (
        "consumer of many literals",
        |world| watch(world, "all", &Vec::from_iter((0..MEMBERS).map(|member| format!("S.team.{member}")))),
        MEMBERS,
    ),
    ("purge of many", |world| purge(world, json!({ "filter": "S.team.>" })), MEMBERS),
];

#[test]
fn a_filter_costs_no_more_among_ten_times_the_keys() {
    let mut worlds = SIZES.map(bucket);
    for world in &mut worlds {
        // The first filter has the stream sort its subjects.
        assert_eq!(list(world, "S.user.1.>"), FIELDS);
    }
    assert_flat(worlds, FILTERED);
}

#[test]
fn subjects_are_sorted_on_first_need_in_short_turns_and_count_as_memory() {
    let keys = SIZES[1];
    let mut world = bucket(keys);
    let id = world.shards[0].find("A", "S").expect("the stream exists");
    let memory = world.shards[0].memory_bytes();
    assert_eq!(list(&mut world, "S.user.>"), keys);
    assert_eq!(list(&mut world, "S.user.1.1"), 1);
    assert_eq!(sim::has_sorted_subjects(&world.shards[0], id), None, "these filters gain nothing");
    world.steps_max = 0;
    let inbox = world.call("STREAM.INFO.S", json!({ "subjects_filter": "S.user.1.>" }));
    while world.take(&inbox).is_empty() {
        assert!(world.step());
    }
    assert_eq!(sim::has_sorted_subjects(&world.shards[0], id), Some(false), "no request waits for it");
    world.settle();
    assert_eq!(sim::has_sorted_subjects(&world.shards[0], id), Some(true));
    let added = world.shards[0].memory_bytes() - memory;
    assert!(
        (4 * keys..10 * keys).contains(&added) && world.steps_max < 11_000,
        "{added} {}",
        world.steps_max
    );
}

#[test]
fn pages_of_subjects_fit_together_if_the_stream_sorts_between_them() {
    let mut world = bucket(SIZES[0]);
    let [before, after] = [(); 2].map(|()| {
        let request = json!({ "subjects_filter": "S.team.*", "offset": MEMBERS / 2 });
        world.must("STREAM.INFO.S", request)["state"]["subjects"].take()
    });
    assert_eq!(before.as_object().map(serde_json::Map::len), Some(MEMBERS / 2));
    assert_eq!(before, after);
}

#[test]
fn a_full_bucket_is_searched_without_sorting() {
    let mut world = World::new(0);
    world.settings.memory_bytes_max = 1 << 20;
    let mut world = world.having(json!({}));
    world.fill("S", 2000, 2000);
    world.consume("S", json!({}));
    // Unacknowledged messages fill the part of the memory that messages may not use.
    assert!((0..2000).any(|number| world.publish(&format!("S.{number:01000}.a"), "", "") == 10023));
    world.pull("S", 1000);
    assert_eq!(list(&mut world, "S.none.*"), 0);
    let id = world.shards[0].find("A", "S").expect("the stream exists");
    assert_eq!(sim::has_sorted_subjects(&world.shards[0], id), Some(false));
}

#[test]
fn a_start_that_replays_purges_sorts_the_subjects_for_them() {
    let mut world = bucket(SIZES[0]);
    assert_eq!(purge(&mut world, json!({ "filter": "S.user.42.>" })), FIELDS);
    world.crash();
    let id = world.shards[0].find("A", "S").expect("the stream exists");
    assert_eq!(sim::has_sorted_subjects(&world.shards[0], id), Some(true));
}

const UNFILTERED: &[Case] = &[
    ("account info", |world| call(world, "INFO", json!({})), 1),
    ("stream names", |world| call(world, "STREAM.NAMES", json!({ "subject": "S.a" })), 1),
    ("stream list", |world| call(world, "STREAM.LIST", json!({})), 1),
    ("stream info", |world| call(world, "STREAM.INFO.S", json!({})), 1),
    ("stream update", |world| call(world, "STREAM.UPDATE.S", stream_config("S", bucket_config())), 1),
    ("put", |world| put(world, "S.user.5.5", ""), 1),
    ("create", |world| put(world, "S.new", "Nats-Expected-Last-Subject-Sequence: 0"), 1),
    ("purge of a key", |world| put(world, "S.user.5.5", "KV-Operation: PURGE\r\nNats-Rollup: sub"), 1),
    (
        "expiry of a key",
        |world| {
            put(world, "S.brief", "Nats-TTL: 1");
            world.pass(2 * SECOND);
            get(world, json!({ "last_by_subj": "S.brief" }))
        },
        0,
    ),
    ("get by key", |world| get(world, json!({ "last_by_subj": "S.user.7.7" })), 1),
    ("get by sequence", |world| call(world, "STREAM.MSG.GET.S", json!({ "seq": 5000 })), 1),
    ("get by time", |world| get(world, json!({ "start_time": "2020-01-01T00:00:00Z" })), 1),
    ("multi-get", |world| get(world, json!({ "multi_last": ["S.user.7.7", "S.user.8.8"] })), 2),
    ("history", |world| watch(world, "all", &["S.user.0.0"]), 2),
    ("watch of a key", |world| watch(world, "last_per_subject", &["S.user.0.0"]), 1),
    ("watch of updates", |world| watch(world, "new", &["S.>"]), 0),
    ("delete", |world| call(world, "STREAM.MSG.DELETE.S", json!({ "seq": 5000, "no_erase": true })), 1),
    ("batch", |world| get(world, json!({ "seq": 2, "batch": 10 })), 10),
    (
        "deleted sequences",
        |world| {
            let info = world.must("STREAM.INFO.S", json!({ "deleted_details": true }));
            info["state"]["deleted"].as_array().map_or(0, Vec::len)
        },
        4,
    ),
    ("purge of a subject", |world| purge(world, json!({ "filter": "S.user.9.9" })), 1),
    ("purge of the oldest", |world| purge(world, json!({ "seq": 11 })), 10),
    (
        "purge that keeps nearly all",
        |world| {
            let count = size(&world.state("S")["messages"]);
            purge(world, json!({ "keep": count - 10 }))
        },
        10,
    ),
    ("consumer", |world| usize::from(world.consume("S", json!({}))["num_pending"] != 0), 1),
    ("pull", |world| world.pull("S", 10).len(), 10),
    ("consumer info", |world| call(world, "CONSUMER.INFO.S.C", json!({})), 1),
    ("consumer names", |world| call(world, "CONSUMER.NAMES.S", json!({})), 1),
    ("consumer list", |world| call(world, "CONSUMER.LIST.S", json!({})), 1),
    ("pause", |world| call(world, "CONSUMER.PAUSE.S.C", json!({})), 1),
    ("reset", |world| call(world, "CONSUMER.RESET.S.C", json!({ "seq": 100 })), 1),
    ("consumer delete", |world| call(world, "CONSUMER.DELETE.S.C", json!({})), 1),
];

#[test]
fn other_requests_cost_no_more_among_ten_times_the_keys() {
    assert_flat(SIZES.map(bucket), UNFILTERED);
}
