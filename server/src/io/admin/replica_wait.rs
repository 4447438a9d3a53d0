//! Decides when a node that has started no longer waits for its replicas before it is ready.

use std::time::{Duration, Instant};

/// A stream without a majority must not keep its remaining nodes from serving all other clients.
const PATIENCE: Duration = Duration::from_secs(60);

/// What a readiness probe has found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Replicas {
    Current,
    Copying,
    /// This many are absent or behind, and none is being copied.
    Missing(u64),
}

#[derive(Debug, Default)]
pub(super) struct ReplicaWait {
    /// Later failures leave the node ready, because they often affect all nodes.
    is_over: bool,
    /// The last finding, and since when it has been the same.
    last: Option<(Replicas, Instant)>,
}

impl ReplicaWait {
    /// Returns whether the node is ready.
    pub fn observe(&mut self, replicas: Replicas, now: Instant) -> bool {
        self.last.take_if(|(last, _)| *last != replicas);
        let (_, since) = *self.last.get_or_insert((replicas, now));
        self.is_over |= match replicas {
            Replicas::Current => true,
            Replicas::Copying => false,
            Replicas::Missing(_) => now >= since + PATIENCE,
        };
        self.is_over
    }
}

#[cfg(test)]
mod tests {
    use super::Replicas::{Copying, Missing};
    use super::*;

    #[test]
    fn the_wait_ends_after_a_minute_without_progress() {
        let (mut wait, start) = (ReplicaWait::default(), Instant::now());
        for (seconds, replicas, is_ready) in [
            (0, Copying, false),
            (100, Copying, false),
            (110, Missing(2), false),
            (160, Missing(1), false),
            (219, Missing(1), false),
            (220, Missing(1), true),
            (221, Copying, true),
        ] {
            assert_eq!(wait.observe(replicas, start + Duration::from_secs(seconds)), is_ready, "{seconds} s");
        }
    }
}
