//! Tests of match sets that are reused for similar subjects, and of the shared index.

use super::shared_index::SharedIndex;
use super::*;
use crate::base::random::Random;
use ringbolt_protocol::subject::matches;
use std::collections::{BTreeSet, VecDeque};

#[test]
fn a_match_set_is_shared_only_by_subjects_that_match_the_same_patterns() {
    const PATTERNS: [&str; 10] = ["a.b", "a.*", "*.b", "*.*", "a.>", ">", "a.b.*", "*.c.>", "a.b.>", "a.c.d"];
    const SUBJECTS: [&str; 11] =
        ["a", "x", "a.b", "a.c", "x.b", "x.c", "a.b.c", "a.b.d", "a.c.d", "a.b.c.d", "x.c.d"];
    let (mut shared, mut deeper) = (0, 0);
    for chosen in 0..1 << PATTERNS.len() {
        let patterns = || (0..PATTERNS.len()).filter(|bit| chosen >> bit & 1 == 1).map(|bit| PATTERNS[bit]);
        let mut router = Router::new(HashSeed::new(1));
        for text in patterns() {
            router.set_stream(Pattern::new(text.as_bytes()).expect("a pattern"), StreamTarget::Api, true);
        }
        for one in SUBJECTS {
            let alike = router.match_alike(Subject::trusted(one), &mut MatchSet::default());
            for other in SUBJECTS.into_iter().filter(|other| router.is_alike(alike, one, other)) {
                assert!(
                    patterns().all(|pattern| matches(pattern, one) == matches(pattern, other)),
                    "{one} {other}"
                );
                shared += usize::from(one != other);
                deeper += usize::from(one.len() != other.len());
            }
        }
    }
    assert!(shared > 100 && deeper > 100, "{shared} {deeper}");
}

fn random_text(tokens: &[&str], random: &mut Random) -> String {
    let words = (0..=random.below(3)).map(|_| tokens[random.below(tokens.len() as u32) as usize]);
    words.collect::<Vec<_>>().join(".")
}

/// Shard 0 reads, while the other shards are any number of announcements ahead.
#[test]
fn a_reader_of_the_shared_index_finds_exactly_the_interest_that_it_has_received() {
    const SHARDS: usize = 3;
    let account = AccountId::GLOBAL;
    for seed in 0..50 {
        let (random, index) = (&mut Random::new(seed), SharedIndex::new(1));
        let views = [0, 1, 2].map(|own| Rc::new(IndexView::new(index.clone(), own, SHARDS)));
        let mut router = Router::new(HashSeed::new(1));
        router.share(Rc::clone(&views[0]), account);
        let (mut current, mut known) = (BTreeSet::new(), BTreeSet::new());
        let (mut in_flight, mut sequences) = ([const { VecDeque::new() }; SHARDS], [0; SHARDS]);
        for step in 0.. {
            let (mut shard, mut text) = (1 + random.below(2) as usize, random_text(&["a", "b", "*"], random));
            text += ["", ".>"][random.below(2) as usize];
            if step >= 300 {
                (shard, text) = current.first().cloned().unwrap_or((shard, String::new()));
            }
            if !text.is_empty() && random.below(2) == 0 {
                let begins = !current.remove(&(shard, text.clone())) && current.insert((shard, text.clone()));
                sequences[shard] += 1;
                if let Some(pattern) = IndexedPattern::new(account, &text) {
                    views[shard].announce(pattern, sequences[shard], begins);
                }
                in_flight[shard].push_back((sequences[shard], text, begins));
            } else if let Some((sequence, text, begins)) = in_flight[shard].pop_front() {
                views[0].receive(shard as ShardId, sequence);
                let pattern = Pattern::new(text.as_bytes()).expect("a pattern");
                router.set_remote(pattern, None, shard as ShardId, begins.into());
                _ = if begins { known.insert((shard, text)) } else { known.remove(&(shard, text)) };
                views[shard].prune(sequence, usize::MAX);
            } else if step >= 300 && current.is_empty() && in_flight.iter().all(VecDeque::is_empty) {
                break;
            }
            let (subject, mut match_set) = (random_text(&["a", "b"], random), MatchSet::default());
            let alike = router.match_alike(Subject::trusted(&subject), &mut match_set);
            let expected = |subject: &str| -> BTreeSet<ShardId> {
                known
                    .iter()
                    .filter(|(_, text)| matches(text, subject))
                    .map(|&(shard, _)| shard as ShardId)
                    .collect()
            };
            assert_eq!(match_set.remote.iter().collect::<BTreeSet<_>>(), expected(&subject), "seed {seed}");
            let other = random_text(&["a", "b"], random);
            assert!(!router.is_alike(alike, &subject, &other) || expected(&other) == expected(&subject));
        }
        assert_eq!(index.count(), 0, "ended patterns are freed");
    }
}

#[test]
fn task_events_are_routed_exactly_while_a_pattern_can_match_one() {
    const MATCHING: [&str; 6] =
        [">", "*.event.>", "$TASK.>", "$TASK.*.*.final", "$TASK.event.a.*", "$TASK.event.a.final"];
    const OTHERS: [&str; 5] = ["*", "a.>", "$TASK.state.>", "$TASK.event", "$TASKAPI.>"];
    for text in MATCHING.into_iter().chain(OTHERS) {
        let pattern = Pattern::new(text.as_bytes()).expect("a pattern");
        let mut router = Router::new(HashSeed::new(1));
        router.share(Rc::new(IndexView::new(SharedIndex::new(1), 0, 3)), AccountId::GLOBAL);
        for begins in [true, false] {
            router.set_remote(pattern, None, 1, begins.into());
            assert_eq!(router.may_route_task_events(), MATCHING.contains(&text), "{text}");
            router.set_remote(pattern, Some("group"), 2, begins.into());
            router.set_remote(pattern, None, 2, begins.into());
            router.set_stream(pattern, StreamTarget::Api, begins);
        }
        assert!(!router.may_route_task_events(), "{text}");
    }
}
