//! Files that say who may do what: accounts, what they have from one another, users and their permissions.

use super::make::{once_in, pick};
use ringbolt_shard::internal::random::Random;

/// The password of each is its name.
pub const USERS: [&str; 4] = ["a", "b", "g", "s"];
/// What tells the patterns below apart, and what imports make of them.
pub const SUBJECTS: [&str; 9] = ["a", "a.b", "a.c", "a.b.c", "b.b", "p.a.b", "p.a.b.c", "t.b", "t.b.c"];
const PATTERNS: &[&str] = &["a.b", "a.*", "a.>", "a.b.c", "a.*.c", "a.b.>"];

/// Each of these, or not.
fn some<const N: usize>(random: &mut Random, parts: [String; N]) -> String {
    parts.into_iter().filter(|_| once_in(random, 2)).collect::<Vec<_>>().join(", ")
}

fn patterns(random: &mut Random) -> String {
    let (one, other) = (pick(random, PATTERNS), pick(random, &["a", "*.b", ">", "p.>"]));
    if once_in(random, 2) { format!("{one:?}") } else { format!("[{one:?}, {other:?}]") }
}

fn rules(random: &mut Random) -> String {
    if once_in(random, 2) {
        return patterns(random);
    }
    let both = ["allow", "deny"].map(|key| format!("{key}: {}", patterns(random)));
    format!("{{{}}}", some(random, both))
}

fn permissions(random: &mut Random) -> String {
    let responses = ["true", "false", "{}", "{max: 0}", "{max_responses: -1, expiration: \"-1s\"}"];
    let all = [
        format!("{}: {}", pick(random, &["publish", "pub"]), rules(random)),
        format!("{}: {}", pick(random, &["subscribe", "sub"]), rules(random)),
        format!("allow_responses: {}", pick(random, &responses)),
    ];
    format!("{{{}}}", some(random, all))
}

/// What stands in an account, or in `authorization`, about its user.
fn user(random: &mut Random, name: &str) -> String {
    let mut text = format!("users: [{{user: {name}, password: \"{name}\"");
    if once_in(random, 3) {
        text += &format!(", permissions: {}", permissions(random));
    }
    if once_in(random, 10) {
        let ways = pick(random, &["[]", "[STANDARD]", "[IN_PROCESS]", "[MQTT, standard]", "[POST]"]);
        text += &format!(", allowed_connection_types: {ways}");
    }
    text += "}]";
    if once_in(random, 4) {
        text += &format!(", default_permissions: {}", permissions(random));
    }
    text
}

/// A exports, and B imports.
fn trade(random: &mut Random) -> String {
    let (kind, subject) = (pick(random, &["stream", "service"]), pick(random, PATTERNS));
    let export = |random: &mut Random, pattern: &str| {
        let only = pick(random, &["", "", ", accounts: [B]", ", accounts: [A]", ", accounts: []"]);
        format!("{{{kind}: {pattern:?}{only}}}")
    };
    // Of several that contain the subject without being it, nats-server asks any.
    let pattern = pick(random, PATTERNS);
    let mut exports = export(random, pattern);
    if !once_in(random, 3) {
        exports += &format!(", {}", export(random, subject));
    }
    let wildcard = pick(random, &["*", "$1", "{{wildcard(1)}}", "{{ Wildcard(1) }}", "{{Wildcard(1)}}", "b"]);
    let renamed = format!(", to: {:?}", subject.replacen('a', "t", 1).replace('*', wildcard));
    let prefix = format!(", prefix: {:?}", pick(random, &["p", "p", "p.", "", "p.*"]));
    let mapping = pick(random, &["", ", to: \"\"", &prefix, &renamed, &renamed]);
    let import = format!("{{{kind}: {{account: A, subject: {subject:?}}}{mapping}}}");
    let (a, b) = (user(random, "a"), user(random, "b"));
    format!("A {{ {a}, exports: [{exports}] }}\nB {{ {b}, imports: [{import}] }}\n")
}

pub fn file(seed: u64) -> String {
    let random = &mut Random::new(seed);
    let mut accounts = if once_in(random, 4) { String::new() } else { trade(random) };
    if once_in(random, 2) {
        accounts += &format!("\"$SYS\" {{ {} }}\n", user(random, "s"));
    }
    let mut text = format!("accounts {{\n{accounts}}}\n");
    if once_in(random, 2) {
        let users = user(random, "g");
        text += &format!(
            "authorization {{ {} }}\n",
            pick(random, &["", "timeout: 2", "users: []", &users, &users])
        );
    }
    let guest = pick(random, &USERS);
    if once_in(random, 2) && text.contains(&format!("user: {guest},")) {
        text += &format!("no_auth_user: {guest:?}\n");
    }
    text
}
