//! Finds the consumers whose filters match a subject, without comparing it with each filter.

use crate::base::budget::Budget;
use crate::base::filter::Filter;
use std::collections::{BTreeMap, BTreeSet};

/// The approximate memory of one token of a wildcard filter.
pub const NODE_BYTES: usize = 400;

type Keys = BTreeSet<usize>;

#[derive(Debug, Default)]
pub struct FilterIndex {
    /// The consumers that match every subject.
    pub unfiltered: Keys,
    literals: BTreeMap<String, Keys>,
    wildcards: Node,
    /// How many wildcard filters have each [shape](shape_of).
    shapes: BTreeMap<String, usize>,
    /// The total length of those shapes. A subject matches at most one path per shape, so this bounds a
    /// search.
    pub shape_bytes: usize,
}

/// The filters that start with the same tokens.
#[derive(Debug, Default)]
struct Node {
    /// The filters that end here, and those that end with `>` next.
    exact: Keys,
    rest: Keys,
    star: Option<Box<Node>>,
    tokens: BTreeMap<Box<str>, Box<Node>>,
}

/// A pattern with one letter in place of each token that is no wildcard.
fn shape_of(pattern: &str) -> String {
    let tokens: Vec<&str> =
        pattern.split('.').map(|token| if matches!(token, "*" | ">") { token } else { "a" }).collect();
    tokens.join(".")
}

fn mark(keys: &mut Keys, key: usize, is_indexed: bool) {
    if is_indexed {
        keys.insert(key);
    } else {
        keys.remove(&key);
    }
}

impl FilterIndex {
    /// Adds a consumer's filter, or removes it.
    pub fn set(&mut self, key: usize, filter: &Filter, is_indexed: bool) {
        if filter.is_all() {
            mark(&mut self.unfiltered, key, is_indexed);
        }
        for subject in &filter.literals {
            let keys = self.literals.entry(subject.clone()).or_default();
            mark(keys, key, is_indexed);
            if keys.is_empty() {
                self.literals.remove(subject);
            }
        }
        for pattern in &filter.wildcards {
            self.wildcards.set(Some(pattern), key, is_indexed);
            self.count_shape(shape_of(pattern), is_indexed);
        }
    }

    fn count_shape(&mut self, shape: String, is_added: bool) {
        let before = self.shapes.remove(&shape).unwrap_or(0);
        let after = if is_added { before + 1 } else { before - 1 };
        self.shape_bytes = self.shape_bytes + shape.len() * after.min(1) - shape.len() * before.min(1);
        if after > 0 {
            self.shapes.insert(shape, after);
        }
    }

    /// The shapes of a filter that the index lacks.
    pub fn new_shapes(&self, filter: &Filter) -> BTreeSet<String> {
        filter
            .wildcards
            .iter()
            .map(|pattern| shape_of(pattern))
            .filter(|shape| !self.shapes.contains_key(shape))
            .collect()
    }

    /// Whether `is_wanted` accepts a matching consumer. It gets a consumer once per matching pattern.
    #[inline]
    pub fn any(&self, subject: &str, budget: &mut Budget, mut is_wanted: impl FnMut(usize) -> bool) -> bool {
        let mut visit = |keys: &Keys, budget: &mut Budget| {
            keys.iter().inspect(|_| budget.charge(1)).any(|&key| is_wanted(key))
        };
        visit(&self.unfiltered, budget)
            || self.literals.get(subject).is_some_and(|keys| visit(keys, budget))
            || self.has_wildcards() && self.wildcards.any(Some(subject), budget, &mut visit)
    }

    #[inline]
    pub fn has_wildcards(&self) -> bool {
        self.shape_bytes > 0
    }
}

fn split(text: &str) -> (&str, Option<&str>) {
    match text.bytes().position(|byte| byte == b'.') {
        Some(dot) => (&text[..dot], Some(&text[dot + 1..])),
        None => (text, None),
    }
}

impl Node {
    /// Returns whether the node is empty afterwards.
    fn set(&mut self, pattern: Option<&str>, key: usize, is_indexed: bool) -> bool {
        match pattern.map(split) {
            None => mark(&mut self.exact, key, is_indexed),
            Some((">", _)) => mark(&mut self.rest, key, is_indexed),
            Some(("*", rest)) => {
                if self.star.get_or_insert_default().set(rest, key, is_indexed) {
                    self.star = None;
                }
            }
            Some((token, rest)) => {
                if self.tokens.entry(token.into()).or_default().set(rest, key, is_indexed) {
                    self.tokens.remove(token);
                }
            }
        }
        self.exact.is_empty() && self.rest.is_empty() && self.star.is_none() && self.tokens.is_empty()
    }

    fn any(
        &self,
        subject: Option<&str>,
        budget: &mut Budget,
        visit: &mut impl FnMut(&Keys, &mut Budget) -> bool,
    ) -> bool {
        let Some((token, rest)) = subject.map(split) else { return visit(&self.exact, budget) };
        budget.charge((token.len() + 8 * self.tokens.len().min(16)) / 32 + usize::from(self.star.is_some()));
        visit(&self.rest, budget)
            || self.tokens.get(token).is_some_and(|next| next.any(rest, budget, visit))
            || self.star.as_ref().is_some_and(|next| next.any(rest, budget, visit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(tokens: &[&str]) -> Vec<String> {
        let mut all: Vec<String> = tokens.iter().map(|&token| token.to_owned()).collect();
        for _ in 0..2 {
            let open = all.iter().filter(|text| !text.ends_with('>'));
            let longer: Vec<String> =
                open.flat_map(|text| tokens.iter().map(move |token| format!("{text}.{token}"))).collect();
            all.extend(longer);
        }
        all
    }

    #[test]
    fn the_index_finds_what_each_filter_matches_and_empties_again() {
        let patterns = texts(&["a", "b", "*", ">"]);
        let pairs = patterns.iter().zip(patterns.iter().cycle().skip(7));
        let filters: Vec<Filter> = pairs.map(|(one, other)| Filter::new([&**one, other])).collect();
        let mut index = FilterIndex::default();
        filters.iter().enumerate().for_each(|(key, filter)| index.set(key, filter, true));
        for (removed, filter) in filters.iter().enumerate() {
            for subject in texts(&["a", "b", "*"]) {
                let mut found = Keys::new();
                index.any(&subject, &mut Budget::unbounded(), |key| {
                    found.insert(key);
                    false
                });
                let expected = (removed..filters.len()).filter(|&key| filters[key].matches(&subject));
                assert_eq!(found, expected.collect(), "{subject}");
            }
            index.set(removed, filter, false);
        }
        assert!(index.literals.is_empty() && !index.has_wildcards() && index.wildcards.set(None, 0, false));
    }

    #[test]
    fn a_search_among_many_filters_costs_a_few_steps() {
        let mut index = FilterIndex::default();
        (0..100_000).for_each(|key| index.set(key, &Filter::new([&*format!("device.{key}.>")]), true));
        let mut budget = Budget(16);
        assert!(index.any("device.4711.state", &mut budget, |key| key == 4711) && !budget.is_spent());
        assert_eq!(index.shape_bytes, "a.a.>".len());
    }
}
