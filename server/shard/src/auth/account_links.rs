//! Stream and service imports between accounts.

use ringbolt_protocol::subject::{Pattern, Subject, overlap};
use ringbolt_protocol::tasks::subjects::REQUEST_PATTERN;
use ringbolt_protocol::transform::rename;
use serde::{Deserialize, Serialize};

pub use ringbolt_protocol::subject::covers as contains;

/// A rule that forwards messages from one account to another.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AccountLink {
    pub kind: LinkKind,
    /// The source account, and the subject pattern there.
    pub from: u16,
    pub pattern: String,
    /// The destination account, and the subject mapping.
    pub to: u16,
    pub mapping: Mapping,
    /// A message trace continues in the destination account.
    pub allows_trace: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LinkKind {
    Stream,
    /// Replies are routed back to the requester.
    Service,
}

/// How a subject is renamed in the destination account.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Mapping {
    Same,
    /// Prepends tokens.
    Prefix(String),
    /// A pattern whose `*` and `>` take the source's matches in order. `$1` selects the first.
    To(String),
}

impl AccountLink {
    /// Whether both import the same thing. A stream is imported once, and a local subject maps to one service
    /// per account.
    pub fn repeats(&self, other: &AccountLink) -> bool {
        (self.kind, self.from, self.to, &self.pattern) == (other.kind, other.from, other.to, &other.pattern)
    }

    pub fn importer(&self) -> u16 {
        if self.kind == LinkKind::Stream { self.to } else { self.from }
    }

    /// Whether a request may arrive as a task request. A mapping function can yield any token.
    pub(crate) fn may_reach_tasks(&self) -> bool {
        let image = self.image();
        self.kind == LinkKind::Service && (image.starts_with("{{") || overlap(&image, REQUEST_PATTERN))
    }

    /// The subject pattern in the destination account.
    fn image(&self) -> String {
        match &self.mapping {
            Mapping::Same => self.pattern.clone(),
            Mapping::Prefix(prefix) => format!("{prefix}.{}", self.pattern),
            Mapping::To(to) => {
                let token =
                    |token: &'_ str| if token.starts_with('$') { "*".to_owned() } else { token.to_owned() };
                to.split('.').map(token).collect::<Vec<String>>().join(".")
            }
        }
    }

    /// The pattern in the destination account of the messages that match `own` in the source account.
    pub(crate) fn image_of(&self, own: &str) -> Option<String> {
        let both = AccountLink { mapping: Mapping::Same, ..self.clone() }.unmap(own)?;
        self.rename(&both)
    }

    /// The pattern in the source account whose messages match `wanted` in the destination account.
    pub(crate) fn unmap(&self, wanted: &str) -> Option<String> {
        let template = match &self.mapping {
            Mapping::To(to) => to.clone(),
            Mapping::Same | Mapping::Prefix(_) => self.image(),
        };
        let mut source: Vec<&str> = self.pattern.split('.').collect();
        let stars: Vec<usize> = (0..source.len()).filter(|&place| source[place] == "*").collect();
        let (mut in_order, mut rest) = (0.., Some(wanted));
        for token in template.split('.') {
            let remaining = rest.take()?;
            if token == ">" {
                *source.last_mut().filter(|last| **last == ">")? = remaining;
            }
            if token == ">" || remaining == ">" {
                break;
            }
            let given = remaining.split('.').next()?;
            rest = remaining.get(given.len() + 1..);
            let numbered = || token.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1);
            let star = if token == "*" {
                in_order.next()
            } else {
                numbered().filter(|_| matches!(self.mapping, Mapping::To(_)))
            };
            let mut literal = token;
            let known = if let Some(star) = star { &mut source[*stars.get(star)?] } else { &mut literal };
            if *known == "*" {
                *known = given;
            } else if given != "*" && given != *known {
                return None;
            }
        }
        rest.is_none().then(|| source.join("."))
    }

    /// The subject in the destination account, if the link matches.
    pub fn map(&self, subject: &str) -> Option<String> {
        let pattern = Pattern::relaxed(self.pattern.as_bytes()).ok()?;
        if !pattern.matches(&Subject::relaxed(subject.as_bytes()).ok()?) {
            return None;
        }
        self.rename(subject)
    }

    fn rename(&self, subject: &str) -> Option<String> {
        Some(match &self.mapping {
            Mapping::Same => subject.to_owned(),
            Mapping::Prefix(prefix) => format!("{prefix}.{subject}"),
            Mapping::To(to) => rename(&self.pattern, subject, to)?,
        })
    }
}

/// The first link that forms a cycle with links of its kind, which would repeat a publish forever. An account
/// that imports from itself is not a cycle.
pub fn circle(links: &[AccountLink]) -> Option<usize> {
    links.iter().position(|link| {
        link.from != link.to && leads_back(links, link, &link.image(), &mut vec![link.from, link.to])
    })
}

/// Whether messages on `pattern` in the last account of `through` can return to one of those accounts.
fn leads_back(links: &[AccountLink], first: &AccountLink, pattern: &str, through: &mut Vec<u16>) -> bool {
    debug_assert!(through.windows(2).all(|pair| pair[0] != pair[1]), "each hop changes account");
    let here = through[through.len() - 1];
    links.iter().any(|next| {
        let follows = next.kind == first.kind && next.from == here && next.to != here;
        if !follows || !overlap(pattern, &next.pattern) {
            return false;
        }
        if through.contains(&next.to) {
            return true;
        }
        through.push(next.to);
        let back = leads_back(links, first, &next.image(), through);
        through.pop();
        back
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_are_mapped_into_the_other_account() {
        let to = |text: &str| Mapping::To(text.to_owned());
        for (pattern, mapping, subject, mapped) in [
            ("a.>", Mapping::Same, "a.b.c", Some("a.b.c")),
            ("a.>", Mapping::Same, "b", None),
            ("a.>", Mapping::Prefix("p.q".to_owned()), "a.b", Some("p.q.a.b")),
            ("a.*", to("x.*.y"), "a.b", Some("x.b.y")),
            ("a.*.b.*", to("$2.$1"), "a.1.b.2", Some("2.1")),
            ("a.>", to("z.>"), "a.b.c", Some("z.b.c")),
            ("a", to("b"), "a", Some("b")),
            ("a.*", to("$2"), "a.b", None),
        ] {
            let link = AccountLink {
                kind: LinkKind::Stream,
                from: 0,
                pattern: pattern.to_owned(),
                to: 1,
                mapping,
                allows_trace: false,
            };
            assert_eq!(link.map(subject).as_deref(), mapped, "{link:?} {subject}");
        }
    }

    #[test]
    fn an_unmapped_pattern_matches_exactly_the_subjects_that_are_wanted() {
        use ringbolt_protocol::subject::matches;
        let all = |tokens: &[&str]| {
            let longer = |texts: &Vec<String>| {
                Some(
                    texts
                        .iter()
                        .flat_map(|text| tokens.iter().map(move |last| format!("{text}.{last}")))
                        .collect(),
                )
            };
            let texts = std::iter::successors(Some(vec![String::new()]), longer).skip(1).take(3).flatten();
            texts.map(|text| text[1..].to_owned()).filter(|text| !text.contains(">.")).collect::<Vec<_>>()
        };
        let mappings = [
            ("a.>", "a.>"),
            ("*.>", "b.*.>"),
            ("*.*", "$2.$1"),
            ("a.*", "$1.$1"),
            ("a", "b.b"),
            ("*.>", "a"),
        ];
        for (pattern, image) in mappings {
            let link = link(LinkKind::Stream, (0, pattern), (1, image));
            for wanted in all(&["a", "b", "*", ">"]) {
                for subject in all(&["a", "b"]) {
                    let arrives = link.map(&subject).is_some_and(|mapped| matches(&wanted, &mapped));
                    let is_asked_for = link.unmap(&wanted).is_some_and(|source| matches(&source, &subject));
                    assert_eq!(arrives, is_asked_for, "{pattern} as {image}: {subject} for {wanted}");
                }
            }
        }
    }

    fn link(kind: LinkKind, (from, pattern): (u16, &str), (to, image): (u16, &str)) -> AccountLink {
        let mapping = if pattern == image { Mapping::Same } else { Mapping::To(image.to_owned()) };
        AccountLink { kind, from, pattern: pattern.to_owned(), to, mapping, allows_trace: false }
    }

    #[test]
    fn only_real_import_cycles_are_reported() {
        use LinkKind::{Service, Stream};
        for (links, found) in [
            (vec![link(Stream, (0, "a"), (1, "a")), link(Stream, (1, "a"), (0, "a"))], true),
            (vec![link(Stream, (0, "a.>"), (1, "x.a")), link(Stream, (1, "x.*"), (0, "a.>"))], true),
            (vec![link(Service, (0, "q"), (1, "r")), link(Service, (1, "r"), (0, "q"))], true),
            (
                vec![
                    link(Stream, (0, "a"), (1, "a")),
                    link(Stream, (1, "*"), (2, "b")),
                    link(Stream, (2, "b"), (0, "z")),
                ],
                true,
            ),
            // The link starts outside the cycle.
            (
                vec![
                    link(Stream, (3, "a"), (1, "a")),
                    link(Stream, (1, "a"), (2, "a")),
                    link(Stream, (2, "a"), (1, "a")),
                ],
                true,
            ),
            // The cycle exists only where the other link starts.
            (vec![link(Stream, (0, "a"), (1, "a")), link(Stream, (1, "b"), (0, "a"))], true),
            (vec![link(Stream, (0, "a"), (1, "a")), link(Stream, (1, "b"), (0, "c"))], false),
            (vec![link(Stream, (0, "a"), (1, "a")), link(Service, (1, "a"), (0, "a"))], false),
            (vec![link(Stream, (0, "a.*"), (1, "a.*")), link(Stream, (1, "a"), (0, "a"))], false),
            (vec![link(Service, (0, "a"), (0, "a")), link(Stream, (0, "a"), (0, "b"))], false),
            (vec![link(Stream, (0, "a"), (1, "a")), link(Stream, (0, "a"), (2, "a"))], false),
        ] {
            assert_eq!(circle(&links).is_some(), found, "{links:?}");
        }
    }
}
