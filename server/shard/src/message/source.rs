//! Where a message came from, which limits the links and queue groups that it goes on to.

use crate::base::reserved::SERVICE_REPLIES;
use crate::base::task_requests::is_task_request;
use crate::cluster::Role;
use crate::cluster::gateway::ReplyPrefix;
use crate::cluster::link::{Link, STREAMS_GROUP};
use crate::router::PeerInterest;
use ringbolt_protocol::nats::link::words;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Source<'a> {
    /// `None` for a message that was published on this server.
    pub link: Option<&'a Link>,
    /// The leaf cluster that the message came from, or empty.
    pub origin: &'a [u8],
    /// The queue groups for which the link's peer chose this server.
    pub queues: &'a [u8],
    /// The message came through a stream import. It crosses routes and gateways only in the exporting
    /// account.
    pub is_imported: bool,
    /// A mapping has changed the subject, so the peer could not choose the queue groups.
    pub serves_all_groups: bool,
    /// A prefixed reply has reached the server of its requester, which publishes it again.
    pub is_returned: bool,
    /// The prefix that the reply subject had on a gateway. It gets that back on a route.
    pub reply_prefix: Option<&'a ReplyPrefix>,
    pub importers: Option<&'a ImportingGroups>,
}

/// The queue groups of accounts that import a message, with their members on this server. Peers announce such
/// members in the exporting account, so the choice between servers is made there.
pub type ImportingGroups = BTreeMap<Rc<str>, ImportingGroup>;

#[derive(PartialEq, Eq, Default, Debug)]
pub struct ImportingGroup {
    pub members: u32,
    pub went_elsewhere: Cell<bool>,
}

impl Source<'_> {
    pub const LOCAL: Source<'static> = Source {
        link: None,
        origin: b"",
        queues: b"",
        is_imported: false,
        serves_all_groups: false,
        is_returned: false,
        reply_prefix: None,
        importers: None,
    };

    #[inline]
    pub fn is_route(&self) -> bool {
        self.link.is_some_and(Link::is_route)
    }

    /// Whether this server must find a member of the group.
    #[inline]
    pub fn serves(&self, group: &str) -> bool {
        (self.link.is_none() || self.names(group) || self.serves_all_groups)
            && self.importing(group).is_none_or(|group| !group.went_elsewhere.get())
    }

    #[inline]
    fn names(&self, group: &str) -> bool {
        words(self.queues).any(|name| name == group.as_bytes())
    }

    /// Whether the peer has chosen this server for a member of the group in the message's own account.
    pub fn is_meant_for(&self, group: &str) -> bool {
        self.names(group) && !self.is_imported && !self.serves_all_groups
    }

    /// Whether this server's streams store the message.
    pub fn is_stored(&self, subject: &str) -> bool {
        // A leaf node also sends a task request to hubs that only have a subscriber.
        if let Some(link) = self.link.filter(|link| link.is_leaf() && is_task_request(subject)) {
            return link.may_send_task_requests() && self.serves(STREAMS_GROUP);
        }
        let group = self.link.and_then(|link| link.streams_group.as_deref());
        group.is_none_or(|group| self.names(group) && self.serves(group))
    }

    #[inline]
    pub fn importing(&self, group: &str) -> Option<&ImportingGroup> {
        self.importers?.get(group)
    }

    /// Whether the message may go to a peer. It crosses at most one route per cluster and one gateway, which
    /// comes first. It never turns back.
    #[inline]
    pub fn reaches(&self, peer: &PeerInterest, subject: &str) -> bool {
        let to = &*peer.link;
        let goes_on = |from: &Link| match (from.role, to.role) {
            (Role::Route | Role::Spoke, Role::Route) => false,
            (Role::Route | Role::Spoke | Role::Inbound, Role::Outbound | Role::Inbound) => false,
            (Role::Route, Role::Spoke) if !subject.starts_with(SERVICE_REPLIES) => false,
            // An import may lead back to the same leaf cluster, in another account.
            _ if self.is_imported && from.place != to.place && from.is_leaf() => !from.has_same_end(to),
            _ => {
                !from.has_same_end(to) && peer.origin.as_ref().is_none_or(|own| own.as_bytes() != self.origin)
            }
        };
        to.is_up.get()
            && (!self.is_imported || to.is_leaf())
            && self.link.is_none_or(goes_on)
            && to.may_send(subject)
            // A leaf node's interest may be wider than its permissions.
            && (to.is_trusted || to.outgoing.allows_strictly(subject, peer.group.as_deref()))
    }
}
