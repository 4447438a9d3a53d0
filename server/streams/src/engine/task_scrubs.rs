//! A node's part in the erasure of deleted tasks.
//!
//! The ledger repeats one poll until the node answers it. The poll visits every shard, and each takes the
//! next step that it finds missing, so a restart or a lost message needs no special case. A shard scrubs all
//! of its volumes, because the bytes may be those of a stream or a replica that no longer exists.

use super::state::Engine;
use super::tasks::is_stream_of_tasks;
use crate::base::members::METADATA;
use crate::base::node::NodeId;
use crate::base::task_protocol::{LETTER_STREAM, STREAM};
use crate::base::task_relay::{Body, Relay, ScrubPoll};
use crate::cluster::wire::Message;
use crate::context::turn::Turn;
use crate::shard_message::ShardMessage;

impl Engine {
    pub(super) fn send_scrub_poll(&self, account: &str, node: NodeId, token: u64, turn: &mut Turn<'_>) {
        let poll = ScrubPoll { account: account.to_owned(), token, is_done: true };
        if node == turn.common.network.node {
            ShardMessage::Scrub(poll).send_to_all_shards(turn);
        } else {
            Message::Scrub(poll).send(node, METADATA, turn);
        }
    }

    pub(super) fn on_scrub_poll(&mut self, mut poll: ScrubPoll, turn: &mut Turn<'_>) {
        poll.is_done &= self.has_rewritten_chunks(&poll, turn) && self.has_scrubbed(&poll, turn.clock.now);
        if let Some(next) = turn.common.shard.checked_sub(1) {
            ShardMessage::Scrub(poll).send(next, turn);
        } else if poll.is_done {
            self.tell_of_scrub(&poll, STREAM, Body::Scrubbed, turn);
        }
    }

    /// Whether the streams of this shard no longer refer to removed messages. Asks those that have not begun.
    fn has_rewritten_chunks(&mut self, poll: &ScrubPoll, turn: &mut Turn<'_>) -> bool {
        turn.budget.charge(self.streams.len());
        let mut is_done = true;
        let mut lacking = Vec::new();
        for (&id, (stream, _)) in &mut self.streams {
            let machine = &stream.machine;
            let name = &*machine.config.name;
            let has_tasks = is_stream_of_tasks(name) || [STREAM, LETTER_STREAM].contains(&name);
            if has_tasks && stream.account() == poll.account && stream.is_on_disk() {
                is_done &= machine.messages.erasing.is_empty() && !machine.is_deleted;
                lacking.extend((!machine.has_erased(poll.token)).then(|| name.to_owned()));
                if stream.machine.messages.retry_erasures() {
                    self.scheduler.wake(id);
                }
            }
        }
        for name in &lacking {
            self.tell_of_scrub(poll, name, Body::EraseRemoved, turn);
        }
        is_done && lacking.is_empty()
    }

    fn has_scrubbed(&mut self, poll: &ScrubPoll, now: u64) -> bool {
        let (token, scrubs) = self.task_scrubs.entry(poll.account.clone()).or_default();
        if std::mem::replace(token, poll.token) != poll.token {
            scrubs.clear();
            for (&number, volume) in &mut self.volumes {
                scrubs.push((number, volume.scrub.next_number()));
                volume.scrub.request(now);
            }
        }
        scrubs
            .iter()
            .all(|(volume, scrub)| self.volumes.get(volume).is_none_or(|it| it.scrub.has_finished(*scrub)))
    }

    fn tell_of_scrub(&mut self, poll: &ScrubPoll, stream: &str, body: Body, turn: &mut Turn<'_>) {
        let from = turn.common.network.node;
        let relay = Relay { capability: "".into(), session: poll.token, from, via: None, body };
        if let Some(listing) = self.directory.get(&poll.account, stream) {
            self.send_relay((listing.id, listing.key.number), relay, turn);
        }
    }
}
