//! The clusters that have had the task requests of a server without streams.
//!
//! The first request makes a cluster the account's *home*. The rules of links may give capabilities different
//! homes. A shard tells the others of a new home, and the oldest counts, so all shards come to agree.

use super::filter::Filter;
use super::link::{Link, Place, is_generated_name};
use super::reports::Role;
use crate::base::ids::{AccountId, Nanos};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A new link has this long to announce its interest and to measure its round trip.
const SETTLE_NANOS: u64 = 1_000_000_000;

/// A cluster that has had an account's task requests.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TaskHome {
    /// A link to it, which may have closed.
    pub link: Link,
    /// Otherwise the hub has plain interest, perhaps of a subscriber. Such a home binds only its remote.
    pub has_streams: bool,
    /// The rules that kept its first request from other clusters. What they allow gets a home of its own.
    pub passed_over: Vec<Filter>,
    /// The time of its first request.
    pub since: u64,
}

#[derive(Debug, Default)]
pub struct TaskHomes {
    /// The server's own cluster comes first, and then the oldest.
    pub by_account: BTreeMap<AccountId, Vec<TaskHome>>,
    /// When the last link to a hub or a region will have settled.
    pub settled_at: Nanos,
}

impl TaskHomes {
    pub fn of(&self, account: AccountId) -> &[TaskHome] {
        self.by_account.get(&account).map_or(&[], |homes| homes)
    }

    pub fn add(&mut self, account: AccountId, home: TaskHome) {
        let homes = self.by_account.entry(account).or_default();
        homes.push(home);
        homes.sort_by_key(|home| (!home.link.is_route(), home.since, home.link.id));
    }

    /// A home follows the name, the addresses and the rules of its latest hub.
    pub fn on_link_up(&mut self, link: &Link, now: Nanos) {
        if matches!(link.role, Role::Spoke | Role::Outbound) {
            self.settled_at = Nanos(now.0 + SETTLE_NANOS);
        }
        if let Place::Leaf(account) = link.place {
            let homes = self.by_account.get_mut(&account).into_iter().flatten();
            homes.filter(|home| is_same_cluster(&home.link, link)).for_each(|home| home.link = link.clone());
        }
    }

    /// Whether a request may take this link. The streams of the server's own cluster always come first.
    pub fn allow(&self, account: AccountId, subject: &str, link: &Link) -> bool {
        let binds =
            |home: &&TaskHome| (home.has_streams || is_same_way(&home.link, link)) && home.covers(subject);
        link.is_route()
            || self.of(account).iter().find(binds).is_none_or(|it| is_same_cluster(&it.link, link))
    }
}

impl TaskHome {
    pub fn covers(&self, subject: &str) -> bool {
        self.link.may_send(subject) && !self.passed_over.iter().any(|rules| rules.allows(subject))
    }
}

/// Whether both are routes, gateways to one region, or links of one remote.
fn is_same_way(one: &Link, other: &Link) -> bool {
    one.role == other.role
        && one.leaf.remote == other.leaf.remote
        && (one.role != Role::Outbound || one.gateway.cluster == other.gateway.cluster)
}

/// A generated name changes with a restart, and so tells nothing. nats-server generates 22 characters.
fn has_generated_name(hub: &Link) -> bool {
    is_generated_name(&hub.origin, &hub.server_id) || !hub.is_ringbolt && hub.origin.len() == 22
}

/// A single server may state its own name as that of its cluster.
pub fn has_cluster_name(hub: &Link) -> bool {
    !hub.origin.is_empty() && hub.origin != hub.server_name && !has_generated_name(hub)
}

pub fn is_same_cluster(one: &Link, other: &Link) -> bool {
    let is_reached =
        |hub: &Link, by: &Link| [&hub.leaf.dialled, &hub.leaf.advertised].contains(&&by.leaf.dialled);
    if one == other || one.role != Role::Spoke || !is_same_way(one, other) {
        is_same_way(one, other)
    } else if has_cluster_name(one) && has_cluster_name(other) {
        one.origin == other.origin
    } else {
        has_generated_name(one) && has_generated_name(other)
            || !one.origin.is_empty() && one.origin == other.origin
            || one.server_name == other.server_name
            || one.leaf.urls.len() == 1 && one.leaf.urls == other.leaf.urls
            || is_reached(one, other)
            || is_reached(other, one)
    }
}
