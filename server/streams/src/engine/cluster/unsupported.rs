//! Handles frames and records that this version cannot decode: the node logs them and is not ready.

use crate::base::members::GroupId;
use crate::base::node::NodeId;
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use std::fmt::Arguments;

impl Engine {
    /// Counts and logs input that cannot be decoded. The stream of `group`, if there is one, is not served
    /// while such input keeps arriving.
    pub fn refuse_input(
        &mut self,
        from: NodeId,
        group: Option<GroupId>,
        what: Arguments<'_>,
        turn: &mut Turn<'_>,
    ) {
        let until = turn.common.network.refuse_input(from, what, turn.clock.now, turn.host);
        if let Some(group) = group {
            self.update_and_wake(self.cluster.homes.id(group), |stream| {
                stream.clustered().unsupported_until = until;
            });
        }
    }

    /// Records whether this version supports a stream's record. With a `problem`, the stream is not served
    /// until its record is replaced.
    pub(super) fn check_record(&mut self, group: GroupId, problem: Option<String>, turn: &mut Turn<'_>) {
        match problem {
            Some(problem) if self.cluster.unsupported_records.insert(group) => turn.host.log(
                true,
                format_args!(
                    "{problem}; this server is not ready and does not serve it until it is upgraded"
                ),
            ),
            Some(_) => {}
            None => _ = self.cluster.unsupported_records.remove(&group),
        }
        let is_unsupported = self.cluster.unsupported_records.contains(&group);
        self.update_and_wake(self.cluster.homes.id(group), |stream| {
            stream.clustered().has_unsupported_record = is_unsupported;
        });
    }
}
