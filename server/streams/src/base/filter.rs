//! Which subjects are meant.

use ringbolt_protocol::subject::Pattern;
pub use ringbolt_protocol::subject::{covers, is_literal, overlap};

/// Bytes of a pattern in a configuration.
const PATTERN_BYTES_MAX: usize = 1024;

/// Some patterns; without any, every subject.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Filter {
    /// Sorted.
    pub literals: Vec<String>,
    pub wildcards: Vec<String>,
}

impl Filter {
    pub fn new<'a>(patterns: impl IntoIterator<Item = &'a str>) -> Filter {
        let mut filter = Filter::default();
        for pattern in patterns {
            match pattern {
                "" | ">" => return Filter::default(),
                // No subject is like it. Comparing it with each would take as long as its client likes.
                _ if pattern.len() > PATTERN_BYTES_MAX => filter.literals.push(pattern.to_owned()),
                _ if is_literal(pattern) => filter.literals.push(pattern.to_owned()),
                _ => filter.wildcards.push(pattern.to_owned()),
            }
        }
        filter.literals.sort_unstable();
        filter.literals.dedup();
        filter
    }

    /// Exactly that subject, whatever it looks like.
    pub fn only(subject: &str) -> Filter {
        Filter { literals: vec![subject.to_owned()], wildcards: Vec::new() }
    }

    pub fn is_all(&self) -> bool {
        self.literals.is_empty() && self.wildcards.is_empty()
    }

    pub fn is_literal(&self) -> bool {
        !self.literals.is_empty() && self.wildcards.is_empty()
    }

    pub fn matches(&self, subject: &str) -> bool {
        self.is_all()
            || self.literals.binary_search_by(|literal| literal.as_str().cmp(subject)).is_ok()
            || self.wildcards.iter().any(|pattern| covers(pattern, subject))
    }

    /// What [`Filter::matches`] takes.
    pub fn steps(&self, subject: &str) -> usize {
        1 + self.wildcards.iter().map(|pattern| pattern.len() + subject.len()).sum::<usize>() / 32
    }
}

pub fn is_valid(pattern: &str) -> bool {
    pattern.len() <= PATTERN_BYTES_MAX
        && !pattern.bytes().any(|byte| byte <= b' ')
        && Pattern::relaxed(pattern.as_bytes()).is_ok()
}
