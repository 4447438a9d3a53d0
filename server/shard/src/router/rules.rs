//! The subjects to which an account's exports and mappings may apply. All others skip those rules.

use crate::base::reserved::SERVICE_REPLIES;
use ringbolt_protocol::subject::{matches, overlap};

/// Patterns are indexed by at most this much of their literal start.
const START_BYTES_MAX: usize = u64::BITS as usize - 1;
/// A subject that starts like more patterns is assumed to match one, which bounds the work.
const CANDIDATES_MAX: usize = 16;

#[derive(Default, PartialEq, Eq, Debug)]
pub struct Rules {
    /// The sources of links to other accounts.
    pub exported: Patterns,
    pub mapped: Patterns,
}

impl Rules {
    /// Whether a message may reach another account.
    #[inline]
    pub fn exports(&self, subject: &[u8]) -> bool {
        subject.starts_with(SERVICE_REPLIES.as_bytes()) || self.exported.may_match(subject)
    }

    /// Whether a rule may apply to a subject with this prefix, which ends in a dot.
    #[inline]
    pub fn reach_below(&self, prefix: &str) -> bool {
        [&self.exported, &self.mapped]
            .iter()
            .any(|patterns| patterns.may_start_like(prefix.as_bytes()) && patterns.reach_below(prefix))
    }
}

#[derive(Default, PartialEq, Eq, Debug)]
pub struct Patterns {
    /// Sorted by their starts.
    all: Vec<Indexed>,
    /// A bit for each length that a start has.
    lengths: u64,
    /// A bit for each first byte of a matching subject, modulo 64.
    first_bytes: u64,
}

#[derive(PartialEq, Eq, Debug)]
struct Indexed {
    text: Box<str>,
    start_bytes: usize,
}

impl Indexed {
    fn new(text: &str) -> Indexed {
        let start_bytes = text.find(['*', '>']).unwrap_or(text.len()).min(START_BYTES_MAX);
        Indexed { text: text.into(), start_bytes }
    }

    /// What all matching subjects begin with.
    fn start(&self) -> &[u8] {
        &self.text.as_bytes()[..self.start_bytes]
    }
}

impl Patterns {
    pub fn new<'t>(texts: impl Iterator<Item = &'t str>) -> Patterns {
        let mut texts: Vec<&str> = texts.collect();
        texts.sort_unstable();
        texts.dedup();
        let mut patterns =
            Patterns { all: texts.into_iter().map(Indexed::new).collect(), ..Patterns::default() };
        patterns.all.sort_by(|one, other| one.start().cmp(other.start()));
        for pattern in &patterns.all {
            patterns.lengths |= 1 << pattern.start_bytes;
            patterns.first_bytes |= pattern.start().first().map_or(u64::MAX, |byte| 1 << (byte % 64));
        }
        patterns
    }

    #[inline]
    pub fn may_match(&self, subject: &[u8]) -> bool {
        self.may_start_like(subject)
            && self.has_candidate(subject, |pattern| {
                str::from_utf8(subject).is_ok_and(|subject| matches(pattern, subject))
            })
    }

    #[inline]
    fn may_start_like(&self, subject: &[u8]) -> bool {
        subject.first().is_some_and(|byte| self.first_bytes >> (byte % 64) & 1 == 1)
    }

    #[inline(never)]
    fn reach_below(&self, prefix: &str) -> bool {
        let bytes = prefix.as_bytes();
        self.from(bytes).first().is_some_and(|next| next.start().starts_with(bytes))
            || self.has_candidate(bytes, |pattern| overlap(pattern, &[prefix, ">"].concat()))
    }

    /// Whether `applies` holds for a pattern with whose start the text begins.
    #[inline(never)]
    fn has_candidate(&self, text: &[u8], applies: impl Fn(&str) -> bool) -> bool {
        let mut lengths = self.lengths;
        let mut candidates = 0;
        while lengths != 0
            && let Some(start) = text.get(..lengths.trailing_zeros() as usize)
        {
            lengths &= lengths - 1;
            for pattern in self.from(start).iter().take_while(|pattern| pattern.start() == start) {
                candidates += 1;
                if candidates > CANDIDATES_MAX || applies(&pattern.text) {
                    return true;
                }
            }
        }
        false
    }

    fn from(&self, start: &[u8]) -> &[Indexed] {
        &self.all[self.all.partition_point(|pattern| pattern.start() < start)..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_finds_exactly_the_subjects_that_a_pattern_matches() {
        let long = "l".repeat(70);
        let texts = [
            "a",
            "a.b",
            "a.*",
            "a.>",
            "*.b",
            ">",
            "a.*.c",
            "a*.b",
            "ab.c",
            "a.b.c",
            "\u{e9}.b",
            &format!("{long}.*"),
            &format!("{long}.b"),
            &format!("{long}x.b"),
        ];
        for pair in texts.iter().flat_map(|&one| texts.map(|other| [one, other])) {
            let rules = Rules { exported: Patterns::new(pair.into_iter()), ..Rules::default() };
            for subject in texts {
                let is_matched = pair.iter().any(|pattern| matches(pattern, subject));
                assert_eq!(rules.exports(subject.as_bytes()), is_matched, "{pair:?} {subject}");
                for (dot, _) in subject.match_indices('.').filter(|_| is_matched) {
                    assert!(rules.reach_below(&subject[..=dot]), "{pair:?} {subject}");
                }
            }
        }
    }
}
