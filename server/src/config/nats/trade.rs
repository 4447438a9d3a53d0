//! The `exports` and `imports` of accounts, and the checks that they match.

use super::context::Context;
use super::language::{Entry, Node, Place, Value};

use ringbolt_shard::auth::account_links::{circle, contains};
use ringbolt_shard::auth::{Access, Account, AccountLink, LinkKind, Mapping, import_mapping};

/// The exports and imports of all accounts, before they are matched.
#[derive(Default)]
pub(super) struct Trade {
    exports: Vec<Export>,
    imports: Vec<Import>,
}

struct Export {
    kind: LinkKind,
    account: u16,
    pattern: String,
    /// The accounts that may import it. If empty, all may.
    only: Vec<String>,
    allows_trace: bool,
}

struct Import {
    kind: LinkKind,
    account: u16,
    place: Place,
    /// The name of the exporting account, and the subject in that account.
    from: String,
    subject: String,
    mapping: Mapping,
    allows_trace: bool,
}

impl Trade {
    pub(super) fn exports(&mut self, account: u16, node: &Node, context: &mut Context<'_>) {
        for node in list(node, context) {
            let (mut found, mut only, mut trace) = (None, Vec::new(), None);
            for entry in context.block(node) {
                match entry.key.to_ascii_lowercase().as_str() {
                    "stream" => found = context.text(&entry.node).map(|pattern| (LinkKind::Stream, pattern)),
                    "service" => {
                        found = context.text(&entry.node).map(|pattern| (LinkKind::Service, pattern));
                    }
                    "accounts" => {
                        let nodes = list(&entry.node, context);
                        only = nodes.iter().filter_map(|node| context.text(node)).collect();
                    }
                    "response" | "response_type" => {
                        if let Value::Text(kind) = &entry.node.value
                            && kind.to_lowercase().starts_with("single")
                        {
                            context.without_effect(entry, "a service may send any number of responses");
                        }
                    }
                    "threshold" | "response_threshold" => {
                        context.without_effect(entry, "later responses are delivered too");
                    }
                    "allow_trace" => trace = Some(&entry.node),
                    "latency" | "account_token_position" => context.unsupported(entry),
                    _ => context.unknown(entry),
                }
            }
            match found {
                Some((kind, pattern)) if import_mapping::pattern(&pattern).is_some() => {
                    let allows_trace = allows_trace(trace, kind == LinkKind::Service, context);
                    let same = |other: &&mut Export| {
                        (other.kind, other.account, &other.pattern) == (kind, account, &pattern)
                    };
                    match self.exports.iter_mut().find(same) {
                        Some(export) => export.only.append(&mut only),
                        None => self.exports.push(Export { kind, account, pattern, only, allows_trace }),
                    }
                }
                _ => {
                    context
                        .wrong(&node.place, "an export needs stream: SUBJECT or service: SUBJECT".to_owned());
                }
            }
        }
    }

    pub(super) fn imports(&mut self, account: u16, node: &Node, context: &mut Context<'_>) {
        for node in list(node, context) {
            let (mut found, mut prefix, mut to, mut trace) = (None, None, None, None);
            for entry in context.block(node) {
                match entry.key.to_ascii_lowercase().as_str() {
                    "stream" => found = source(entry, context).map(|source| (LinkKind::Stream, source)),
                    "service" => found = source(entry, context).map(|source| (LinkKind::Service, source)),
                    "prefix" => prefix = context.text(&entry.node).filter(|text| !text.is_empty()),
                    "to" => to = context.text(&entry.node).filter(|text| !text.is_empty()),
                    "allow_trace" => trace = Some(&entry.node),
                    "share" => context.unsupported(entry),
                    _ => context.unknown(entry),
                }
            }
            let Some((kind, (from, subject))) = found else {
                let message = "an import needs a stream or service with account and subject".to_owned();
                context.wrong(&node.place, message);
                continue;
            };
            // nats-server gives a service no prefix.
            let mapping = match (prefix.filter(|_| kind == LinkKind::Stream), to) {
                (None, None) => Ok(Mapping::Same),
                (Some(prefix), None) => import_mapping::prefix(&prefix),
                (None, Some(to)) if kind == LinkKind::Service && to.contains(' ') => {
                    Err(format!("to: '{to}' is not a subject: remove the spaces"))
                }
                (None, Some(to)) => import_mapping::numbered(kind, &subject, &to).map(Mapping::To),
                (Some(_), Some(_)) => Err("an import has both 'prefix' and 'to': remove one".to_owned()),
            };
            let allows_trace = allows_trace(trace, kind == LinkKind::Stream, context);
            let place = node.place.clone();
            match mapping {
                Ok(mapping) => {
                    self.imports.push(Import { kind, account, place, from, subject, mapping, allows_trace });
                }
                Err(message) => context.wrong(&place, message),
            }
        }
    }

    /// An export of exactly the imported subject decides. Without one, nats-server consults any export that
    /// covers the subject; ringbolt requires all such exports to agree.
    fn exports_agree(&self, import: &Import, exporter: u16, admits: impl Fn(&&Export) -> bool) -> bool {
        let covers = |export: &&Export| {
            (export.kind, export.account) == (import.kind, exporter)
                && contains(&export.pattern, &import.subject)
        };
        let covering: Vec<&Export> = self.exports.iter().filter(covers).collect();
        match covering.iter().find(|export| export.pattern == import.subject) {
            Some(export) => admits(export),
            None => !covering.is_empty() && covering.iter().all(admits),
        }
    }

    /// Creates a link for each import that has a matching export. Reports the other imports, duplicate
    /// imports and cycles.
    pub(super) fn settle(self, access: &mut Access, context: &mut Context<'_>) {
        let mut links: Vec<(&Import, AccountLink)> = Vec::new();
        for import in &self.imports {
            let named = |account: &&Account| account.name == import.from;
            let Some(exporter) = access.accounts().iter().find(named).map(|account| account.number) else {
                context.wrong(
                    &import.place,
                    format!("account '{}' is not defined: add it to accounts", import.from),
                );
                continue;
            };
            let importer = access.account(import.account).map(|account| &account.name);
            let admits = |export: &&Export| {
                export.only.is_empty() || export.only.iter().any(|name| Some(name) == importer)
            };
            if !self.exports_agree(import, exporter, admits) {
                let message =
                    format!("account '{}' does not export '{}' to this account", import.from, import.subject);
                context.wrong(&import.place, message);
                continue;
            }
            let link =
                import_mapping::link(import.kind, exporter, &import.subject, import.account, &import.mapping);
            if links.iter().any(|(_, known)| known.repeats(&link)) {
                let message = format!("account '{}': '{}' is imported twice", import.from, link.pattern);
                context.wrong(&import.place, message);
                continue;
            }
            let allows_trace =
                import.allows_trace || self.exports_agree(import, exporter, |export| export.allows_trace);
            links.push((import, AccountLink { allows_trace, ..link }));
        }
        access.links = links.iter().map(|(_, link)| link.clone()).collect();
        if let Some(place) = circle(&access.links) {
            let import = links[place].0;
            context.wrong(&import.place, format!("import of '{}' forms a cycle", import.subject));
        }
    }
}

/// Only the account that receives the messages can allow a trace to enter it.
fn allows_trace(node: Option<&Node>, is_receiver: bool, context: &mut Context<'_>) -> bool {
    let Some(node) = node else { return false };
    if !is_receiver {
        context.doubt(node, "has no effect here: move it to a service export or a stream import");
    }
    context.flag(node) && is_receiver
}

fn list<'n>(node: &'n Node, context: &mut Context<'_>) -> &'n [Node] {
    match &node.value {
        Value::List(nodes) => nodes,
        _ => {
            context.refuse(node, "takes a list: [ … ]");
            &[]
        }
    }
}

/// `{account: A, subject: "a.>"}`.
fn source(entry: &Entry, context: &mut Context<'_>) -> Option<(String, String)> {
    let (mut account, mut subject) = (None, None);
    for part in context.block(&entry.node) {
        match part.key.to_ascii_lowercase().as_str() {
            "account" => account = context.text(&part.node),
            "subject" => subject = context.text(&part.node),
            _ => context.unknown(part),
        }
    }
    let subject = subject.filter(|subject| import_mapping::pattern(subject).is_some())?;
    Some((account?, subject))
}
