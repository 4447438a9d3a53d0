//! The name under which a run of a server stores its clients' wills.

use super::store_access::MqttStores;
use crate::base::ids::AccountId;
use crate::base::random::stable_hash;
use serde::{Deserialize, Serialize};

/// Names a record that a server keeps rewriting, to show that it is alive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Lease {
    /// The servers that may publish the wills, because they have the same users and links. 0 stands for those
    /// that hold the store.
    pub site: u64,
    pub run: u64,
}

impl Lease {
    pub fn key(self) -> String {
        format!("n.{:x}.{:x}", self.site, self.run)
    }

    /// Also true for a key in the scope of a leaf node.
    pub fn is_key(key: &str) -> bool {
        key.starts_with('n')
    }

    pub fn from_key(key: &str) -> Option<Lease> {
        let (site, run) = key.strip_prefix("n.")?.split_once('.')?;
        Some(Lease { site: u64::from_str_radix(site, 16).ok()?, run: u64::from_str_radix(run, 16).ok()? })
    }

    /// Matches the keys of all leases of the same site.
    pub fn site_pattern(self) -> String {
        format!("n.{:x}.*", self.site)
    }
}

impl MqttStores<'_> {
    pub fn own_lease(&self, account: AccountId) -> Lease {
        let identity = self.identity;
        let run = stable_hash(self.mqtt.lease_history(account).deletions, identity.server_id.as_bytes());
        if !self.is_remote() {
            return Lease { site: 0, run };
        }
        // A server without a name has its id instead, which its next run would not know.
        let names = [&self.sinks.links.settings.cluster_name, &identity.server_name];
        let name = names.into_iter().find(|&name| !name.is_empty() && *name != identity.server_id);
        Lease { site: stable_hash(0, name.map_or(b"", |name| name.as_bytes())) | 1, run }
    }
}
