//! Passes the requests of tasks to the stream of their records, and carries the messages between that stream
//! and the queues.

use super::entry_points::Streams;
use super::state::Engine;
use crate::base::error::{NO_LEADER, NOT_ENABLED};
use crate::base::features::Features;
use crate::base::task_protocol::{OUTPUT_STREAM, STREAM, queue_stream};
use crate::base::task_relay::{Body, Relay};
use crate::cluster::wire::{self, Message};
use crate::context::host::StreamId;
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::shard_message::ShardMessage;
use crate::stream::tasks::answers::{Refusal, send_json};
use crate::stream::tasks::request::{Request, Verb};

impl Streams {
    /// Whether every node serves the requests of tasks.
    #[doc(hidden)]
    pub fn has_tasks(&self) -> bool {
        self.common.network.has(Features::TASKS)
    }
}

fn check_served(account: &str, has_records: bool, turn: &mut Turn<'_>) -> Result<(), Refusal> {
    NOT_ENABLED.when(turn.host.allowance(account).is_none())?;
    let network = &turn.common.network;
    // A node that is behind the metadata knows neither all streams nor the versions of the others.
    NO_LEADER.when(!has_records && network.is_enabled && !network.view.is_current)?;
    if !network.has(Features::TASKS) {
        return Err(Refusal::new(501, "these requests need version 0.4.0 on every server of the cluster"));
    }
    Ok(())
}

impl Engine {
    /// Handles a request for the stream of records, if there is one. `tokens` are its verb and its
    /// capability.
    #[inline(never)]
    pub(super) fn serve_task_request(
        &mut self,
        id: Option<StreamId>,
        tokens: &str,
        input: Input<'_>,
        turn: &mut Turn<'_>,
    ) {
        let id = id.filter(|&id| self.has_stream(id));
        let mut request = match check_served(input.account, id.is_some(), turn)
            .and_then(|()| Request::read(tokens, input, turn))
        {
            Ok(request) => request,
            Err(refusal) => return refusal.send(input.reply().within(input.account), turn),
        };
        let Some(id) = id else {
            let to = request.reply.within(input.account);
            return match request.verb {
                Verb::List => send_json(to, r#"{"tasks":[]}"#, false, turn),
                Verb::Submit | Verb::Call => {
                    Refusal::new(503, format!("stream {STREAM} does not exist yet")).send(to, turn);
                }
                _ => Refusal::no_task(&request.id).send(to, turn),
            };
        };
        request.lacks_memory = self.memory_for(input.account, turn).bytes_left == 0;
        if request.verb.adds_work() || request.verb == Verb::Signal {
            // The input is stored with the task and in its queue.
            let bytes = 2 * request.bytes() + self.streams[&id].0.task_request_bytes();
            request.shortage = self.check_capacity(id, bytes, turn).err();
        }
        self.update_and_wake(id, |stream| stream.on_task_request(request, turn));
    }

    /// Sends the messages that a stream has queued.
    #[inline(never)]
    pub(super) fn send_relays(&mut self, sender: StreamId, turn: &mut Turn<'_>) {
        for relay in std::mem::take(&mut turn.common.relays) {
            let name = match relay.body {
                Body::Knock | Body::Reports(_) | Body::Ask(_) => STREAM,
                Body::Tell(_) | Body::Ended(_) => OUTPUT_STREAM,
                Body::Open | Body::Orders(_) => &queue_stream(&relay.capability),
            };
            let Some(listing) = self.directory.get(self.streams[&sender].0.account(), name) else {
                self.update_and_wake(sender, |stream| stream.on_absent_relay_target());
                continue;
            };
            let network = &turn.common.network;
            let group = listing.key.number;
            let shard = listing.id.shard(turn.common.shards);
            match relay.via.filter(|&via| via != network.node) {
                Some(via) => _ = Message::Detour(Box::new(relay)).send(via, group, turn),
                None if network.is_enabled => {
                    self.send_to_leader(group, wire::Request::Relay(Box::new(relay)), turn);
                }
                None if shard == turn.common.shard => self.on_relay(listing.id, relay, turn),
                None => ShardMessage::Relay(listing.id, relay).send(shard, turn),
            }
        }
    }

    pub(super) fn on_relay(&mut self, id: StreamId, relay: Relay, turn: &mut Turn<'_>) {
        self.update_and_wake(id, |stream| stream.on_relay(relay, turn));
        self.send_relays(id, turn);
    }
}
