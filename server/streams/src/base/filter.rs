//! Subject filters: sets of literal and wildcard patterns.

use compact_str::CompactString;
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
                // As in nats-server, `>` is a wildcard only at the end. A purge of `user.>.name` would
                // otherwise remove every user.
                _ if is_literal(pattern) || pattern.split_inclusive('.').any(|token| token == ">.") => {
                    filter.literals.push(pattern.to_owned());
                }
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

    pub fn patterns(&self) -> impl Iterator<Item = &String> {
        self.literals.iter().chain(&self.wildcards)
    }

    /// The approximate memory of the patterns.
    pub fn bytes(&self) -> usize {
        self.patterns().map(|pattern| 48 + pattern.len()).sum()
    }

    /// The literals that do not sort before `subject`.
    pub fn literals_from(&self, subject: &str) -> &[String] {
        &self.literals[self.literals.partition_point(|literal| literal.as_str() < subject)..]
    }

    /// A text such that no pattern matches anything from `subject` up to it, in the order of bytes. `None` if
    /// no pattern matches anything from `subject` on.
    pub fn lowest_from(&self, subject: &str) -> Option<CompactString> {
        let literal = self.literals_from(subject).first().map(CompactString::from);
        let bounds = self.wildcards.iter().filter_map(|pattern| lowest_from(pattern, subject));
        bounds.map(CompactString::from_iter).chain(literal).min()
    }

    /// The cost of [`Filter::matches`] in budget steps.
    pub fn steps(&self, subject: &str) -> usize {
        1 + self.wildcards.iter().map(|pattern| pattern.len() + subject.len()).sum::<usize>() / 32
    }
}

/// [`Filter::lowest_from`] for one pattern. The text is in two parts.
fn lowest_from<'a>(mut pattern: &'a str, subject: &'a str) -> Option<[&'a str; 2]> {
    // The length of the subject's tokens that match so far, with their dots.
    let mut matched = 0;
    // Follows all subjects that share the tokens up to the last `*`, because `/` follows the dot.
    let mut next_branch = None;
    loop {
        let tokens =
            pattern.split_inclusive('.').take_while(|token| !matches!(*token, "*" | "*." | ">" | ">."));
        let (fixed, wild) = pattern.split_at(tokens.map(str::len).sum());
        let (head, rest) = subject.split_at(matched);
        if rest < fixed {
            return Some([head, fixed]);
        }
        let Some(rest) = rest.strip_prefix(fixed).filter(|rest| rest.is_empty() || !wild.is_empty()) else {
            return next_branch;
        };
        let Some(token_length) = rest.find('.').filter(|_| wild.starts_with('*')) else {
            return Some([subject, ""]);
        };
        matched += fixed.len() + token_length + 1;
        next_branch = Some([&subject[..matched - 1], "/"]);
        let Some(later) = wild.strip_prefix("*.") else { return next_branch };
        pattern = later;
    }
}

pub fn is_valid(pattern: &str) -> bool {
    pattern.len() <= PATTERN_BYTES_MAX
        && !pattern.bytes().any(|byte| byte <= b' ')
        && Pattern::relaxed(pattern.as_bytes()).is_ok()
}
