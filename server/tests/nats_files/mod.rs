//! Configuration files, made up at random and as people write them: ringbolt takes those that nats-server
//! takes, and they come to the same, but for the differences that `docs/reference/nats-compatibility.md`
//! lists.

mod corpus;
mod effect;
mod make;
mod reload;
mod rights;
mod server;
mod warnings;

use ringbolt_needs::needs;
use server::{Claim, nats_server, ringbolt, verdict};
use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

const FILES: u64 = 200;

/// How files are made and tried.
struct Grammar {
    file: fn(u64) -> String,
    /// Who tries to get in, by the text of the file.
    claims: fn(&str) -> Vec<Claim>,
    subjects: &'static [&'static str],
    /// Of so many files that are made the servers are started with one, if it is valid.
    started_of: u64,
}

/// By which both name what a valid file says.
fn digest(words: &str) -> Option<&str> {
    Some(words.split_once("(sha256:")?.1.split_once(')')?.0)
}

#[needs(nats_server)]
#[test]
fn files_are_valid_where_nats_server_takes_them_and_come_to_the_same() {
    compare_files(&Grammar { file: make::file, claims: claims_in, subjects: &["a"], started_of: 20 });
}

#[needs(nats_server)]
#[test]
fn files_give_the_rights_that_they_give_with_nats_server() {
    let claims = |_: &str| {
        let users = rights::USERS.map(|name| Claim::User(name.to_owned(), name.to_owned()));
        users.into_iter().chain([Claim::Nobody]).collect()
    };
    compare_files(&Grammar { file: rights::file, claims, subjects: &rights::SUBJECTS, started_of: 10 });
}

fn compare_files(grammar: &Grammar) {
    let std::ops::Range { start: first, end: last } = ringbolt_testkit::seeds::range(FILES);
    let (next, valid, let_in) = (AtomicU64::new(first), AtomicU64::new(0), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let folder = tempfile::tempdir().expect("a temporary directory");
                let file = folder.path().join("nats.conf");
                while let seed = next.fetch_add(1, Ordering::Relaxed)
                    && seed < last
                {
                    let text = (grammar.file)(seed);
                    std::fs::write(&file, &text).expect("writes");
                    let (taken, words) = verdict(nats_server(), &file);
                    let (own, own_words) = verdict(ringbolt(), &file);
                    let is_started = taken && (last - first == 1 || seed % grammar.started_of == 0);
                    let is_alike = taken == own && digest(&words) == digest(&own_words);
                    let compared = match is_alike {
                        false => Err(format!("{words}\n-- {own_words}")),
                        true if is_started => compare(grammar, &file, &text),
                        true => Ok(0),
                    };
                    match compared {
                        Ok(count) => let_in.fetch_add(count, Ordering::Relaxed),
                        Err(wrong) => {
                            next.store(u64::MAX / 2, Ordering::Relaxed);
                            panic!("RINGBOLT_SEED={seed}\n{text}\n-- {wrong}");
                        }
                    };
                    valid.fetch_add(u64::from(taken), Ordering::Relaxed);
                }
            });
        }
    });
    let (valid, let_in) = (valid.into_inner(), let_in.into_inner());
    println!("{valid} of {} files are valid, and clients were let in {let_in} times", last - first);
    assert!(last - first < 100 || valid > (last - first) / 10, "most are wrong: {valid}");
    assert!(
        last - first < 1000 || let_in as u64 > valid / grammar.started_of / 2,
        "nobody is let in: {let_in}"
    );
}

fn claims_in(text: &str) -> Vec<Claim> {
    let said = make::said(text);
    let mut claims = vec![Claim::Nobody];
    for user in said.iter().chain(&["u0", "u1", "u2"]).filter(|_| text.contains("user")) {
        claims.extend(said.iter().map(|password| Claim::User((*user).to_owned(), (*password).to_owned())));
    }
    claims
}

/// How many were let in, or what differs.
fn compare(grammar: &Grammar, file: &Path, text: &str) -> Result<usize, String> {
    let subjects: Vec<String> = grammar.subjects.iter().map(ToString::to_string).collect();
    effect::compare((&nats_server, file), (&ringbolt, file), &(grammar.claims)(text), &subjects)
}
