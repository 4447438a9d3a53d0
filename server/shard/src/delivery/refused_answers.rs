//! Replaces the answer to a task request that its user may no longer send.

use super::Delivery;
use crate::event::turn::Turn;
use crate::message::{HeaderOptions, Message, Payload, Publication};
use crate::metrics::Counter;
use crate::router::Target;
use ringbolt_protocol::command::Flags;
use ringbolt_streams::task_protocol::refusal;

impl Delivery {
    /// Delivers status 403 in place of an answer, so that the client does not go on waiting.
    #[cold]
    #[inline(never)]
    pub(super) fn refuse_task_answer(
        &mut self,
        target: Target,
        answer: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        turn.counters.add(Counter::PermissionViolations, 1);
        let (whole, header_bytes) = refusal(403, 0, "this user may no longer read this task");
        let publication = &Publication {
            flags: Flags::default(),
            header_options: &HeaderOptions::PLAIN,
            header_bytes: header_bytes as u32,
            payload: Payload::Copied(&whole),
            backing: None,
            ..*answer.publication
        };
        self.deliver(target, &Message { publication, ..*answer }, turn)
    }
}
