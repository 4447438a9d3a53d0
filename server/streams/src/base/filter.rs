//! Subject filters: sets of literal and wildcard patterns.

use ringbolt_protocol::subject::Pattern;
pub use ringbolt_protocol::subject::{covers, is_literal, overlap};

/// The maximum length of a pattern in a configuration.
const PATTERN_BYTES_MAX: usize = 1024;

/// A set of patterns. An empty set matches every subject.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Filter {
    /// Sorted, for binary search.
    pub literals: Vec<String>,
    pub wildcards: Vec<String>,
}

impl Filter {
    pub fn new<'a>(patterns: impl IntoIterator<Item = &'a str>) -> Filter {
        let mut filter = Filter::default();
        for pattern in patterns {
            match pattern {
                "" | ">" => return Filter::default(),
                // An oversized pattern is treated as a literal. Matching it against every subject would let a
                // client cause unbounded work.
                _ if pattern.len() > PATTERN_BYTES_MAX => filter.literals.push(pattern.to_owned()),
                _ if is_literal(pattern) => filter.literals.push(pattern.to_owned()),
                _ => filter.wildcards.push(pattern.to_owned()),
            }
        }
        filter.literals.sort_unstable();
        filter.literals.dedup();
        filter
    }

    /// Matches exactly this subject, even if it contains wildcard characters.
    pub fn only(subject: &str) -> Filter {
        Filter { literals: vec![subject.to_owned()], wildcards: Vec::new() }
    }

    pub fn is_all(&self) -> bool {
        self.literals.is_empty() && self.wildcards.is_empty()
    }

    /// Whether the filter matches only the subjects in `literals`.
    pub fn is_literal(&self) -> bool {
        !self.literals.is_empty() && self.wildcards.is_empty()
    }

    pub fn matches(&self, subject: &str) -> bool {
        self.is_all()
            || self.literals.binary_search_by(|literal| literal.as_str().cmp(subject)).is_ok()
            || self.wildcards.iter().any(|pattern| covers(pattern, subject))
    }

    /// The cost of [`Filter::matches`] in budget steps.
    pub fn steps(&self, subject: &str) -> usize {
        1 + self.wildcards.iter().map(|pattern| pattern.len() + subject.len()).sum::<usize>() / 32
    }
}

pub fn is_valid(pattern: &str) -> bool {
    pattern.len() <= PATTERN_BYTES_MAX
        && !pattern.bytes().any(|byte| byte <= b' ')
        && Pattern::relaxed(pattern.as_bytes()).is_ok()
}
