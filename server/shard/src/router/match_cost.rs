//! The *width* of the subscription index: the most work that matching any subject can take. Subscriptions
//! that would exceed the limit are refused, which keeps matching short.

use smallvec::SmallVec;

/// The limit on the width, beyond the free allowance.
pub const WIDTH_MAX: usize = 1 << 13;

/// The cost of a group relative to a node. It is copied into the match set and listed per message.
pub const GROUP_WIDTH: usize = 2;

/// Nodes down to this depth, and their first group, are free: a subject visits fewer than 2^11 of them.
const FREE_DEPTH: usize = 10;

/// The cost of one node at this depth.
pub fn width_of_node(depth: usize, groups: usize) -> u32 {
    let free = if depth <= FREE_DEPTH { 1 + GROUP_WIDTH } else { 0 };
    (1 + GROUP_WIDTH * groups).saturating_sub(free) as u32
}

/// A sorted multiset of the non-zero widths of sibling nodes, of which a subject visits at most one.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Widths(SmallVec<[(u32, u32); 2]>);

impl Widths {
    pub fn most(&self) -> u32 {
        self.0.last().map_or(0, |&(width, _)| width)
    }

    /// Replaces one width. 0 means absent.
    pub fn change(&mut self, before: u32, after: u32) {
        let place = |widths: &Widths, width| widths.0.binary_search_by_key(&width, |&(other, _)| other);
        if before > 0 {
            let place = place(self, before).expect("the width is present");
            self.0[place].1 -= 1;
            if self.0[place].1 == 0 {
                self.0.remove(place);
            }
        }
        if after > 0 {
            match place(self, after) {
                Ok(place) => self.0[place].1 += 1,
                Err(place) => self.0.insert(place, (after, 1)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::HashSeed;
    use crate::base::random::Random;
    use crate::router::{Entry, Router, Target, Trie};
    use foldhash::fast::FixedState;
    use ringbolt_protocol::subject::{Pattern, Subject};

    /// The free nodes that a subject can visit.
    const FREE_NODES: usize = (1 << (FREE_DEPTH + 1)) - 1;

    /// The nodes that a subject visits, and their groups.
    fn met(trie: &Trie, subject: &str) -> (usize, usize) {
        let mut groups = 0;
        let (nodes, _) = trie.matches(Subject::trusted(subject), |entry: &Entry| groups += entry.groups());
        (nodes, groups)
    }

    fn text(random: &mut Random, tokens: &[&str]) -> String {
        let mut token = || tokens[random.below(tokens.len() as u32) as usize];
        let first: Vec<&str> = (0..9).map(|_| token()).collect();
        let more: Vec<&str> = (0..random.below(6)).map(|_| tokens[0]).collect();
        [first, more].concat().join(".")
    }

    #[test]
    fn matching_never_exceeds_the_width() {
        for seed in 0..6 {
            let random = &mut Random::new(seed);
            let mut trie = Trie::new(FixedState::with_seed(seed));
            let mut there: Vec<(String, Option<String>, Target)> = Vec::new();
            let mut widest = 0;
            for number in 0..1500 {
                if random.below(1500) < number && !there.is_empty() {
                    let (text, group, target) = there.swap_remove(random.below(there.len() as u32) as usize);
                    let pattern = Pattern::new(text.as_bytes()).expect("a pattern");
                    trie.change(pattern, |entry| entry.remove_local(group.as_deref(), target));
                } else {
                    let mut text = text(random, &["*", "a", "b"]);
                    text.push_str(if random.below(3) == 0 { ".>" } else { "" });
                    let group = (random.below(2) == 0).then(|| format!("g{}", random.below(9)));
                    let target = Target { subscription: number, slot: 0 };
                    let pattern = Pattern::new(text.as_bytes()).expect("a pattern");
                    let expected = trie.width_with(pattern, group.as_deref());
                    trie.change(pattern, |entry| entry.add_local(group.as_deref(), target));
                    assert_eq!(trie.width(), expected, "{text} {group:?}");
                    there.push((text, group, target));
                }
                let (nodes, groups) = met(&trie, &text(random, &["a", "b"]));
                let (free, all) = ((1 + GROUP_WIDTH) * nodes.min(FREE_NODES), nodes + GROUP_WIDTH * groups);
                assert!(all <= trie.width() as usize + free, "{nodes} nodes and {groups} groups");
                widest = widest.max(trie.width());
                if number % 50 == 0 {
                    trie.check();
                }
            }
            assert!(widest > 100, "{widest}");
            for (text, group, target) in there {
                let pattern = Pattern::new(text.as_bytes()).expect("a pattern");
                trie.change(pattern, |entry| entry.remove_local(group.as_deref(), target));
            }
            trie.check();
            assert_eq!(trie.width(), 0);
        }
    }

    #[test]
    fn short_patterns_and_one_group_of_each_are_free() {
        let mut router = Router::new(HashSeed::new(1));
        let target = |subscription| Target { subscription, slot: 0 };
        for bits in 0..1 << FREE_DEPTH {
            let token = |place| if bits >> place & 1 == 0 { "a" } else { "*" };
            let text = (0..FREE_DEPTH).map(token).collect::<Vec<_>>().join(".");
            let pattern = Pattern::new(text.as_bytes()).expect("a pattern");
            assert_eq!(router.widened_by(pattern, Some("g")), (bits == 0).then_some(GROUP_WIDTH), "{text}");
            router.subscribe(pattern, Some("g"), target(bits));
        }
        let subject = ["a"; FREE_DEPTH].join(".");
        assert_eq!(
            met(&router.wildcards, &subject).0,
            FREE_NODES - 1,
            "literal subjects are not in the trie"
        );
        let widened =
            |text: &str, group| router.widened_by(Pattern::new(text.as_bytes()).expect("a pattern"), group);
        assert_eq!((widened("*.a", Some("h")), widened(&subject, Some("g"))), (None, None));
        assert_eq!((widened(">", Some("h")), widened(&subject, Some("h"))), (None, Some(2 * GROUP_WIDTH)));
        assert_eq!(widened(&subject.replace('a', "*"), Some("h")), Some(GROUP_WIDTH));
        assert_eq!(widened(&format!("{subject}.b.*"), None), Some(2));
    }
}
