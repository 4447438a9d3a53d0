//! The way from this node to a stream's leader: who leads, what was sent, and what waits.

use super::wire::{Message, Request};
use crate::base::frame;
use crate::base::members::GroupId;
use crate::base::node::NodeId;
use crate::base::time::{MILLISECOND, SECOND};
use crate::context::network::View;
use crate::context::turn::Turn;
use std::collections::VecDeque;

/// How long a request waits for a leader, beyond the time of an election.
const WAIT_NANOS: u64 = 1400 * MILLISECOND;
pub const POLL_NANOS: u64 = 100 * MILLISECOND;
const DRAIN_NANOS: u64 = SECOND;
/// Requests for one stream that may be queued here or on their way to the leader before publishers pause.
pub const WINDOW_BYTES: usize = 2 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leader {
    pub node: NodeId,
    pub term: u64,
    pub tenure: u64,
    /// The changes of that node when this was learned.
    pub node_changes: u64,
}

/// The bytes of requests sent to one tenure.
#[derive(Debug)]
pub struct Window {
    pub leader: Leader,
    pub sent: usize,
    pub probed: usize,
    pub confirmed: usize,
    pub probe_at: u64,
    /// The tenure is over. Until then, newer requests wait for those that it may return.
    pub drain_until: Option<u64>,
}

/// The way to a stream that this node does not serve.
#[derive(Debug, Default)]
pub struct ForwardQueue {
    pub leader: Option<Leader>,
    pub window: Option<Window>,
    /// Encoded requests with their deadlines. The first `returned` ones have come back from a leader.
    pub waiting: VecDeque<(u64, Vec<u8>)>,
    pub returned: usize,
    pub waiting_bytes: usize,
    pub locate_at: u64,
    /// Requests have timed out since the last leader, so publishers are refused instead of paused.
    pub has_timed_out: bool,
}

impl ForwardQueue {
    pub fn unconfirmed(&self) -> usize {
        self.window.as_ref().map_or(0, |window| window.sent - window.confirmed)
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.unconfirmed() == 0
    }

    pub fn live_leader(&self, view: &View) -> Option<Leader> {
        self.leader.filter(|leader| {
            view.is_reachable(leader.node) && view.changes(leader.node) == leader.node_changes
        })
    }

    pub fn forward(&mut self, leader: Leader, group: GroupId, request: Request<'_>, turn: &mut Turn<'_>) {
        let window = self.window.get_or_insert(Window {
            leader,
            sent: 0,
            probed: 0,
            confirmed: 0,
            probe_at: 0,
            drain_until: None,
        });
        if window.sent == window.confirmed {
            window.probe_at = turn.clock.now + POLL_NANOS;
        }
        window.sent += Message::Request(leader.tenure, request).send(leader.node, group, turn);
        turn.common.network.gauges.forwarded += 1;
        if window.sent - window.probed >= WINDOW_BYTES / 8 {
            window.probe(group, turn);
        }
    }

    /// Probes the window, and closes it once a past tenure has returned all that it will. Returns whether
    /// requests may go to `next`, and when to look again.
    pub fn tend_window(
        &mut self,
        next: Option<Leader>,
        group: GroupId,
        turn: &mut Turn<'_>,
    ) -> (bool, Option<u64>) {
        let (Some(window), now) = (&mut self.window, turn.clock.now) else { return (true, None) };
        if next.is_some_and(|next| next.tenure == window.leader.tenure) {
            window.drain_until = None;
        } else if window.drain_until.is_none() {
            (window.drain_until, window.probe_at) = (Some(now + DRAIN_NANOS), 0);
        }
        let is_lost = next.is_some() && !turn.common.network.view.is_reachable(window.leader.node);
        if window.drain_until.is_some_and(|until| until <= now || is_lost || window.confirmed == window.sent)
        {
            self.window = None;
            return (true, None);
        }
        if window.confirmed < window.sent && window.probe_at <= now {
            window.probe(group, turn);
        }
        (window.drain_until.is_none(), (window.confirmed < window.sent).then_some(window.probe_at))
    }

    pub fn pop_if(&mut self, goes: impl Fn(u64) -> bool) -> Option<Vec<u8>> {
        self.waiting.front().filter(|first| goes(first.0))?;
        let (_, bytes) = self.waiting.pop_front()?;
        (self.waiting_bytes, self.returned) =
            (self.waiting_bytes - bytes.len(), self.returned.saturating_sub(1));
        Some(bytes)
    }

    pub fn on_message(&mut self, node: NodeId, message: Message<'_>, turn: &Turn<'_>) {
        let view = &turn.common.network.view;
        match message {
            Message::Leads { term, tenure }
                if self.live_leader(view).is_none_or(|known| term >= known.term) =>
            {
                self.leader = Some(Leader { node, term, tenure, node_changes: view.changes(node) });
            }
            Message::Returned(tenure, request) => {
                self.leader.take_if(|leader| leader.tenure == tenure);
                // Once the window is closed, newer requests have gone ahead, and this one counts as lost.
                if self.window.as_ref().is_some_and(|window| window.leader.tenure == tenure) {
                    let bytes = frame::encode(&request);
                    self.waiting_bytes += bytes.len();
                    self.waiting.insert(self.returned, (deadline(turn), bytes));
                    self.returned += 1;
                }
            }
            Message::Credit { tenure, bytes, has_ended } => {
                self.leader.take_if(|leader| has_ended && leader.tenure == tenure);
                if let Some(window) = self.window.as_mut().filter(|window| window.leader.tenure == tenure) {
                    window.confirmed = bytes.clamp(window.confirmed, window.sent);
                }
            }
            _ => {}
        }
    }
}

impl Window {
    fn probe(&mut self, group: GroupId, turn: &mut Turn<'_>) {
        (self.probed, self.probe_at) = (self.sent, turn.clock.now + POLL_NANOS);
        Message::Probe { tenure: self.leader.tenure, bytes: self.sent }.send(self.leader.node, group, turn);
    }
}

pub fn deadline(turn: &Turn<'_>) -> u64 {
    turn.clock.now + WAIT_NANOS + 4 * turn.common.network.settings.election_nanos
}
