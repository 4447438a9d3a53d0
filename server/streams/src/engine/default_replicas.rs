//! Chooses the number of replicas for the streams that ringbolt creates without a stated number.

use super::entry_points::Streams;
use crate::context::host::Host;
use crate::context::network::View;

/// Three replicas outlast a node. The other numbers are for smaller clusters, and for accounts whose tiers
/// lack three.
const PREFERRED: [u8; 5] = [3, 5, 4, 2, 1];

/// The first preferred number that the account's tiers and the nodes with these tags allow. A node that is
/// down counts, because it gets its replica when it returns.
fn default_replicas(account: &str, tags: &[String], view: &View, host: &dyn Host) -> u8 {
    let nodes = view.nodes.values().filter(|node| !node.is_gone && node.profile.has_tags(tags)).count();
    let tiers = host.tiers(account);
    let fits = |count: &u8| usize::from(*count) <= nodes && tiers.is_none_or(|all| all.contains_key(count));
    PREFERRED.into_iter().find(fits).unwrap_or(1)
}

impl Streams {
    /// The replicas that a stream has, or else the default for its account.
    #[doc(hidden)]
    pub fn replicas_for(&self, account: &str, stream: &str, host: &dyn Host) -> u8 {
        match self.engine.directory.get(account, stream) {
            Some(listing) => listing.tier.replicas(),
            None => default_replicas(account, &[], &self.common.network.view, host),
        }
    }
}
