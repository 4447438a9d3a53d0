//! The `prefix` and `to` options of an import, which rename the exporter's subjects.

use super::account_links::{AccountLink, LinkKind, Mapping};
use ringbolt_protocol::subject::Pattern;
use ringbolt_protocol::transform::wildcard_number;

pub fn prefix(text: &str) -> Result<Mapping, String> {
    let text = text.strip_suffix('.').unwrap_or(text);
    match pattern(text) {
        Some(pattern) if !pattern.has_wildcard() => Ok(Mapping::Prefix(text.to_owned())),
        _ => Err(format!("prefix '{text}' is not a subject without wildcards")),
    }
}

/// Normalises `to` so that `$n` stands for the subject's n-th `*`. Every wildcard must be used once.
pub fn numbered(kind: LinkKind, subject: &str, to: &str) -> Result<String, String> {
    let mut stars = 1..;
    let number = |token| match token {
        "*" => stars.next(),
        _ => wildcard_number(token),
    };
    let numbers: Vec<Option<usize>> = to.split('.').map(number).collect();
    let token =
        |(token, number): (&str, &Option<usize>)| number.map_or(token.to_owned(), |n| format!("${n}"));
    let numbered = to.split('.').zip(&numbers).map(token).collect::<Vec<_>>().join(".");
    if pattern(&numbered).is_none() || numbered.contains("{{") {
        return Err(format!("to: '{to}' is not a subject, with *, $1 or {{{{wildcard(1)}}}} for wildcards"));
    }
    let count = |text: &str, wildcard| text.split('.').filter(|token| *token == wildcard).count();
    let mut numbers: Vec<usize> = numbers.into_iter().flatten().collect();
    numbers.sort_unstable();
    let fits = numbers.into_iter().eq(1..=count(subject, "*")) && count(subject, ">") == count(to, ">");
    // Many local subjects may map to one service subject.
    if fits || kind == LinkKind::Service && count(subject, "*") + count(subject, ">") == 0 {
        Ok(numbered)
    } else {
        Err(format!("to: '{to}' must have each wildcard of '{subject}' once"))
    }
}

/// Inverts a mapping for service requests. Returns the local pattern and its mapping to the exporter.
fn reversed(subject: &str, numbered: &str) -> (String, Mapping) {
    let local = numbered.split('.').map(|token| wildcard_number(token).map_or(token, |_| "*"));
    let mut stars = 1..;
    let there = subject.split('.').map(|token| {
        let star = if token == "*" { stars.next() } else { None };
        let place = numbered.split('.').filter_map(wildcard_number).position(|number| Some(number) == star);
        place.map_or(token.to_owned(), |place| format!("${}", place + 1))
    });
    (local.collect::<Vec<_>>().join("."), Mapping::To(there.collect::<Vec<_>>().join(".")))
}

/// Parses a pattern that is safe in a protocol line.
pub fn pattern(text: &str) -> Option<Pattern<'_>> {
    Pattern::relaxed(text.as_bytes()).ok().filter(|_| !text.bytes().any(|byte| byte.is_ascii_whitespace()))
}

/// Builds the link by which `importer` imports a subject of `exporter` under `name`.
pub fn link(kind: LinkKind, exporter: u16, subject: &str, importer: u16, name: &Mapping) -> AccountLink {
    let (pattern, mapping) = match (kind, name) {
        (LinkKind::Stream, _) => (subject.to_owned(), name.clone()),
        (LinkKind::Service, Mapping::To(local)) => reversed(subject, local),
        (LinkKind::Service, _) => (subject.to_owned(), Mapping::Same),
    };
    let (from, to) = if kind == LinkKind::Stream { (exporter, importer) } else { (importer, exporter) };
    AccountLink { kind, from, pattern, to, mapping, allows_trace: false }
}
