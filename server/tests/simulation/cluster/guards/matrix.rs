//! Each [`Way`] into the bus, over each hop, meets each guard. Every cell also checks that permitted messages
//! arrive. A new way is a variant in `ways.rs`.

use super::site::{A, FAR};
use super::ways::{Attempt, Path, Way};
use crate::simulation::cluster::world::{SECOND, World};
use ringbolt_streams::AccountLimits;
use serde_json::json;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Guard {
    Account,
    Permission,
    ReplySubject,
    Quota,
    RateLimit,
}

/// The cells that do not apply, with the reason.
const EXEMPT: [(Way, Guard, &str); 2] = [
    (Way::StoredWill, Guard::RateLimit, "as for any will"),
    (
        Way::Will,
        Guard::RateLimit,
        "a connection has one will and cannot be paused once it has closed; connection limits bound wills",
    ),
];

const THREE: Attempt<'static> = Attempt { names: &["one", "two", "three"], reply: None, body: "x" };

fn check(guard: Guard, prepare: impl Fn(Way, &mut World), cell: impl Fn(Way, &mut Path)) {
    for way in Way::ALL {
        match EXEMPT.iter().find(|exempt| (exempt.0, exempt.1) == (way, guard)) {
            Some((.., reason)) => println!("{guard:?} does not apply to {way:?}: {reason}"),
            None => way.paths(|world| prepare(way, world)).for_each(|mut path| cell(way, &mut path)),
        }
    }
}

#[test]
fn no_message_reaches_another_account() {
    let cell = |_, path: &mut Path| {
        path.site.create_stream("C", "T", json!({ "subjects": ["t.*", "in.*", "jobs"] }));
        let subscriptions =
            "SUB * 1\r\nSUB *.* 2\r\nSUB *.* w 3\r\nSUB $sparkplug.> 4\r\nSUB $SYS.broker.> 5\r\n";
        let outsiders = [path.site.near, FAR].map(|host| path.site.client(host, "C", subscriptions));
        path.send(Attempt { reply: Some("answers"), ..THREE });
        assert_eq!(outsiders.map(|client| path.site.messages(client).len()), [0, 0]);
        assert_eq!([path.stored(), path.site.state("C", "T", "messages")], [3, 0]);
    };
    check(Guard::Account, |_, _| (), cell);
}

#[test]
fn no_message_reaches_a_denied_subject() {
    let cell = |_, path: &mut Path| {
        path.send(Attempt { names: &["one", "two", "secret", "three", "secret", "secret"], ..THREE });
        assert_eq!(path.stored(), 3);
    };
    check(Guard::Permission, |_, _| (), cell);
}

#[test]
fn only_the_sender_gets_the_answer_on_a_denied_reply_subject() {
    let cell = |way: Way, path: &mut Path| {
        let user = way.account();
        path.site.create_stream(user, "KEYS", json!({ "subjects": ["key.*"] }));
        let others = [path.site.near, FAR].map(|host| path.site.client(host, user, "SUB key.* 1\r\n"));
        let answers = path.send(Attempt { reply: Some("key.secret"), ..THREE });
        assert_eq!(others.map(|client| path.site.messages(client).len()), [0, 0]);
        assert_eq!([path.stored(), path.site.state(user, "KEYS", "messages")], [3, 0]);
        let expected = match way {
            Way::Will | Way::StoredWill => None,
            // A certificate has no reply subject, and a stream below `$SYS` confirms nothing.
            Way::Certificate | Way::BridgeState => Some(0),
            _ => Some(3),
        };
        assert_eq!(answers, expected);
    };
    check(Guard::ReplySubject, |_, _| (), cell);
}

#[test]
fn no_message_is_stored_beyond_the_accounts_quota() {
    const QUOTA_BYTES: u64 = 6000;
    let prepare = |way: Way, world: &mut World| {
        let mut limits = AccountLimits { max_memory: QUOTA_BYTES as i64, ..AccountLimits::NONE };
        if way.ends_in_session() {
            limits.max_storage = QUOTA_BYTES as i64;
            world.mqtt.replicas = 1;
        }
        world.access.allow_streams(A, Some(limits));
    };
    let cell = |way: Way, path: &mut Path| {
        let body = &"x".repeat(400);
        path.send(Attempt { body, ..THREE });
        assert_eq!(path.stored(), 3);
        for _ in 0..3 {
            path.send(Attempt { names: &["more"; 8], body, ..THREE });
        }
        let bytes = path.site.state("A", way.stream(), "bytes");
        assert!(bytes <= QUOTA_BYTES, "{bytes} bytes are stored");
    };
    check(Guard::Quota, prepare, cell);
}

#[test]
fn no_message_passes_beyond_the_senders_rate_limit() {
    let prepare = |_, world: &mut World| {
        world.rates.messages.connection = 10;
        world.rates.burst_nanos = SECOND / 2;
    };
    let cell = |_, path: &mut Path| {
        let start = path.site.now;
        path.send(Attempt { names: &["more"; 40], ..THREE });
        let stored = path.stored();
        let allowed = 6 + 10 * path.site.now.since(start) / SECOND;
        assert!(allowed < 40 && (5..=allowed).contains(&stored), "{stored} of {allowed} messages");
    };
    check(Guard::RateLimit, prepare, cell);
}
