//! A token trie of wildcard patterns.

use super::entry::Entry;
use super::match_cost::{Widths, width_of_node};
use crate::budget::step_check;
use crate::collections::segmented_map::shrink_map;
use compact_str::CompactString;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use ringbolt_protocol::subject::{Pattern, Subject};
use smallvec::{SmallVec, smallvec};
use std::fmt;
use std::num::NonZero;

type NodeId = u32;
const ROOT: NodeId = 0;

#[derive(Default)]
struct Node {
    literals: Option<Box<Literals>>,
    /// The child for `*`. The root, id 0, is never a child.
    star: Option<NonZero<NodeId>>,
    /// Patterns that end in this node.
    here: Entry,
    /// Patterns that end in `>` below this node.
    rest: Entry,
    /// The worst-case matching cost of this subtree.
    width: u32,
}

/// Nodes by their tokens.
struct Literals {
    nodes: HashMap<CompactString, NodeId, FixedState>,
    widths: Widths,
}

/// Memory per node, including its entry in the parent's map. Most nodes have no siblings.
pub(super) const NODE_BYTES: usize = 250;

/// Heap memory of a token.
fn token_bytes(token: &str) -> usize {
    if token.len() > size_of::<CompactString>() { token.len() } else { 0 }
}

impl Node {
    fn child(&self, token: &str) -> Option<NodeId> {
        match token {
            "*" => self.star.map(NonZero::get),
            _ => self.literals.as_ref().and_then(|literals| literals.nodes.get(token).copied()),
        }
    }

    /// The most groups that a subject can match here. It matches `here` or `rest`, never both.
    fn groups(&self) -> usize {
        self.here.groups().max(self.rest.groups())
    }

    fn most_of_literals(&self) -> u32 {
        self.literals.as_ref().map_or(0, |literals| literals.widths.most())
    }

    fn is_bare(&self) -> bool {
        self.literals.as_ref().is_none_or(|literals| literals.nodes.is_empty())
            && self.star.is_none()
            && self.here.is_empty()
            && self.rest.is_empty()
    }
}

/// The trie; nodes live in one arena and are re-used.
pub(super) struct Trie {
    #[allow(clippy::vec_box, reason = "keeps reallocation cheap with many nodes")]
    nodes: Vec<Box<Node>>,
    free: Vec<NodeId>,
    state: FixedState,
    patterns: usize,
    tokens_bytes: usize,
}

impl Trie {
    pub(super) fn new(state: FixedState) -> Trie {
        Trie { nodes: vec![Box::default()], free: Vec::new(), state, patterns: 0, tokens_bytes: 0 }
    }

    pub(super) fn into_parts(self) -> impl Iterator<Item = ()> {
        self.nodes.into_iter().map(drop)
    }

    pub(super) fn patterns(&self) -> usize {
        self.patterns
    }

    /// Approximate memory of the nodes, including free ones.
    pub(super) fn nodes_bytes(&self) -> usize {
        let used = self.nodes.len() - 1 - self.free.len();
        used * NODE_BYTES + self.tokens_bytes + self.free.len() * size_of::<Node>()
    }

    /// Edits a pattern's entry, creating it if new and removing it if it becomes empty.
    pub(super) fn change<R>(&mut self, pattern: Pattern<'_>, edit: impl FnOnce(&mut Entry) -> R) -> R {
        let mut path = Vec::with_capacity(8);
        let mut node = ROOT;
        let mut rest = false;
        for token in pattern.tokens() {
            if token == ">" {
                rest = true;
                break;
            }
            step_check::record(1);
            path.push((node, token));
            node = self.child_or_new(node, token);
        }
        let place = &mut self.nodes[node as usize];
        let entry = if rest { &mut place.rest } else { &mut place.here };
        let known = usize::from(!entry.is_empty());
        debug_assert!(known <= self.patterns, "count underflow");
        self.patterns -= known;
        let result = edit(entry);
        self.patterns += usize::from(!entry.is_empty());
        self.settle(&path, node);
        result
    }

    /// The worst-case matching cost.
    pub(super) fn width(&self) -> u32 {
        self.nodes[ROOT as usize].width
    }

    /// The worst-case matching cost after adding a subscription.
    pub(super) fn width_with(&self, pattern: Pattern<'_>, group: Option<&str>) -> u32 {
        let nowhere = Node::default();
        let mut path: SmallVec<[(&Node, &str); 16]> = SmallVec::new();
        let mut node: &Node = &self.nodes[ROOT as usize];
        let mut entry = &node.here;
        for token in pattern.tokens() {
            if token == ">" {
                entry = &node.rest;
                break;
            }
            path.push((node, token));
            node = node.child(token).map_or(&nowhere, |child| &*self.nodes[child as usize]);
            entry = &node.here;
        }
        let groups = node.groups().max(entry.groups_with(group));
        let below = self.star_width(node) + node.most_of_literals();
        let mut width = width_of_node(path.len(), groups) + below;
        for (depth, (node, token)) in path.into_iter().enumerate().rev() {
            let own = width_of_node(depth, node.groups());
            let (star, literals) = (self.star_width(node), node.most_of_literals());
            width = own + if token == "*" { width + literals } else { star + literals.max(width) };
        }
        width
    }

    /// Calls `found` with each matching entry, which may be empty. Returns the number of nodes visited, and
    /// true if any other last token is known to match the same entries.
    pub(super) fn matches<'t>(
        &'t self,
        subject: Subject<'_>,
        mut found: impl FnMut(&'t Entry),
    ) -> (usize, bool) {
        // Most subjects follow a single path.
        let (mut node, mut rest, mut nodes) = (&*self.nodes[ROOT as usize], subject.as_str(), 0);
        loop {
            let dot = rest.bytes().position(|byte| byte == b'.');
            let token = &rest[..dot.unwrap_or(rest.len())];
            let literal = node.literals.as_ref().and_then(|literals| literals.nodes.get(token).copied());
            if literal.is_some() && node.star.is_some() {
                return (nodes + self.match_below(node, rest, found), false);
            }
            step_check::record(1);
            found(&node.rest);
            nodes += 1;
            let ignores_last_token = dot.is_some() || node.literals.is_none();
            let Some(child) = literal.or(node.star.map(NonZero::get)) else {
                return (nodes, ignores_last_token);
            };
            node = &self.nodes[child as usize];
            let Some(dot) = dot else {
                step_check::record(1);
                found(&node.here);
                return (nodes + 1, ignores_last_token);
            };
            rest = &rest[dot + 1..];
        }
    }

    /// The length of some leading tokens of the subject, with the dot after them, if all subjects that begin
    /// with those match the same patterns.
    pub(super) fn decisive_prefix(&self, subject: Subject<'_>) -> Option<usize> {
        let (mut node, mut start) = (&*self.nodes[ROOT as usize], 0);
        for (dot, _) in subject.as_str().match_indices('.') {
            let literal =
                node.literals.as_ref().and_then(|literals| literals.nodes.get(&subject.as_str()[start..dot]));
            let child = match (literal, node.star) {
                (Some(_), Some(_)) => return None,
                (None, None) => return Some(dot + 1),
                (Some(&child), None) => child,
                (None, Some(child)) => child.get(),
            };
            (node, start) = (&self.nodes[child as usize], dot + 1);
            if node.star.is_none() && node.literals.as_ref().is_none_or(|literals| literals.nodes.is_empty())
            {
                return Some(start);
            }
        }
        None
    }

    /// The entry of the pattern that consists of the subject's first token and `>`.
    pub(super) fn below_first_token(&self, subject: Subject<'_>) -> Option<&Entry> {
        let child = *self.nodes[ROOT as usize].literals.as_ref()?.nodes.get(subject.tokens().next()?)?;
        Some(&self.nodes[child as usize].rest)
    }

    /// Whether a pattern with a literal first token matches, and the number of nodes visited.
    pub(super) fn has_named_match(
        &self,
        subject: Subject<'_>,
        counts: impl Fn(&Entry) -> bool,
    ) -> Option<(bool, usize)> {
        let (first, rest) = subject.as_str().split_once('.')?;
        let child = *self.nodes[ROOT as usize].literals.as_ref()?.nodes.get(first)?;
        let mut is_found = false;
        let nodes = self.match_below(&self.nodes[child as usize], rest, |entry| is_found |= counts(entry));
        Some((is_found, nodes))
    }

    fn match_below<'t>(&'t self, node: &'t Node, tokens: &str, mut found: impl FnMut(&'t Entry)) -> usize {
        // Breadth first, in short loops, to overlap the cache misses that a depth-first search would take one
        // by one.
        let mut level: SmallVec<[&Node; 8]> = smallvec![node];
        let mut below: SmallVec<[NodeId; 8]> = SmallVec::new();
        let mut nodes = 0;
        for token in tokens.split('.') {
            nodes += level.len();
            let tables = || level.iter().filter_map(|node| node.literals.as_ref()).map(|next| &next.nodes);
            std::hint::black_box(tables().map(HashMap::len).sum::<usize>());
            below.extend(tables().filter_map(|table| table.get(token).copied()));
            for node in level.drain(..) {
                step_check::record(1);
                found(&node.rest);
                below.extend(node.star.map(NonZero::get));
            }
            if below.is_empty() {
                return nodes;
            }
            level.extend(below.drain(..).map(|id| &*self.nodes[id as usize]));
        }
        step_check::record(level.len());
        level.iter().for_each(|node| found(&node.here));
        nodes + level.len()
    }

    /// Recounts the heap memory of the entries.
    pub(super) fn entries_bytes(&self) -> usize {
        let entries = self.nodes.iter().flat_map(|node| [&node.here, &node.rest]);
        entries.map(Entry::whole_heap_bytes).sum()
    }

    /// Verifies the running totals and indexes by recounting.
    pub(super) fn check(&self) {
        let entries = self.nodes.iter().flat_map(|node| [&node.here, &node.rest]);
        assert_eq!(self.patterns, entries.filter(|entry| !entry.is_empty()).count(), "patterns");
        self.nodes.iter().flat_map(|node| [&node.here, &node.rest]).for_each(Entry::check);
        let bare = self.nodes.iter().skip(1).filter(|node| node.is_bare()).count();
        assert_eq!(self.free.len(), bare, "empty nodes are free");
        assert!(self.free.iter().all(|&node| self.nodes[node as usize].is_bare()), "free nodes are empty");
        let literals = self.nodes.iter().filter_map(|node| node.literals.as_ref());
        let tokens = literals.flat_map(|literals| literals.nodes.keys());
        assert_eq!(
            self.tokens_bytes,
            tokens.map(|token| token_bytes(token)).sum::<usize>(),
            "bytes of tokens"
        );
        self.check_widths();
    }

    fn check_widths(&self) {
        let mut stack = vec![(ROOT, 0)];
        while let Some((id, depth)) = stack.pop() {
            let node = &self.nodes[id as usize];
            assert_eq!(node.width, self.width_of(node, depth), "node width");
            stack.extend(node.star.map(|star| (star.get(), depth + 1)));
            let Some(literals) = &node.literals else { continue };
            let mut widths = Widths::default();
            for &child in literals.nodes.values() {
                widths.change(0, self.nodes[child as usize].width);
                stack.push((child, depth + 1));
            }
            assert_eq!(widths, literals.widths, "child widths");
        }
    }

    fn width_of(&self, node: &Node, depth: usize) -> u32 {
        width_of_node(depth, node.groups()) + self.star_width(node) + node.most_of_literals()
    }

    fn star_width(&self, node: &Node) -> u32 {
        node.star.map_or(0, |star| self.nodes[star.get() as usize].width)
    }

    fn child_or_new(&mut self, parent: NodeId, token: &str) -> NodeId {
        if let Some(child) = self.nodes[parent as usize].child(token) {
            return child;
        }
        let child = self.free.pop().unwrap_or_else(|| {
            self.nodes.push(Box::default());
            (self.nodes.len() - 1) as NodeId
        });
        debug_assert!(child != ROOT && self.nodes[child as usize].is_bare(), "free nodes are empty");
        let state = self.state.clone();
        let node = &mut self.nodes[parent as usize];
        if token == "*" {
            node.star = NonZero::new(child);
        } else {
            let literals = node.literals.get_or_insert_with(|| {
                Box::new(Literals { nodes: HashMap::with_hasher(state), widths: Widths::default() })
            });
            literals.nodes.insert(token.into(), child);
            self.tokens_bytes += token_bytes(token);
        }
        child
    }

    /// Removes empty nodes and updates widths, from the end of a path to the root.
    fn settle(&mut self, path: &[(NodeId, &str)], mut node: NodeId) {
        for (depth, &(parent, token)) in path.iter().enumerate().rev() {
            let this = &self.nodes[node as usize];
            let (is_bare, before) = (this.is_bare(), this.width);
            let after = if is_bare { 0 } else { self.width_of(this, depth + 1) };
            if !is_bare && before == after {
                return;
            }
            self.nodes[node as usize].width = after;
            if is_bare {
                debug_assert_ne!(node, ROOT, "the root is never freed");
                *self.nodes[node as usize] = Node::default();
                self.free.push(node);
            }
            let above = &mut self.nodes[parent as usize];
            if token == "*" {
                above.star = above.star.filter(|_| !is_bare);
            } else if let Some(literals) = &mut above.literals {
                literals.widths.change(before, after);
                if is_bare {
                    literals.nodes.remove(token);
                    self.tokens_bytes -= token_bytes(token);
                    shrink_map(&mut literals.nodes);
                }
            }
            node = parent;
        }
        self.nodes[ROOT as usize].width = self.width_of(&self.nodes[ROOT as usize], 0);
    }
}

impl fmt::Debug for Trie {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.nodes.len() - self.free.len();
        formatter.debug_struct("Trie").field("patterns", &self.patterns).field("nodes", &nodes).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::entry::MatchSet;
    use crate::router::subscribers::Target;

    fn trie() -> Trie {
        Trie::new(FixedState::with_seed(7))
    }

    fn pattern(text: &str) -> Pattern<'_> {
        Pattern::new(text.as_bytes()).expect("a pattern")
    }

    fn matched(trie: &Trie, subject: &str) -> Vec<u32> {
        let mut match_set = MatchSet::default();
        let subject = Subject::new(subject.as_bytes()).expect("a subject");
        trie.matches(subject, |entry| match_set.merge(entry));
        let mut found: Vec<u32> = match_set.plain.iter().map(|target| target.subscription).collect();
        found.sort_unstable();
        found
    }

    #[test]
    fn wildcards_match_by_the_rules() {
        let mut trie = trie();
        let patterns = ["a.*", "a.>", "*", ">", "*.b", "a.*.c", "*.*.>", "a.b.*", "x.>"];
        for (number, text) in patterns.iter().enumerate() {
            let target = Target { subscription: number as u32, slot: 0 };
            trie.change(pattern(text), |entry| entry.add_local(None, target));
        }
        for (subject, expected) in [
            ("a", vec![2, 3]),
            ("a.b", vec![0, 1, 3, 4]),
            ("a.b.c", vec![1, 3, 5, 6, 7]),
            ("x", vec![2, 3]),
            ("x.y", vec![3, 8]),
            ("q.r.s.t", vec![3, 6]),
        ] {
            assert_eq!(matched(&trie, subject), expected, "{subject}");
        }
    }

    #[test]
    fn removing_every_pattern_frees_every_node() {
        let mut trie = trie();
        let target = Target { subscription: 1, slot: 2 };
        let patterns = ["a.*.c", "a.*", "a.*.>", "*.*", "deep.er.and.*.deeper"];
        for text in patterns {
            trie.change(pattern(text), |entry| entry.add_local(None, target));
        }
        assert_eq!(trie.patterns(), patterns.len());
        for text in patterns {
            trie.change(pattern(text), |entry| entry.remove_local(None, target));
        }
        assert_eq!(trie.patterns(), 0);
        assert_eq!(trie.nodes.len() - trie.free.len(), 1, "only the root is left");
    }
}
