//! Events and reports of links to other servers.

use super::Shard;
use crate::cluster::{ClusterStatus, LinkReport};

impl Shard {
    /// Up to `most` links starting at slot `from`, and the cursor for the next page.
    pub fn report_links(&self, _from: u32, _most: usize, _interest: usize) -> (Vec<LinkReport>, Option<u32>) {
        (Vec::new(), None)
    }

    pub fn cluster_status(&self) -> ClusterStatus {
        ClusterStatus::default()
    }
}
