//! Has every node overwrite the bytes of the account's deleted tasks.
//!
//! A *scrub* covers all that the streams of tasks have removed before it began, so it needs no names, and
//! deletions that end at the same time share one. Clients wait only for the nodes that can be reached. A
//! bookmark keeps the scrub going for the others, under any leader, until each has returned. Times are
//! monotonic.

use crate::base::node::NodeId;
use crate::base::task_relay::Body;
use crate::base::time::SECOND;
use crate::context::network::Network;
use crate::machine::bookmarks::ERASING;
use crate::machine::state::Machine;
use crate::stream::tasks::question::Question;
use crate::stream::tasks::site::Site;

const POLL_NANOS: u64 = SECOND / 5;
/// A node may be unreachable for a moment, as after its own start or this one's.
const PATIENCE_NANOS: u64 = 5 * SECOND;

#[derive(Debug)]
struct Scrub {
    /// Its number is the token of the scrub.
    question: Question,
    /// The nodes that have not finished.
    nodes: Vec<NodeId>,
    started_at: u64,
}

#[derive(Debug, Default)]
pub struct Eraser {
    scrub: Option<Scrub>,
    is_wanted: bool,
    /// The numbers of the last scrub that has begun, and of the last that all reachable nodes have finished.
    started: u64,
    finished: u64,
    /// The names of the nodes that have not finished that one.
    unreachable: Vec<String>,
}

fn is_reachable(node: NodeId, network: &Network) -> bool {
    node == network.node || network.view.is_reachable(node)
}

impl Eraser {
    pub fn resume(&mut self, machine: &Machine) {
        self.is_wanted = ERASING.get(&machine.counters.positions).is_some();
    }

    /// Has any later leader start a scrub.
    pub fn announce(site: &mut Site<'_, '_>) {
        if ERASING.get(&site.machine.counters.positions).is_none() {
            site.set_bookmarks(vec![ERASING.change(Some(()))]);
        }
    }

    /// Returns the number of the scrub that covers what has been removed so far.
    pub fn request(&mut self) -> u64 {
        self.is_wanted = true;
        self.started + 1
    }

    /// The nodes that have yet to erase, once the others have finished the scrub with this number.
    pub fn outcome(&self, number: u64) -> Option<Vec<String>> {
        (self.finished >= number).then(|| self.unreachable.clone())
    }

    pub fn obstacle(&self, site: &Site<'_, '_>) -> String {
        let network = &site.turn.common.network;
        let nodes = self.scrub.iter().flat_map(|scrub| &scrub.nodes);
        match nodes.copied().max_by_key(|&node| is_reachable(node, network)).filter(|_| network.is_enabled) {
            Some(node) => {
                format!("server {:?} has not overwritten the deleted data yet", network.view.name(node))
            }
            None => "the deleted data is being overwritten".to_owned(),
        }
    }

    pub fn on_scrubbed(&mut self, token: u64, node: NodeId) {
        if let Some(scrub) = self.scrub.as_mut().filter(|scrub| scrub.question.number() == token) {
            scrub.nodes.retain(|&other| other != node);
        }
    }

    /// Returns when to run again.
    #[inline]
    pub fn work(&mut self, site: &mut Site<'_, '_>) -> Option<u64> {
        (self.is_wanted || self.scrub.is_some()).then(|| self.advance(site))
    }

    #[inline(never)]
    fn advance(&mut self, site: &mut Site<'_, '_>) -> u64 {
        let now = site.turn.clock.now;
        let network = &site.turn.common.network;
        if network.is_enabled && !network.view.is_current {
            return now + POLL_NANOS;
        }
        if self.finished == self.started && std::mem::take(&mut self.is_wanted) {
            let others = network.view.nodes.keys().copied().filter(|&node| node != network.node);
            let nodes = others.chain([network.node]).collect();
            self.scrub = Some(Scrub { question: Question::random(site.turn), nodes, started_at: now });
            self.started += 1;
        }
        let network = &site.turn.common.network;
        let scrub = self.scrub.as_mut().expect("one has begun");
        let is_known = |node| network.view.nodes.contains_key(&node) && !network.view.is_gone(node);
        scrub.nodes.retain(|&node| node == network.node || is_known(node));
        let reachable =
            Vec::from_iter(scrub.nodes.iter().copied().filter(|&node| is_reachable(node, network)));
        let is_over =
            scrub.nodes.is_empty() || reachable.is_empty() && scrub.started_at + PATIENCE_NANOS <= now;
        if is_over && self.finished < self.started {
            self.finished = self.started;
            self.unreachable = scrub.nodes.iter().map(|&node| network.view.name(node)).collect();
            return 0;
        }
        if is_over && scrub.nodes.is_empty() {
            self.scrub = None;
            site.set_bookmarks(vec![ERASING.change(None)]);
            return 0;
        }
        if scrub.question.attempt(now + if is_over { SECOND } else { POLL_NANOS }, site.turn) {
            // A full disk may have refused it, or the end of the scrub before has removed it.
            Eraser::announce(site);
            for node in reachable {
                scrub.question.post("", Body::AskScrub(node), site.turn);
            }
        }
        scrub.question.due()
    }
}
