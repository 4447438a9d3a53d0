//! The requests of this node for the leader of one stream: those that wait, and those that were sent.
//!
//! A request is sent to one *tenure* of a leader. If that tenure has ended, its node returns the request, and
//! the queue sends it to the next leader ahead of newer requests.

use std::collections::VecDeque;

use super::wire::{Message, Request};
use crate::api::subjects::PULL_PREFIX;
use crate::base::frame;
use crate::base::members::GroupId;
use crate::base::node::NodeId;
use crate::base::task_protocol::is_waiting_request;
use crate::base::time::{MILLISECOND, SECOND};
use crate::context::content::Status;
use crate::context::network::View;
use crate::context::turn::Turn;

/// How long a request waits for a leader, beyond the time of an election.
const WAIT_NANOS: u64 = 1400 * MILLISECOND;
/// The interval of probes, and of searches for a leader.
pub const POLL_NANOS: u64 = 100 * MILLISECOND;
/// After this many probes without an answer, the leader may have failed unnoticed.
const UNANSWERED_MAX: u32 = 5;
/// How long newer requests wait for those that an ended tenure may return.
const DRAIN_NANOS: u64 = SECOND;
/// A request that comes back later than this after its tenure has ended is refused.
const RETURN_NANOS: u64 = 10 * SECOND;
/// Requests for one stream that may be queued here or on their way to the leader before publishers pause.
pub const WINDOW_BYTES: usize = 2 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leader {
    pub node: NodeId,
    pub term: u64,
    pub tenure: u64,
    /// [`View::changes`] of that node when it announced its tenure.
    pub node_changes: u64,
}

/// Counts the bytes of the requests that were sent to one tenure.
#[derive(Debug)]
struct Window {
    leader: Leader,
    sent: usize,
    /// The value of `sent` in the last probe.
    probed: usize,
    /// The value of `sent` in the last probe that the leader has answered.
    confirmed: usize,
    probe_at: u64,
    /// The periodic probes since the last answer.
    unanswered: u32,
    /// Pulls may be waiting at the leader.
    has_pulls: bool,
    /// Set once the tenure seems to be over.
    ending: Option<Ending>,
}

/// The wait for the requests that an ended tenure may return.
#[derive(Debug)]
struct Ending {
    since: u64,
    /// Until this time, newer requests wait.
    drain_until: u64,
    /// A request has come back, so more may follow even if the node counts as unreachable.
    is_returning: bool,
}

impl Window {
    fn new(leader: Leader) -> Window {
        Window {
            leader,
            sent: 0,
            probed: 0,
            confirmed: 0,
            probe_at: 0,
            unanswered: 0,
            has_pulls: false,
            ending: None,
        }
    }

    fn end(&mut self, now: u64) -> &mut Ending {
        if self.ending.is_none() {
            self.probe_at = 0;
        }
        self.ending.get_or_insert(Ending { since: now, drain_until: now + DRAIN_NANOS, is_returning: false })
    }

    /// Stops waiting for a leader that has failed, and tells the clients of its pulls to pull again.
    fn abandon(&mut self, turn: &mut Turn<'_>) {
        self.confirmed = self.sent;
        if std::mem::take(&mut self.has_pulls) {
            for pull in turn.common.network.pulls.take(self.leader.tenure) {
                turn.budget.charge(1);
                turn.status(pull.reply.within(&pull.account), &Status::LEADERSHIP_CHANGE);
            }
        }
    }

    fn probe(&mut self, group: GroupId, turn: &mut Turn<'_>) {
        self.probed = self.sent;
        self.probe_at = turn.clock.now + POLL_NANOS;
        Message::Probe { tenure: self.leader.tenure, bytes: self.sent }.send(self.leader.node, group, turn);
    }
}

#[derive(Debug)]
struct Waiting {
    deadline: u64,
    /// An encoded [`Request`].
    request: Vec<u8>,
}

impl Waiting {
    fn new(request: Vec<u8>, turn: &Turn<'_>) -> Waiting {
        let deadline = turn.clock.now + WAIT_NANOS + 4 * turn.common.network.settings.election_nanos;
        Waiting { deadline, request }
    }
}

#[derive(Debug, Default)]
pub struct ForwardQueue {
    leader: Option<Leader>,
    window: Option<Window>,
    waiting: VecDeque<Waiting>,
    /// How many requests at the front of `waiting` have come back from the last leader that got any.
    returned: usize,
    waiting_bytes: usize,
    /// When to ask the other nodes for the leader next.
    pub locate_at: u64,
    /// Requests have timed out since the last leader, so publishers are refused instead of paused.
    pub has_timed_out: bool,
}

impl ForwardQueue {
    pub fn push(&mut self, request: &Request<'_>, turn: &Turn<'_>) {
        let waiting = Waiting::new(frame::encode(request), turn);
        self.waiting_bytes += waiting.request.len();
        self.waiting.push_back(waiting);
    }

    /// Queues an encoded request that a leader did not execute, ahead of those that were never sent.
    pub fn push_returned(&mut self, request: Vec<u8>, turn: &Turn<'_>) {
        self.insert_returned(Waiting::new(request, turn));
    }

    fn insert_returned(&mut self, waiting: Waiting) {
        self.waiting_bytes += waiting.request.len();
        self.waiting.insert(self.returned, waiting);
        self.returned += 1;
    }

    /// Removes the first waiting request, and returns it encoded.
    pub fn pop(&mut self) -> Option<Vec<u8>> {
        let Waiting { request, .. } = self.waiting.pop_front()?;
        self.waiting_bytes -= request.len();
        self.returned = self.returned.saturating_sub(1);
        Some(request)
    }

    pub fn send(&mut self, leader: Leader, group: GroupId, request: Request<'_>, turn: &mut Turn<'_>) {
        if self.window.as_ref().is_none_or(|window| window.leader.tenure != leader.tenure) {
            self.close_window();
        }
        let window = self.window.get_or_insert(Window::new(leader));
        if window.sent == window.confirmed {
            // The probes of all streams share a frame.
            window.probe_at = (turn.clock.now + POLL_NANOS / 2).next_multiple_of(POLL_NANOS);
        }
        if let Request::Direct(input) = &request
            && input.subject.starts_with(PULL_PREFIX)
        {
            window.has_pulls = true;
            turn.common.network.pulls.insert(leader.tenure, input);
        } else if let Request::Direct(input) = &request
            && is_waiting_request(input.subject)
        {
            window.has_pulls = true;
            turn.common.network.pulls.insert_wait(leader.tenure, input);
        }
        window.sent += Message::Request(leader.tenure, request).send(leader.node, group, turn);
        turn.common.network.gauges.forwarded += 1;
        if window.sent - window.probed >= WINDOW_BYTES / 8 {
            window.probe(group, turn);
        }
    }

    /// Call this when a request goes to a new leader, which may be this node. What an earlier leader returns
    /// then is too late, and what the new one returns is older than all requests that still wait.
    pub fn close_window(&mut self) {
        self.returned = 0;
        self.window = None;
    }

    /// Probes the window. Returns whether requests may go to `next`, and when to probe again.
    ///
    /// The window of an ended tenure stays until its leader has returned all requests, or until a newer
    /// request overtakes them.
    pub fn update_window(
        &mut self,
        next: Option<Leader>,
        group: GroupId,
        turn: &mut Turn<'_>,
    ) -> (bool, Option<u64>) {
        let now = turn.clock.now;
        let Some(window) = &mut self.window else { return (true, None) };
        let is_open = next.is_some_and(|next| next.tenure == window.leader.tenure);
        if is_open {
            window.ending = None;
            if window.confirmed == window.sent {
                return (true, None);
            }
        } else {
            let is_lost = next.is_some() && !turn.common.network.view.is_reachable(window.leader.node);
            let ending = window.end(now);
            if ending.drain_until <= now || is_lost && !ending.is_returning {
                window.abandon(turn);
                return (true, None);
            }
        }
        if window.probe_at <= now {
            window.unanswered = window.unanswered.saturating_add(1);
            window.probe(group, turn);
        }
        (is_open, Some(window.probe_at))
    }

    /// Handles what a leader, or a former one, sends to the nodes that forward to it. Returns a request that
    /// has come back too late to keep its order.
    pub fn on_message<'a>(
        &mut self,
        node: NodeId,
        message: Message<'a>,
        turn: &Turn<'_>,
    ) -> Option<Request<'a>> {
        let view = &turn.common.network.view;
        let now = turn.clock.now;
        match message {
            Message::Leads { term, tenure }
                if self.live_leader(view).is_none_or(|known| term >= known.term) =>
            {
                self.leader = Some(Leader { node, term, tenure, node_changes: view.changes(node) });
                // A leader with a backlog withholds credit, but is not silent.
                if let Some(window) = self.window.as_mut().filter(|window| window.leader.tenure == tenure) {
                    window.unanswered = 0;
                }
            }
            Message::Returned(tenure, request) => {
                self.leader.take_if(|leader| leader.tenure == tenure);
                let window = self.window.as_mut().filter(|window| window.leader.tenure == tenure);
                let ending = window.map(|window| {
                    // A pull that comes back goes to the next leader, so it must not be ended.
                    let is_pull =
                        matches!(&request, Request::Direct(it) if it.subject.starts_with(PULL_PREFIX));
                    window.has_pulls &= !is_pull;
                    window.end(now)
                });
                let Some(ending) = ending.filter(|ending| now < ending.since + RETURN_NANOS) else {
                    return Some(request);
                };
                ending.is_returning = true;
                ending.drain_until = now + DRAIN_NANOS;
                self.push_returned(frame::encode(&request), turn);
            }
            Message::Credit { tenure, bytes, has_ended } => {
                self.leader.take_if(|leader| has_ended && leader.tenure == tenure);
                let window = self.window.as_mut().filter(|window| window.leader.tenure == tenure)?;
                window.unanswered = 0;
                window.confirmed = bytes.clamp(window.confirmed, window.sent);
                let may_have_restarted = view.changes(node) != window.leader.node_changes;
                match has_ended && bytes >= window.sent {
                    true if window.has_pulls && may_have_restarted => window.end(now).drain_until = now,
                    true => self.window = None,
                    false => {}
                }
            }
            _ => {}
        }
        None
    }

    pub fn forget_leader(&mut self) {
        self.leader = None;
    }

    /// The leader, unless its node has been unreachable or has restarted since it announced its tenure.
    pub fn live_leader(&self, view: &View) -> Option<Leader> {
        self.leader.filter(|leader| {
            view.is_reachable(leader.node) && view.changes(leader.node) == leader.node_changes
        })
    }

    /// The leader, if a new request can go to it without overtaking an earlier one.
    pub fn direct_leader(&self, view: &View) -> Option<Leader> {
        let leader = self.live_leader(view)?;
        let is_same_tenure = self.window.as_ref().is_none_or(|window| window.leader.tenure == leader.tenure);
        (self.waiting.is_empty() && is_same_tenure).then_some(leader)
    }

    /// When the first waiting request times out.
    pub fn first_deadline(&self) -> Option<u64> {
        self.waiting.front().map(|first| first.deadline)
    }

    pub fn unconfirmed_bytes(&self) -> usize {
        self.window.as_ref().map_or(0, |window| window.sent - window.confirmed)
    }

    /// The bytes of waiting and unconfirmed requests.
    pub fn bytes(&self) -> usize {
        self.waiting_bytes + self.unconfirmed_bytes()
    }

    /// Whether the leader has not answered for a while. Its own links may be broken although those of its
    /// node's heartbeats work, and its followers notice that only once they are woken.
    pub fn is_leader_silent(&self) -> bool {
        self.window.as_ref().is_some_and(|it| it.unanswered >= UNANSWERED_MAX && it.confirmed < it.sent)
    }

    pub fn has_pulls(&self) -> bool {
        self.window.as_ref().is_some_and(|window| window.has_pulls)
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.unconfirmed_bytes() == 0
    }

    /// Whether no request waits here, and no earlier leader can return one.
    pub fn is_clear(&self) -> bool {
        self.waiting.is_empty() && self.window.is_none()
    }

    pub fn check(&self) {
        let bytes: usize = self.waiting.iter().map(|waiting| waiting.request.len()).sum();
        assert_eq!(self.waiting_bytes, bytes, "the bytes of waiting requests");
        assert!(self.returned <= self.waiting.len(), "returned requests are waiting");
        if let Some(window) = &self.window {
            assert!(window.confirmed <= window.sent && window.probed <= window.sent, "{window:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_two_leaders_return_keeps_its_place() {
        let mut queue = ForwardQueue::default();
        for number in 0..3 {
            queue.insert_returned(Waiting { deadline: 0, request: vec![number] });
        }
        let request = queue.pop().expect("three wait");
        queue.close_window();
        queue.insert_returned(Waiting { deadline: 0, request });
        queue.check();
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| queue.pop())), [[0], [1], [2]]);
    }
}
