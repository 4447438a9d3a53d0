//! Raft consensus for one replica. Adapts the `raft` crate: election timeouts are seeded, messages use
//! ringbolt's wire format, and a message is held back until the state that it depends on is synced.

use super::tail::Tail;
use super::wire::{Health, RaftMessage};
use crate::base::members::{Members, Point, ReplicaId};
use crate::context::network::ELECTION_TICKS;
use crate::store::flush::HardState;
use bytes::Bytes;
use raft::eraftpb::{
    self, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState, Entry, Message,
    MessageType,
};
use raft::{RaftState, RawNode, StateRole};
use std::collections::VecDeque;

/// The message types, indexed by [`RaftMessage::kind`].
const KINDS: [MessageType; 9] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgTimeoutNow,
];
/// The election timeout doubles with each term that finds no leader, as happens when syncs are slow.
const DOUBLINGS_MAX: u64 = 4;
/// A replica with this many [`Unsynced`] steps ignores incoming messages.
const UNSYNCED_MAX: usize = 1024;
const TAIL_ENTRIES_MAX: usize = 10_000;

/// The log in which a replica makes Raft's state durable. All indexes are Raft indexes.
pub trait Journal {
    fn append(&mut self, point: Point, commands: &Bytes);
    fn set_hard_state(&mut self, state: HardState);
    /// The synced term and vote.
    fn synced_vote(&self) -> (u64, u64);
    fn has_synced(&self, index: u64) -> bool;
}

/// One step of Raft (a `Ready`) whose state is not synced yet.
#[derive(Debug)]
struct Unsynced {
    /// The number of the `Ready`.
    number: u64,
    /// The term and vote that must be synced.
    vote: (u64, u64),
    /// The Raft index up to which entries must be synced.
    index: u64,
    /// The monotonic time at which the step was taken.
    since: u64,
    /// The messages to send after the sync.
    messages: Vec<Message>,
}

pub struct Consensus {
    node: RawNode<Tail>,
    pub members: Members,
    unsynced: VecDeque<Unsynced>,
    /// The leader's request to take over (`MsgTimeoutNow`), held until this replica may campaign.
    takeover: Option<Message>,
    /// This replica votes as if its log ended here, while that is its last committed entry.
    disowned_after: Option<Point>,
    /// The last term with a known leader.
    last_led_term: u64,
    ticks: u64,
    /// The ticks since a follower last heard from its leader, or a leader from a quorum.
    pub silent_ticks: u64,
    /// The last round of reads that a quorum has confirmed.
    pub confirmed_round: u64,
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{:?} {:?} {:?}", self.node.raft.state, self.hard_state(), self.members)
    }
}

impl RaftMessage<'_> {
    fn is(&self, kind: MessageType) -> bool {
        KINDS.get(usize::from(self.kind)) == Some(&kind)
    }

    pub fn is_append(&self) -> bool {
        self.is(MessageType::MsgAppend)
    }

    pub fn is_heartbeat(&self) -> bool {
        self.is(MessageType::MsgHeartbeat)
    }

    pub fn is_heartbeat_response(&self) -> bool {
        self.is(MessageType::MsgHeartbeatResponse)
    }

    /// Whether a follower has stored entries. A nudge stores none.
    pub fn is_acknowledgement(&self) -> bool {
        self.is(MessageType::MsgAppendResponse) && self.rejection.is_none() && self.log.index > 0
    }

    pub fn is_takeover(&self) -> bool {
        self.is(MessageType::MsgTimeoutNow)
    }

    pub fn is_campaign(&self) -> bool {
        self.is(MessageType::MsgRequestPreVote) || self.is(MessageType::MsgRequestVote)
    }
}

fn entry(index: u64, term: u64, commands: &[u8]) -> Entry {
    Entry { term, index, data: commands.to_vec().into(), ..Entry::default() }
}

fn to_wire(message: &Message) -> Option<RaftMessage<'_>> {
    Some(RaftMessage {
        kind: KINDS.iter().position(|&kind| kind == message.msg_type)? as u8,
        from: message.from,
        to: message.to,
        health: Health::Fit,
        term: message.term,
        log: Point { term: message.log_term, index: message.index },
        commit: Point { term: message.commit_term, index: message.commit },
        rejection: message.reject.then_some(message.reject_hint),
        context: message.context[..].into(),
        entries: message.entries.iter().map(|entry| (entry.term, entry.data[..].into())).collect(),
    })
}

fn from_wire(message: &RaftMessage<'_>) -> Option<Message> {
    let entries = message.entries.iter().zip(message.log.index.checked_add(1)?..u64::MAX);
    Some(Message {
        msg_type: *KINDS.get(usize::from(message.kind)).filter(|_| message.term > 0)?,
        from: message.from,
        to: message.to,
        term: message.term,
        log_term: message.log.term,
        index: message.log.index,
        commit_term: message.commit.term,
        commit: message.commit.index,
        reject: message.rejection.is_some(),
        reject_hint: message.rejection.unwrap_or(0),
        context: message.context.to_vec().into(),
        entries: entries.map(|(&(term, commands), index)| entry(index, term, commands)).collect(),
        ..Message::default()
    })
}

impl Consensus {
    /// `entries` are the terms and commands of the entries after `applied`. With `is_eager`, followers learn
    /// of each commit at once.
    pub fn new<'a>(
        id: ReplicaId,
        is_eager: bool,
        members: Members,
        state: HardState,
        applied: Point,
        entries: impl Iterator<Item = (u64, &'a [u8])>,
    ) -> Consensus {
        let [voters, voters_outgoing, learners] =
            [&members.voters, &members.outgoing, &members.learners].map(|set| set.keys().copied().collect());
        let (term, vote) = (state.term, state.vote).max((applied.term, 0));
        let initial = RaftState {
            hard_state: eraftpb::HardState { term, vote, commit: state.commit, ..Default::default() },
            conf_state: ConfState { voters, voters_outgoing, learners, ..ConfState::default() },
        };
        let mut tail = Tail::new(initial, applied);
        for ((term, commands), index) in entries.zip(applied.index + 1..) {
            tail.append(entry(index, term, commands));
        }
        let config = raft::Config {
            id,
            applied: applied.index,
            election_tick: ELECTION_TICKS,
            max_election_tick: (2 * ELECTION_TICKS) << DOUBLINGS_MAX,
            heartbeat_tick: 2,
            max_size_per_msg: 256 << 10,
            max_inflight_msgs: 32,
            check_quorum: true,
            pre_vote: true,
            skip_bcast_commit: !is_eager,
            ..raft::Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, tail, &logger).expect("the members are valid");
        Consensus {
            node,
            members,
            unsynced: VecDeque::new(),
            takeover: None,
            disowned_after: None,
            last_led_term: term,
            ticks: 0,
            silent_ticks: 0,
            confirmed_round: 0,
        }
    }

    pub fn id(&self) -> ReplicaId {
        self.node.raft.id
    }

    pub fn term(&self) -> u64 {
        self.node.raft.term
    }

    pub fn hard_state(&self) -> HardState {
        HardState { term: self.term(), vote: self.node.raft.vote, commit: self.commit() }
    }

    pub fn commit(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    /// The term and index of an entry. The term is 0 if the entry is not in the tail.
    pub fn point(&self, index: u64) -> Point {
        Point { term: self.node.raft.raft_log.term(index).unwrap_or(0), index }
    }

    pub fn last(&self) -> Point {
        self.point(self.node.raft.raft_log.last_index())
    }

    pub fn leader(&self) -> Option<ReplicaId> {
        Some(self.node.raft.leader_id).filter(|&leader| leader != 0)
    }

    pub fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Whether this replica is the leader and is not transferring its leadership.
    pub fn accepts_proposals(&self) -> bool {
        self.is_leader() && self.node.raft.lead_transferee.is_none()
    }

    /// On the leader: the last entry that a member is known to have synced.
    pub fn matched(&self, replica: ReplicaId) -> u64 {
        self.node.raft.prs().get(replica).map_or(0, |progress| progress.matched)
    }

    /// On the leader: whether a member needs entries that have been dropped from the tail.
    pub fn is_behind_tail(&self, replica: ReplicaId) -> bool {
        self.node
            .raft
            .prs()
            .get(replica)
            .is_some_and(|progress| progress.next_idx <= self.node.store().start.index)
    }

    pub fn tail_bytes(&self) -> usize {
        self.node.store().bytes
    }

    pub fn unsynced_since(&self) -> Option<u64> {
        self.unsynced.front().map(|step| step.since)
    }

    /// Whether this log has an entry of the leader's log.
    pub fn has_entry(&self, point: Point) -> bool {
        point.index <= self.commit() || (point.term > 0 && self.point(point.index) == point)
    }

    /// Whether a committed entry of another replica cannot be in one log with this replica's last committed
    /// entry. Terms never decrease along a log.
    pub fn contradicts(&self, committed: Point) -> bool {
        let own = self.point(self.commit());
        let is_too_new = committed.index <= own.index && committed.term > own.term;
        let is_too_old = committed.index >= own.index && committed.term < own.term;
        own.term > 0 && committed.term > 0 && (is_too_new || is_too_old)
    }

    /// Commits up to an entry that is known to be committed. Returns whether this log has that entry.
    pub fn learn_commit(&mut self, point: Point) -> bool {
        let has_entry = self.has_entry(point);
        if has_entry {
            self.node.raft.raft_log.commit_to(point.index);
        }
        has_entry
    }

    /// Becomes a follower in `term`, which is the current term or a later one. `leader` is 0 if unknown.
    pub fn follow(&mut self, term: u64, leader: ReplicaId) {
        self.node.raft.become_follower(term, leader);
        self.silent_ticks = 0;
        self.disowned_after.take_if(|_| leader != 0);
    }

    /// On a leader that is about to step down: lets it vote for replicas that lack its uncommitted entries.
    /// That is safe until it hears of another leader, because nobody else can have counted its copy of them.
    pub fn disown_uncommitted(&mut self) {
        let committed = self.point(self.commit());
        // An entry of an earlier term may have been committed by an earlier leader.
        if committed.term == self.term() {
            self.disowned_after = Some(committed);
        }
    }

    /// Stops protecting a leader that is known to be gone: this follower grants votes from now on, and
    /// campaigns within half an election timeout.
    pub fn abandon_leader(&mut self) {
        let elapsed = &mut self.node.raft.election_elapsed;
        *elapsed = (*elapsed).max(ELECTION_TICKS + ELECTION_TICKS / 3);
    }

    /// Keeps a follower's election timer from running in this tick.
    pub fn wait_for_leader(&mut self) {
        self.node.raft.election_elapsed = 0;
    }

    /// Sends the leader a response that acknowledges nothing. It makes the leader tick again.
    pub fn nudge_leader(&mut self) {
        let raft = &mut self.node.raft;
        let msg_type = MessageType::MsgAppendResponse;
        let message =
            Message { msg_type, from: raft.id, to: raft.leader_id, term: raft.term, ..Message::default() };
        raft.msgs.extend((raft.leader_id != 0).then_some(message));
    }

    /// On the leader: asks a follower to campaign at once, whether or not it has the whole log.
    pub fn request_takeover(&mut self, to: ReplicaId) {
        self.node.raft.send_timeout_now(to);
    }

    /// The size of the oldest entry that is not committed.
    pub fn first_uncommitted_bytes(&self) -> usize {
        let tail = self.node.store();
        tail.entries.get((self.commit() - tail.start.index) as usize).map_or(0, |entry| entry.data.len())
    }

    /// Passes a received message to Raft.
    pub fn step(&mut self, message: &RaftMessage<'_>) {
        let is_complete = |end: Point| end.index == self.commit() && message.log >= end;
        let is_excused = message.is_campaign() && self.disowned_after.is_some_and(is_complete);
        let log_end = if is_excused { message.log.max(self.last()) } else { message.log };
        let Some(message) = from_wire(message).filter(|_| self.unsynced.len() < UNSYNCED_MAX) else { return };
        let message = Message { log_term: log_end.term, index: log_end.index, ..message };
        let is_from_leader = matches!(message.msg_type, MessageType::MsgAppend | MessageType::MsgHeartbeat);
        if is_from_leader && message.term >= self.term() {
            self.silent_ticks = 0;
            self.disowned_after = None;
        }
        match message.msg_type {
            MessageType::MsgTimeoutNow => self.takeover = Some(message),
            MessageType::MsgAppendResponse if message.index > self.last().index => {}
            // Raft refuses only the responses of replicas that are no longer members.
            _ => _ = self.node.step(message),
        }
        // Votes carry commit indexes, and the library cannot see a membership change among those entries.
        let is_candidate = matches!(self.node.raft.state, StateRole::PreCandidate | StateRole::Candidate);
        if is_candidate && self.node.raft.raft_log.applied < self.commit() {
            self.follow(self.term(), 0);
        }
    }

    /// Records that a catch-up has given a member all entries up to `index`.
    pub fn acknowledge(&mut self, from: ReplicaId, index: u64) {
        let msg_type = MessageType::MsgAppendResponse;
        let term = self.term();
        _ = self.node.step(Message { msg_type, from, term, index, ..Message::default() });
    }

    /// Membership changes take effect when they are applied, so a candidate must have applied all it can.
    fn may_campaign(&self) -> bool {
        self.node.raft.raft_log.applied == self.commit()
            && self.node.raft.raft_log.persisted == self.last().index
            && self.unsynced.is_empty()
    }

    pub fn has_takeover_request(&self) -> bool {
        self.takeover.is_some()
    }

    /// Starts an election without a timeout, if this is the only voter or the leader has asked for one.
    pub fn take_over(&mut self) {
        if self.is_leader() || !self.may_campaign() {
            return;
        }
        if let Some(request) = self.takeover.take() {
            _ = self.node.step(request);
        } else if self.members.has_quorum(|replica| replica == self.id()) {
            _ = self.node.campaign();
        }
    }

    /// On the leader: whether a quorum has responded since this last returned true.
    fn take_quorum_responses(&mut self) -> bool {
        let id = self.id();
        let progress = self.node.raft.mut_prs();
        let has_responded =
            |replica| replica == id || progress.get(replica).is_some_and(|it| it.recent_active);
        self.members.has_quorum(has_responded) && progress.quorum_recently_active(id)
    }

    /// Advances Raft's timers by one tick. The replica campaigns only if `is_eligible`.
    pub fn tick(&mut self, is_eligible: bool, random: u64) {
        self.ticks += 1;
        if self.leader().is_some() {
            self.last_led_term = self.term();
        }
        let is_heard = self.leader().is_none() || self.accepts_proposals() && self.take_quorum_responses();
        self.silent_ticks = if is_heard { 0 } else { self.silent_ticks + 1 };
        let may_campaign = is_eligible && self.may_campaign();
        let raft = &mut self.node.raft;
        if raft.lead_transferee.is_some() {
            // A transfer may take two election timeouts.
            raft.election_elapsed = raft.election_elapsed.saturating_sub((self.ticks % 2) as usize);
        } else if raft.state == StateRole::Leader {
            // The caller decides from `silent_ticks` when a leader steps down.
            raft.election_elapsed = 0;
        } else if !may_campaign {
            raft.election_elapsed = (raft.election_elapsed + 1).min(ELECTION_TICKS);
            return;
        }
        // The library would draw the timeout from an unseeded generator. Drawing at each tick from the values
        // that have not passed yet gives the same uniform distribution.
        let timeout_min =
            ELECTION_TICKS << (raft.term - self.last_led_term).saturating_sub(1).min(DOUBLINGS_MAX);
        let from = (raft.election_elapsed + 1).clamp(timeout_min, 2 * timeout_min - 1);
        raft.set_randomized_election_timeout(from + random as usize % (2 * timeout_min - from));
        self.node.tick();
    }

    pub fn propose(&mut self, commands: Bytes) {
        let (msg_type, from) = (MessageType::MsgPropose, self.node.raft.id);
        let entries = vec![Entry { data: commands, ..Entry::default() }].into();
        self.node
            .step(Message { msg_type, from, entries, ..Message::default() })
            .expect("this leader takes proposals");
    }

    /// Starts a round of Raft's ReadIndex. `confirmed_round` is set to `round` once a quorum has responded.
    pub fn confirm_leadership(&mut self, round: u64) {
        self.node.read_index(round.to_le_bytes().into());
    }

    pub fn transfer(&mut self, to: ReplicaId) {
        self.node.transfer_leader(to);
    }

    /// Switches to an applied configuration. A follower may skip some, so all go through a joint one.
    pub fn set_members(&mut self, members: &Members) {
        if self.members.is_joint() {
            self.leave_joint();
        }
        if members.is_joint() && members.outgoing != self.members.voters {
            self.enter_joint(&Members { voters: members.outgoing.clone(), ..Members::default() });
            self.leave_joint();
        }
        self.enter_joint(members);
        if !members.is_joint() {
            self.leave_joint();
        }
        // An outgoing voter can be elected and then commit its own removal. The library would keep it
        // as the leader.
        if self.is_leader() && !self.node.raft.promotable() {
            self.follow(self.term(), 0);
        }
    }

    fn enter_joint(&mut self, next: &Members) {
        let change = |(node_id, _)| {
            let change_type = if next.voters.contains_key(&node_id) {
                ConfChangeType::AddNode
            } else if next.learners.contains_key(&node_id) {
                ConfChangeType::AddLearnerNode
            } else {
                ConfChangeType::RemoveNode
            };
            ConfChangeSingle { change_type, node_id, ..ConfChangeSingle::default() }
        };
        let all: std::collections::BTreeMap<_, _> = self.members.all().chain(next.all()).collect();
        let transition = ConfChangeTransition::Explicit;
        let changes = all.into_iter().map(change).collect();
        self.node
            .apply_conf_change(&ConfChangeV2 { transition, changes, ..ConfChangeV2::default() })
            .expect("the members are valid");
        self.members = next.clone();
    }

    fn leave_joint(&mut self) {
        self.node.apply_conf_change(&ConfChangeV2::default()).expect("the configuration is joint");
    }

    /// Passes new state to the journal, and sends the messages whose state is synced.
    pub fn exchange(
        &mut self,
        journal: &mut impl Journal,
        now: u64,
        mut send: impl FnMut(&Members, RaftMessage<'_>),
    ) {
        loop {
            let is_synced =
                |step: &Unsynced| journal.synced_vote() >= step.vote && journal.has_synced(step.index);
            let messages = if self.node.has_ready() {
                self.take_ready(journal, now)
            } else if self.unsynced.front().is_some_and(is_synced)
                && let Some(step) = self.unsynced.pop_front()
            {
                self.node.on_persist_ready(step.number);
                step.messages
            } else {
                return;
            };
            for message in messages.iter().filter_map(to_wire) {
                send(&self.members, message);
            }
        }
    }

    /// Passes Raft's next `Ready` to the journal. Returns the messages that need not wait for the disk.
    fn take_ready(&mut self, journal: &mut impl Journal, now: u64) -> Vec<Message> {
        let mut ready = self.node.ready();
        let state = self.hard_state();
        let index = self.last().index;
        for entry in ready.take_entries() {
            journal.append(Point { term: entry.term, index: entry.index }, &entry.data);
            self.node.mut_store().append(entry);
        }
        journal.set_hard_state(state);
        // If the log was truncated, earlier steps must not wait for entries that no longer exist.
        for step in self.unsynced.iter_mut().rev().take_while(|step| step.index > index) {
            step.index = index;
        }
        if let Some(round) = ready.read_states().last().and_then(|read| read.request_ctx.first_chunk()) {
            self.confirmed_round = u64::from_le_bytes(*round);
        }
        let vote = (state.term, state.vote);
        let is_leader = self.is_leader();
        // A heartbeat response does not depend on the log, so a slow disk does not depose the leader.
        let can_send_now = |message: &mut Message| {
            journal.synced_vote() == vote
                && (is_leader || message.msg_type == MessageType::MsgHeartbeatResponse)
        };
        let mut messages = if is_leader { ready.take_messages() } else { ready.take_persisted_messages() };
        let sendable = messages.extract_if(.., can_send_now).collect();
        // A step that adds nothing to wait for is merged into the previous one.
        match self.unsynced.back_mut() {
            Some(last) if last.vote == vote && last.index == index && messages.is_empty() => {
                last.number = ready.number();
            }
            _ => self.unsynced.push_back(Unsynced {
                number: ready.number(),
                vote,
                index,
                since: now,
                messages,
            }),
        }
        self.node.advance_append_async(ready);
        sendable
    }

    pub fn set_applied(&mut self, index: u64) {
        self.node.advance_apply_to(index.min(self.node.raft.raft_log.persisted));
    }

    /// Drops applied entries: those up to `unneeded`, and those up to `pinned` while the tail is too long.
    pub fn compact(&mut self, unneeded: u64, pinned: u64, bytes_max: usize) {
        let last = pinned.min(self.node.raft.raft_log.applied);
        self.node.mut_store().drop_while(|tail| {
            let is_too_long = tail.bytes > bytes_max || tail.entries.len() > TAIL_ENTRIES_MAX;
            tail.start.index < last && (tail.start.index < unneeded || is_too_long)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::node::NodeId;

    /// Replica 1, with entry 1 applied and entry 2 not known to be committed.
    fn replica(voters: &[u64]) -> Consensus {
        let voters = voters.iter().map(|&id| (id, NodeId(id))).collect();
        let members = Members { voters, ..Members::default() };
        let state = HardState { term: 1, vote: 0, commit: 1 };
        Consensus::new(1, false, members, state, Point { term: 1, index: 1 }, [(1, &[][..])].into_iter())
    }

    #[test]
    fn a_leader_that_applies_its_own_removal_steps_down() {
        let mut consensus = replica(&[1]);
        consensus.take_over();
        assert!(consensus.is_leader());
        consensus.set_members(&Members::only(2, NodeId(2)));
        assert!(!consensus.is_leader());
    }

    #[test]
    fn a_candidate_that_learns_of_an_unapplied_commit_ends_its_campaign() {
        let mut consensus = replica(&[1, 2, 3]);
        for _ in 0..ELECTION_TICKS {
            consensus.tick(true, 0);
        }
        assert_eq!(consensus.node.raft.state, StateRole::PreCandidate);
        let msg_type = MessageType::MsgRequestPreVoteResponse;
        let refusal = Message {
            msg_type,
            from: 2,
            to: 1,
            term: 1,
            reject: true,
            commit: 2,
            commit_term: 1,
            ..Message::default()
        };
        consensus.step(&to_wire(&refusal).expect("a known kind"));
        assert_eq!((consensus.commit(), consensus.node.raft.state), (2, StateRole::Follower));
    }
}
