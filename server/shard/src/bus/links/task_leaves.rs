//! Remembers the leaf nodes that keep their own tasks, so that a deletion names them while they are away too.
//!
//! Each node saves the names with the streams of other clusters, and announces them on its routes and
//! gateways. A name stays until an operator forgets it: a withdrawal on a route may be a mere disconnection.

use super::announce::Announcer;
use super::state::Links;
use crate::base::ids::AccountId;
use crate::budget::steps::MEMBER_STEPS;
use crate::bus::Bus;
use crate::cluster::Role;
use crate::cluster::coordinator::COORDINATOR;
use crate::cluster::ledger::{Entry, Holder, Share, Topic};
use crate::cluster::link::{Link, Place, TASK_LEAF_GROUP, is_generated_name};
use crate::cluster::remote_streams::{RemotePattern, TASK_LEAF_PATTERN, TASK_STREAM_PATTERN};
use crate::control::ControlEvent;
use crate::event::turn::Turn;
use ringbolt_protocol::nats::link::is_word;
use std::collections::BTreeSet;
use std::iter::successors;

/// Limit on the names of one account. It also keeps the answer to a deletion small.
const NAMES_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 255;
/// Stands for all leaf nodes that have another name after each start.
const UNNAMED: &str = "unnamed";

/// The account of a leaf node that may not announce its stream of tasks. It counts if it has streams at all.
fn account_if_silent(link: &Link) -> Option<AccountId> {
    let Place::Leaf(account) = link.place else { return None };
    let has_streams = link.role == Role::Hub && link.is_up.get() && link.is_ringbolt && link.leaf.has_streams;
    (has_streams && !link.outgoing.allows_interest(TASK_STREAM_PATTERN, None, link.role)).then_some(account)
}

impl Links {
    fn topics_of(&self, account: AccountId, pattern: &'static str) -> impl Iterator<Item = (&Topic, &Entry)> {
        let first = self.ledger.first_from(&Topic::new(account, pattern, None));
        successors(first, |(topic, _)| self.ledger.after(topic))
            .take_while(move |(topic, _)| topic.account == account && *topic.pattern == *pattern)
    }

    /// Names the first leaf nodes that have tasks in the account, or had them when they were last connected.
    pub fn leaves_with_tasks(&self, account: AccountId, server_id: &str) -> Vec<&str> {
        let shares = self.topics_of(account, TASK_STREAM_PATTERN).flat_map(|(_, entry)| &entry.shares);
        let announced = shares.filter_map(|share| match &share.holder {
            Holder::Peer(link, origin) if matches!(link.role, Role::Hub | Role::Route) => origin.as_deref(),
            _ => None,
        });
        let silent = self.directory.values().filter(|link| account_if_silent(link) == Some(account));
        let mut names: BTreeSet<&str> =
            announced.chain(silent.map(|link| &*link.origin)).take(NAMES_MAX).collect();
        let has_unnamed = names.iter().any(|name| is_generated_name(name, server_id));
        // A node of version 0.6.0 passes on what its leaf nodes announce.
        let counts = |share: &Share| !matches!(&share.holder, Holder::Peer(_, Some(_)));
        let told = self.topics_of(account, TASK_LEAF_PATTERN).filter(|(_, it)| it.shares.iter().any(counts));
        let groups = told.filter_map(|(topic, _)| topic.group.as_deref());
        let remembered = groups.filter_map(|group| group.strip_prefix(TASK_LEAF_GROUP));
        names.extend(remembered.filter(|&name| name != UNNAMED || !has_unnamed).take(NAMES_MAX));
        names.into_iter().take(NAMES_MAX).collect()
    }

    fn remembered_leaves(&self, account: &str) -> impl Iterator<Item = &RemotePattern> {
        let first = RemotePattern { account: account.to_owned(), ..RemotePattern::default() };
        self.task_leaves.range(first..).take_while(move |key| key.account == account)
    }
}

impl Announcer<'_> {
    /// Takes a name that this server remembered when it last stopped.
    pub(super) fn restore_task_leaf(&mut self, key: &RemotePattern, turn: &mut Turn<'_>) {
        self.sinks.links.task_leaves.insert(key.clone());
        self.announce_task_leaf(key, true, turn);
    }

    /// Announces the names of an account that this server has just loaded.
    pub(super) fn announce_task_leaves(&mut self, account: AccountId, turn: &mut Turn<'_>) {
        let links = &self.sinks.links;
        for key in Vec::from_iter(links.remembered_leaves(links.name_of(account)).cloned()) {
            self.announce_task_leaf(&key, true, turn);
        }
    }

    fn announce_task_leaf(&mut self, key: &RemotePattern, is_remembered: bool, turn: &mut Turn<'_>) {
        if let Some(&account) = self.sinks.links.numbers.get(&*key.account) {
            let group = format!("{TASK_LEAF_GROUP}{}", key.cluster);
            let topic = Topic::new(account, TASK_LEAF_PATTERN, Some(&group));
            self.record_interest(&topic, &Holder::Server, is_remembered.into(), turn);
        }
    }
}

impl Bus {
    pub(super) fn remember_leaf_if_silent(&mut self, link: &Link, turn: &mut Turn<'_>) {
        if let Some(account) = account_if_silent(link) {
            self.remember_task_leaf(account, &link.origin, turn);
        }
    }

    /// Takes a change of a peer's interest, which `begins` or ends.
    pub(super) fn remember_announced_leaf(
        &mut self,
        link: &Link,
        (account, pattern, group): (AccountId, &str, Option<&str>),
        (origin, begins): (Option<&str>, bool),
        turn: &mut Turn<'_>,
    ) {
        let name = match (link.role, pattern) {
            (Role::Hub | Role::Route, TASK_STREAM_PATTERN) => origin,
            (Role::Route, TASK_LEAF_PATTERN) if begins && origin.is_none() => {
                group.and_then(|group| group.strip_prefix(TASK_LEAF_GROUP))
            }
            _ => None,
        };
        if let Some(name) = name {
            self.remember_task_leaf(account, name, turn);
        }
    }

    fn remember_task_leaf(&mut self, account: AccountId, name: &str, turn: &mut Turn<'_>) {
        let links = &self.sinks.links;
        let is_lasting = (1..=NAME_BYTES_MAX).contains(&name.len())
            && is_word(name.as_bytes())
            && !is_generated_name(name, &self.sinks.server_id);
        let key = links.remote_pattern(account, TASK_LEAF_PATTERN, if is_lasting { name } else { UNNAMED });
        let count = links.remembered_leaves(&key.account).count();
        turn.charge(MEMBER_STEPS + count / 4);
        if count < NAMES_MAX && self.sinks.links.task_leaves.insert(key.clone()) {
            self.report_task_leaf(key, true, turn);
        }
    }

    /// A connected leaf node that announces nothing stays, since only this node knows of it.
    pub(super) fn forget_task_leaf(&mut self, name: &str, turn: &mut Turn<'_>) {
        let links = &mut self.sinks.links;
        turn.charge((links.directory.len() + links.task_leaves.len()) / 4);
        let connected = links.directory.values().filter(|link| link.origin == name);
        let kept: Vec<String> =
            connected.filter_map(|link| account_if_silent(link)).map(|it| links.name_of(it).into()).collect();
        let is_gone = |key: &RemotePattern| key.cluster == name && !kept.contains(&key.account);
        for key in Vec::from_iter(links.task_leaves.extract_if(.., is_gone)) {
            self.report_task_leaf(key, false, turn);
        }
    }

    fn report_task_leaf(&mut self, key: RemotePattern, is_remembered: bool, turn: &mut Turn<'_>) {
        self.announcer().announce_task_leaf(&key, is_remembered, turn);
        if self.sinks.own == COORDINATOR && self.stream_hooks.is_some() {
            turn.effects.notices.push(ControlEvent::RemoteStream(Box::new(key), is_remembered));
        }
    }
}
