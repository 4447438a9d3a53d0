//! The state that is collected while a `nats.conf` is read, and the readers for its values.

use super::flags::Flags;
use super::language::{Entry, Node, Place, Surroundings, Value};
use crate::auth::trust::{Resolver, Trust};
use crate::config::{ConfigError, Origin, Section};
use ringbolt_shard::auth::{Delegation, Permissions};
use ringbolt_streams::parse_duration;
use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

const TIME_WANTED: &str = "takes a time: write 10s, 500ms or 2m";

/// Settings with their values and origins. The last value of a key counts.
pub type Assignments = Vec<(&'static str, String, Origin)>;

/// The parts of the single user or token that the file specifies.
pub(super) struct Single {
    pub(super) place: Place,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    pub(super) token: Option<String>,
    pub(super) permissions: Option<Permissions>,
}

/// Collects settings, errors and warnings.
pub(super) struct Context<'f> {
    pub(super) flags: &'f Flags,
    /// The names of the listed users that were read so far.
    pub(super) names: HashSet<String>,
    /// From the `authorization` block, if there is one.
    pub(super) single: Option<Single>,
    /// The location of `write_timeout: retry`, which overrides `write_deadline`.
    pub(super) retries: Option<Origin>,
    pub(super) trust: Trust,
    pub(super) resolver: Option<(Resolver, Place)>,
    pub(super) jwt_cookie: Option<Place>,
    pub(super) delegation: Option<(Delegation, Place)>,
    /// The location at which the file enables streams.
    pub(super) jetstream: Option<Origin>,
    pub(super) store_directory: Option<PathBuf>,
    pub(super) settings: Vec<(&'static str, String, Origin)>,
    /// From the `ringbolt` block. They override the rest of the file.
    pub(super) own_settings: Vec<(&'static str, String, Origin)>,
    pub(super) sections: Vec<(Section, Assignments)>,
    pub(super) link_warnings: Vec<String>,
    pub(super) errors: Vec<ConfigError>,
    /// Problems that do not prevent a start, but that make `-t` reject the file.
    pub(super) warnings: Vec<ConfigError>,
    /// Options that nats-server accepts and that work differently here. `-t` accepts them too.
    pub(super) notes: Vec<ConfigError>,
}

impl Context<'_> {
    pub(super) fn new(flags: &Flags) -> Context<'_> {
        Context {
            flags,
            names: HashSet::new(),
            single: None,
            retries: None,
            trust: Trust::default(),
            resolver: None,
            jwt_cookie: None,
            delegation: None,
            jetstream: None,
            store_directory: None,
            settings: Vec::new(),
            own_settings: Vec::new(),
            sections: Vec::new(),
            link_warnings: Vec::new(),
            errors: Vec::new(),
            warnings: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub(super) fn set(&mut self, key: &'static str, value: String, entry: &Entry) {
        self.settings.push((key, value, origin(entry)));
    }

    /// Sets a value that any other entry or flag overrides.
    pub(super) fn set_below(&mut self, key: &'static str, value: String, entry: &Entry) {
        self.settings.insert(0, (key, value, origin(entry)));
    }

    /// Drops a key of the `ringbolt` block if a nats-server flag for the same setting was given.
    pub(super) fn override_own(&mut self, key: &str, has_flag: bool) {
        self.own_settings.retain(|(own, ..)| !has_flag || *own != key);
    }

    /// The host and port of a listener from the file's `ringbolt` block, else from its nats-server keys,
    /// else from the environment. A flag or key that changes only the port must not widen the host.
    pub(super) fn listener(
        &self,
        key: &str,
        (host, port): (&Option<String>, Option<i64>),
        surroundings: &dyn Surroundings,
    ) -> (Option<String>, Option<i64>) {
        let split = |address: &str| {
            let (host, port) = address.rsplit_once(':')?;
            // nats-server writes -1 for any free port.
            Some((
                host.trim_matches(['[', ']']).to_owned(),
                if port == "0" { -1 } else { port.parse().ok()? },
            ))
        };
        let block = self.own_settings.iter().rfind(|(own, ..)| *own == key);
        let block = block.and_then(|(_, address, _)| split(address)).unzip();
        let variable = surroundings.variable(&format!("RINGBOLT_{}", key.to_uppercase()));
        let variable = variable.as_deref().and_then(split).unzip();
        (block.0.or(host.clone()).or(variable.0), block.1.or(port).or(variable.1))
    }

    /// Whether the setting has been set so far.
    pub(super) fn says(&self, key: &str) -> bool {
        self.settings.iter().any(|(said, ..)| *said == key)
    }

    /// Sets a setting to the entry's text, unless that is empty.
    pub(super) fn text_to(&mut self, key: &'static str, entry: &Entry) {
        if let Some(text) = self.text(&entry.node).filter(|text| !text.is_empty()) {
            self.set(key, text, entry);
        }
    }

    pub(super) fn flag(&mut self, node: &Node) -> bool {
        match node.value {
            Value::Bool(value) => value,
            _ => {
                self.refuse(node, "takes true or false");
                false
            }
        }
    }

    /// Reads text. A secret that was parsed as a number or a boolean is rejected, because its original
    /// spelling would have to be guessed.
    pub(super) fn text(&mut self, node: &Node) -> Option<String> {
        let message = match &node.value {
            Value::Text(text) => return Some(text.clone()),
            Value::List(_) | Value::Block(_) => "takes text",
            Value::Number(_) => "takes text, not a number: put it in quotes",
            Value::Float(_) | Value::Date => "takes text, not a number or a date: put it in quotes",
            Value::Bool(_) => "takes text, not true or false (yes, no, on, off): put it in quotes",
        };
        self.refuse(node, message);
        None
    }

    /// One text, or a list of them.
    pub(super) fn texts(&mut self, node: &Node) -> Vec<String> {
        let nodes = if let Value::List(nodes) = &node.value { nodes } else { std::slice::from_ref(node) };
        nodes.iter().filter_map(|node| self.text(node)).collect()
    }

    /// Records the entry that decides which clients the auth service authenticates.
    pub(super) fn delegate(&mut self, delegation: Delegation, entry: &Entry) {
        if let Some((_, other)) = self.delegation.replace((delegation, entry.place.clone())) {
            self.wrong(
                &entry.place,
                format!("conflicts with {other}: use only one of operator, auth_callout and oidc"),
            );
        }
    }

    pub(super) fn number(&mut self, node: &Node) -> i64 {
        match &node.value {
            Value::Number(number) => *number,
            _ => {
                self.refuse(node, "takes a number");
                0
            }
        }
    }

    /// Reads a time with units as nanoseconds. A plain number of seconds is an old notation.
    pub(super) fn time(&mut self, node: &Node) -> u64 {
        match node.value {
            Value::Number(number) => {
                self.doubt(node, "is read as seconds: write a time with its unit, like \"10s\"");
                if number > 0 { self.seconds(node) } else { 0 }
            }
            Value::Text(_) => self.seconds(node),
            _ => {
                self.refuse(node, TIME_WANTED);
                0
            }
        }
    }

    /// Reads a time with units, or a number of seconds, as nanoseconds.
    pub(super) fn seconds(&mut self, node: &Node) -> u64 {
        let nanos = match &node.value {
            Value::Text(text) => parse_duration(text),
            Value::Number(number) => {
                u64::try_from(*number).ok().and_then(|number| number.checked_mul(1_000_000_000))
            }
            Value::Float(seconds) if *seconds >= 0.0 => Some((seconds * 1e9) as u64),
            _ => None,
        };
        nanos.unwrap_or_else(|| {
            self.refuse(node, TIME_WANTED);
            0
        })
    }

    pub(super) fn block<'n>(&mut self, node: &'n Node) -> &'n [Entry] {
        match &node.value {
            Value::Block(entries) => entries,
            _ => {
                self.refuse(node, "takes a block: { … }");
                &[]
            }
        }
    }

    /// Reports an unknown key, unless the entry defines a variable or is ignored.
    pub(super) fn unknown(&mut self, entry: &Entry) {
        if entry.is_named || self.is_let_be(&entry.key) {
            return;
        }
        self.wrong(&entry.place, format!("unknown field \"{}\"", entry.key));
    }

    /// Reports a section that ringbolt does not support yet, unless it enables nothing or `--ignore` names
    /// it.
    pub(super) fn unsupported(&mut self, entry: &Entry) {
        if !self.is_let_be(&entry.key) && !asks_for_nothing(entry) {
            let name = &entry.key;
            let message = format!("{name} is not supported yet: remove it, or start with --ignore {name}");
            self.wrong(&entry.place, message);
        }
    }

    pub(super) fn is_let_be(&self, key: &str) -> bool {
        self.flags.ignore.iter().any(|name| name.eq_ignore_ascii_case(key))
    }

    /// Reports an invalid value. `takes` describes the valid values.
    pub(super) fn refuse(&mut self, node: &Node, takes: &str) {
        self.wrong(&node.place, format!("{} {takes}", node.key));
    }

    /// Warns about a value with which the server still starts.
    pub(super) fn doubt(&mut self, node: &Node, is: &str) {
        self.warnings.push(error(&node.place, format!("{} {is}", node.key)));
    }

    /// Warns about a valid option that does not have the effect that it has in nats-server.
    pub(super) fn note(&mut self, node: &Node, is: &str) {
        self.notes.push(error(&node.place, format!("{} {is}", node.key)));
    }

    /// Warns about a limit that ringbolt does not apply, unless the entry sets none or `--ignore` names it.
    pub(super) fn without_effect(&mut self, entry: &Entry, advice: &str) {
        if !asks_for_nothing(entry) && !self.is_let_be(&entry.key) {
            self.note(&entry.node, &format!("has no effect: {advice}"));
        }
    }

    pub(super) fn wrong(&mut self, place: &Place, message: String) {
        self.errors.push(error(place, message));
    }
}

/// Whether a section enables nothing, because it is `false`, `disabled` or empty.
pub(super) fn asks_for_nothing(entry: &Entry) -> bool {
    let is = |names: &[&str], text: &str| names.iter().any(|name| name.eq_ignore_ascii_case(text));
    match &entry.node.value {
        Value::Bool(wanted) => !wanted,
        Value::Number(port) => *port == 0,
        Value::Text(text) => is(&["disabled", "disable"], text),
        // A name alone does not configure a cluster or enable a listener.
        Value::Block(entries) => entries.iter().all(|entry| is(&["name"], &entry.key)),
        _ => false,
    }
}

fn error(place: &Place, message: String) -> ConfigError {
    ConfigError { key: place.to_string(), message }
}

pub(super) fn of_flag(name: &str) -> Origin {
    Origin::Entry { key: format!("-{name}"), place: "the command line".to_owned() }
}

pub(super) fn origin(entry: &Entry) -> Origin {
    Origin::Entry { key: entry.key.clone(), place: entry.place.to_string() }
}

/// A negative port selects any free port.
pub(super) fn join(host: &str, port: i64) -> String {
    let port = port.max(0);
    match host.parse() {
        Ok(IpAddr::V6(host)) => format!("[{host}]:{port}"),
        Ok(IpAddr::V4(host)) => format!("{host}:{port}"),
        Err(_) if host.is_empty() => format!("{}:{port}", Ipv4Addr::UNSPECIFIED),
        Err(_) => format!("{host}:{port}"),
    }
}
