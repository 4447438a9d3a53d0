//! Forwards this shard's requests to the leaders of their streams, in order and at most once.

use super::forward_queue::{ForwardQueue, Leader, POLL_NANOS, WINDOW_BYTES};
use super::wire::{Message, Request};
use crate::base::error::{Error, NO_LEADER, NO_STREAM, TOO_MANY_REQUESTS};
use crate::base::members::{GroupId, METADATA};
use crate::base::node::NodeId;
use crate::base::scheduler::{Scheduler, earliest};
use crate::context::network::View;
use crate::context::turn::Turn;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Forwarder {
    queues: BTreeMap<GroupId, ForwardQueue>,
    /// The queues that have requests to send, to time out or to probe for.
    scheduler: Scheduler<GroupId>,
}

impl Forwarder {
    /// Sends a request to its leader, or queues it. Returns a request that is refused, with the reason.
    /// With `must_wait`, the request is queued in any case, because this node serves the stream or is handing
    /// back earlier requests.
    pub fn submit<'a>(
        &mut self,
        group: GroupId,
        request: Request<'a>,
        must_wait: bool,
        turn: &mut Turn<'_>,
    ) -> Option<(Request<'a>, Error)> {
        let queue = self.queues.entry(group).or_default();
        let leader = queue.direct_leader(&turn.common.network.view).filter(|_| !must_wait);
        if queue.is_idle() || leader.is_none() {
            self.scheduler.wake(group);
        }
        if queue.bytes() > WINDOW_BYTES && queue.has_timed_out {
            return Some((request, NO_LEADER));
        }
        if queue.bytes() > turn.overflow_bytes().max(2 * WINDOW_BYTES) {
            return Some((request, TOO_MANY_REQUESTS));
        }
        match leader {
            Some(leader) => queue.send(leader, group, request, turn),
            None => queue.push(&request, turn),
        }
        None
    }

    /// See [`ForwardQueue::on_message`].
    pub fn on_message<'a>(
        &mut self,
        node: NodeId,
        group: GroupId,
        message: Message<'a>,
        turn: &Turn<'_>,
    ) -> Option<Request<'a>> {
        self.scheduler.wake(group);
        self.queues.entry(group).or_default().on_message(node, message, turn)
    }

    /// Takes the encoded requests of this node's clients that its own tenure did not execute.
    pub fn on_handback(&mut self, group: GroupId, requests: Vec<Vec<u8>>, turn: &Turn<'_>) {
        self.scheduler.wake(group);
        for request in requests {
            self.queues.entry(group).or_default().push_returned(request, turn);
        }
    }

    /// Searches for leaders at once, because nodes may have come or gone.
    pub fn on_view_change(&mut self) {
        for (&group, queue) in &mut self.queues {
            if !queue.is_idle() || queue.has_pulls() || group == METADATA {
                queue.locate_at = 0;
                self.scheduler.wake(group);
            }
        }
    }

    /// This node serves the stream, so its queued requests can be carried out here.
    pub fn on_served(&mut self, group: GroupId) {
        if let Some(queue) = self.queues.get_mut(&group) {
            queue.forget_leader();
            if !queue.is_idle() || queue.has_pulls() {
                self.scheduler.wake(group);
            }
        }
    }

    pub fn on_deleted(&mut self, group: GroupId) {
        self.scheduler.wake(group);
    }

    /// Searches for the metadata leader even without a request, because contact with it shows that this node
    /// is current.
    pub fn watch_metadata_leader(&mut self) {
        self.queues.entry(METADATA).or_default();
        self.scheduler.wake(METADATA);
    }

    pub fn next_due(&mut self, now: u64) -> Option<GroupId> {
        self.scheduler.next(now)
    }

    /// Takes a queue out until [`Forwarder::end_drain`]. `tenure` is this node's, if it serves the stream.
    /// With `is_handing_back`, its last tenure may still return requests.
    pub fn begin_drain(
        &mut self,
        group: GroupId,
        tenure: Option<u64>,
        is_handing_back: bool,
        exists: bool,
        turn: &mut Turn<'_>,
    ) -> Option<Drain> {
        let Some(mut queue) = self.queues.remove(&group) else {
            self.scheduler.forget(group);
            return None;
        };
        let network = &turn.common.network;
        let this_node = tenure.map(|tenure| Leader { node: network.node, term: 0, tenure, node_changes: 0 });
        let leader = this_node.or(queue.live_leader(&network.view));
        let (is_open, probe_at) = queue.update_window(leader, group, turn);
        let is_open = is_open && !is_handing_back;
        queue.has_timed_out &= leader.is_none();
        Some(Drain { group, queue, leader, is_open, is_served: tenure.is_some(), exists, probe_at })
    }

    pub fn end_drain(&mut self, drain: Drain, now: u64) {
        match drain.due(now) {
            None => self.scheduler.forget(drain.group),
            due => self.scheduler.wake_at(drain.group, due, now),
        }
        if drain.exists || !drain.queue.is_idle() {
            self.queues.insert(drain.group, drain.queue);
        }
    }

    pub fn due(&self) -> Option<u64> {
        self.scheduler.due()
    }

    pub fn leader(&self, group: GroupId, view: &View) -> Option<NodeId> {
        Some(self.queues.get(&group)?.live_leader(view)?.node)
    }

    /// Whether a request can be served on this node without overtaking an earlier one.
    pub fn is_clear(&self, group: GroupId) -> bool {
        self.queues.get(&group).is_none_or(ForwardQueue::is_clear)
    }

    pub fn has_requests(&self) -> bool {
        self.queues.values().any(|queue| !queue.is_idle())
    }

    /// Whether the clients of a stream should pause.
    pub fn is_backlogged(&self, group: GroupId) -> bool {
        self.queues.get(&group).is_some_and(|queue| queue.bytes() > WINDOW_BYTES && !queue.has_timed_out)
    }

    pub fn check(&self) {
        for queue in self.queues.values() {
            queue.check();
        }
    }
}

/// A waiting request that the engine must handle. It is encoded.
pub enum Released {
    /// This node serves the stream.
    Serve(Vec<u8>),
    Refuse(Vec<u8>, Error),
}

/// One pass over the waiting requests of a queue.
pub struct Drain {
    group: GroupId,
    queue: ForwardQueue,
    /// It may be this node.
    leader: Option<Leader>,
    /// No earlier leader can return a request any more.
    is_open: bool,
    is_served: bool,
    /// The metadata has a record of the stream.
    exists: bool,
    probe_at: Option<u64>,
}

impl Drain {
    /// Sends waiting requests to their leader, until one is for this node or is refused.
    pub fn next(&mut self, turn: &mut Turn<'_>) -> Option<Released> {
        while !turn.budget.is_spent() && self.first_due()? <= turn.clock.now {
            let request = self.queue.pop()?;
            turn.budget.charge_bytes(request.len());
            self.queue.has_timed_out = self.leader.is_none();
            match self.destination() {
                Some(_) if self.is_served => {
                    self.queue.close_window();
                    return Some(Released::Serve(request));
                }
                Some(leader) => self.queue.send(leader, self.group, Request::decode_own(&request), turn),
                None if self.exists => return Some(Released::Refuse(request, NO_LEADER)),
                None => return Some(Released::Refuse(request, NO_STREAM)),
            }
        }
        None
    }

    /// Asks the other nodes for the leader, if one is needed and that is due. Returns whether it has asked.
    pub fn locate(&mut self, turn: &mut Turn<'_>) -> bool {
        let is_due = self.needs_leader() && self.queue.locate_at <= turn.clock.now;
        if is_due {
            self.queue.locate_at = turn.clock.now + POLL_NANOS;
            Message::Locate.broadcast(self.group, turn);
        }
        is_due
    }

    fn destination(&self) -> Option<Leader> {
        self.leader.filter(|_| self.is_open)
    }

    fn needs_leader(&self) -> bool {
        let has_clients = self.queue.first_deadline().is_some() || self.queue.has_pulls();
        match self.leader {
            None => has_clients || self.group == METADATA,
            Some(_) => !self.is_served && self.queue.is_leader_silent(),
        }
    }

    /// When the first waiting request can be sent or must be refused.
    fn first_due(&self) -> Option<u64> {
        let deadline = self.queue.first_deadline()?;
        Some(if self.destination().is_some() || !self.exists { 0 } else { deadline })
    }

    fn due(&self, now: u64) -> Option<u64> {
        let probe_at = self.probe_at.or((self.queue.unconfirmed_bytes() > 0).then_some(now + POLL_NANOS));
        earliest([self.first_due(), probe_at, self.needs_leader().then_some(self.queue.locate_at)])
    }
}
