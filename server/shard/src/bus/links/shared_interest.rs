//! Keeps the plain interest of routes and gateways in the shared index, so that a server stores it once.
//!
//! Most of it is the inboxes of other nodes' clients. Routes never pass it on, so a shard enters it in its
//! ledger only once it has a leaf node or an inbound gateway. That shard then asks the others for what it has
//! skipped.

use super::state::Job;
use crate::base::ids::{AccountId, ConnectionId, ShardId};
use crate::bus::Bus;
use crate::cluster::Role;
use crate::cluster::ledger::{Holder, Topic};
use crate::cluster::link::{Link, LinkId, Place};
use crate::cluster::notes::Note;
use crate::event::turn::Turn;
use crate::router::shared_index::IndexedPattern;
use std::rc::Rc;

impl Bus {
    /// The form of a peer's interest in the shared index, if it belongs there. `key` is that of a note.
    pub(super) fn shared_pattern<'k>(
        &self,
        link: &Link,
        account: AccountId,
        key: &'k str,
    ) -> Option<IndexedPattern<&'k str>> {
        // Thousands of leaf nodes may have one pattern, and each change copies the pattern's entry. Reserved
        // subjects have other effects on each shard.
        let is_shared = self.accounts.shared_index.is_some() && !link.is_leaf() && !key.starts_with('$');
        IndexedPattern::new(account, key.strip_suffix("  ").filter(|_| is_shared)?)
    }

    /// Begins or ends a pattern of one of this shard's links, and tells all shards.
    pub(super) fn share_peer_interest(
        &mut self,
        link: LinkId,
        (pattern, key): (IndexedPattern<&str>, &str),
        begins: bool,
        turn: &mut Turn<'_>,
    ) {
        let (view, interest) = (self.accounts.shared_index.as_ref(), &self.sinks.mesh.interest);
        let view = view.expect("the pattern is shared");
        view.announce_for(pattern, Some(link.connection), interest.next_sequence(), begins);
        let passes_on = |place: &Place| matches!(place, Place::Leaf(_) | Place::Inbound);
        let acting = self.sinks.links.shards_announcing(pattern.account, passes_on);
        let note =
            Note::Interest { link, account: pattern.account, key: key.to_owned(), weight: begins.into() };
        self.sinks.announce_note(&note, acting.union(interest.consumer_shards), turn);
        self.apply_note(note, turn);
    }

    pub(super) fn apply_shared_interest(
        &mut self,
        link: Rc<Link>,
        (indexed, pattern): (IndexedPattern<&str>, &str),
        begins: bool,
        turn: &mut Turn<'_>,
    ) {
        self.edit_router(indexed.account, pattern, turn, |router, pattern| {
            router.count_indexed(pattern, indexed.ending, begins);
        });
        let links = &mut self.sinks.links;
        let shared = &mut links.shared;
        (shared.count, shared.text_bytes) = match begins {
            true => (shared.count + 1, shared.text_bytes + pattern.len()),
            false => (shared.count - 1, shared.text_bytes - pattern.len()),
        };
        shared.divide_memory(self.sinks.own, self.sinks.limits.shards, &links.settings);
        if shared.recording.contains(self.sinks.own) {
            let topic = Topic::new(indexed.account, pattern, None);
            self.announcer().record_interest(&topic, &Holder::Peer(link, None), begins.into(), turn);
        } else if begins && link.is_route() && links.reply_prefix.is_some() {
            links.recent.add(indexed.account, pattern, turn.now);
        }
    }

    /// Asks for the shared interest of all peers if a new link of this shard is the first to pass it on.
    pub(super) fn request_shared_interest(&mut self, link: &Link, turn: &mut Turn<'_>) {
        if matches!(link.role, Role::Hub | Role::Inbound)
            && self.accounts.shared_index.is_some()
            && !self.sinks.links.shared.recording.contains(self.sinks.own)
        {
            self.tell_all_shards(Note::PassesOnInterest(self.sinks.own), turn);
        }
    }

    /// Starts to list the shared interest of this shard's peers for a shard that has asked.
    pub(super) fn begin_listing(&mut self, shard: ShardId, turn: &mut Turn<'_>) {
        let links = &mut self.sinks.links;
        links.shared.recording.insert(shard);
        links.shared.divide_memory(self.sinks.own, self.sinks.limits.shards, &links.settings);
        turn.charge(links.ports.len());
        let ports = links.ports.iter().filter(|(_, port)| !port.link.is_leaf());
        links.jobs.extend(ports.map(|(&id, _)| Job::List(shard, id, Box::default())));
    }

    /// Lists the next key of a port, and returns it. Changes travel in the same queue, so none is overtaken.
    pub(super) fn list_next(
        &mut self,
        shard: ShardId,
        id: ConnectionId,
        after: &str,
        turn: &mut Turn<'_>,
    ) -> Option<Box<str>> {
        let (key, _) = self.sinks.links.peer_interest_after(id, after)?;
        let port = &self.sinks.links.ports[&id];
        let (_, rest) = key.split_once(' ').expect("a key has four parts");
        if let (_, Some(account)) = port.interest[&key]
            && self.shared_pattern(&port.link, account, rest).is_some()
        {
            let pattern = rest.trim_end_matches(' ').to_owned();
            self.tell_shard(shard, Note::SharedInterest { link: port.link.id, account, pattern }, turn);
        }
        Some(key)
    }
}
