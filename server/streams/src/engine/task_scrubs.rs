//! A node's part in an erasure, which covers all that the streams of one account have removed.
//!
//! The ledger repeats one poll until the node answers it. The poll visits every shard, and each takes the
//! next step that it finds missing, so a restart or a lost message needs no special case. A shard first has
//! the account's streams rewrite their chunks. It then scrubs all of its volumes, because the bytes may be
//! those of a stream or a replica that no longer exists.

use super::cluster::state::METADATA_ID;
use super::state::{Engine, Erasure};
use super::tasks::is_stream_of_tasks;
use crate::base::members::METADATA;
use crate::base::node::NodeId;
use crate::base::task_protocol::STREAM;
use crate::base::task_relay::{Body, Relay, ScrubPoll};
use crate::cluster::wire::Message;
use crate::context::host::StreamId;
use crate::context::network::Network;
use crate::context::turn::Turn;
use crate::shard_message::ShardMessage;
use crate::stream::state::Stream;

/// The most streams that one poll looks at on a shard.
const STREAMS_PER_POLL: usize = 256;

/// Whether a replica rewrites its chunks without a command in its log. A stream that has lost its majority
/// logs the command when a node returns and is polled. The metadata only has to be current.
fn begins_alone(stream: &Stream, network: &Network) -> bool {
    if stream.id == METADATA_ID {
        return network.view.is_current;
    }
    let members = &stream.machine.replication.members;
    let is_up = |replica| members.node_of(replica).is_some_and(|node| !network.view.is_down(node));
    stream.group().is_some() && !members.has_quorum(is_up)
}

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
        let known = self.erasures.remove(&poll.account).filter(|erasure| erasure.token == poll.token);
        let mut erasure = known.unwrap_or_else(|| self.begin_erasure(&poll, turn));
        for _ in 0..erasure.streams.len().min(STREAMS_PER_POLL) {
            let (id, mut has_begun) = erasure.streams.pop_front().expect("they were counted");
            if !self.has_rewritten_chunks(id, &mut has_begun, &poll, turn) {
                erasure.streams.push_back((id, has_begun));
            }
        }
        poll.is_done &= erasure.streams.is_empty() && self.has_scrubbed(&mut erasure, turn.clock.now);
        self.erasures.insert(poll.account.clone(), erasure);
        if let Some(next) = turn.common.shard.checked_sub(1) {
            ShardMessage::Scrub(poll).send(next, turn);
        } else if poll.is_done {
            self.tell_of_scrub(&poll, STREAM, Body::Scrubbed, turn);
        }
    }

    /// The metadata is included, because it has had the configurations of the account's streams.
    fn begin_erasure(&self, poll: &ScrubPoll, turn: &mut Turn<'_>) -> Erasure {
        turn.budget.charge(self.streams.len());
        let is_covered = |stream: &Stream| {
            let name = &*stream.machine.config.name;
            // A restore removes nothing, and may have been given up. It can bring deleted tasks back, though.
            let is_new = stream.machine.is_restoring && name != STREAM && !is_stream_of_tasks(name);
            stream.is_on_disk() && !is_new && (stream.account() == poll.account || stream.id == METADATA_ID)
        };
        let covered = self.streams.range(..).filter(|stream| is_covered(stream));
        Erasure {
            token: poll.token,
            streams: covered.map(|stream| (stream.id, false)).collect(),
            scrubs: None,
        }
    }

    /// Whether a stream no longer refers to removed messages. Asks it if it has not begun. The request goes
    /// through its log, so that a follower has applied all earlier removals by then.
    fn has_rewritten_chunks(
        &mut self,
        id: StreamId,
        has_begun: &mut bool,
        poll: &ScrubPoll,
        turn: &mut Turn<'_>,
    ) -> bool {
        turn.budget.charge(8);
        let Some((stream, _)) = self.streams.get_mut(&id) else { return true };
        *has_begun |= stream.machine.has_erased(poll.token);
        if !*has_begun && begins_alone(stream, &turn.common.network) {
            stream.machine.erase_removed(&mut turn.budget);
            self.scheduler.wake(id);
            *has_begun = true;
        }
        let machine = &mut stream.machine;
        if machine.messages.retry_erasures() {
            self.scheduler.wake(id);
        }
        if *has_begun {
            return machine.messages.erasing.is_empty() && !machine.is_deleted;
        }
        let name = machine.config.name.clone();
        self.tell_of_scrub(poll, &name, Body::EraseRemoved, turn);
        false
    }

    fn has_scrubbed(&mut self, erasure: &mut Erasure, now: u64) -> bool {
        let scrubs = erasure.scrubs.get_or_insert_with(|| {
            let volumes = self.volumes.iter_mut();
            volumes.map(|(&number, volume)| (number, volume.scrub.request(now))).collect()
        });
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
