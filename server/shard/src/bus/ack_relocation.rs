//! Moves messages of an ack group away from members that fail them, to members on other shards.
//!
//! Within a shard, a retry prefers a member that has not had the message, and waiting messages go to any
//! free member. Relocation gives the same results across shards. It uses the offers of `hand_over`, so one
//! shard holds the message at all times. A message that no shard accepts is delivered locally.

use super::Bus;
use super::ack_exchange::AckExchange;
use super::fan_out::{FanOut, balancing_key};
use super::sinks::Sinks;
use crate::ack_groups::hand_over::{STEPS_AT_ONCE, Taker};
use crate::ack_groups::members::Member;
use crate::ack_groups::offers::Target;
use crate::base::ids::{ConnectionId, Nanos, ShardId, TICK_NANOS};
use crate::budget::steps::RETAIN_STEPS;
use crate::cluster::notes::OfferAnswer;
use crate::event::turn::Turn;
use crate::message::mesh_batch::{Forward, Kind, MeshPublish, Reader, Recipient, Record, Routing};
use crate::message::retained::{Cause, Envelope, State, Task, TaskId};
use crate::message::{HeaderOptions, Message, Publication};
use crate::metrics::Counter;
use crate::router::GroupMatch;
use ringbolt_protocol::subject::Subject;
use serde::{Deserialize, Serialize};
use std::hash::BuildHasher;

/// A group accepts another shard's backlog while fewer of its own messages are waiting.
const BACKLOG_MAX: usize = 256;
/// Ticks for which a retry waits for a busy shard before it is delivered locally.
const POSTPONEMENTS_MAX: u8 = 10;

/// The members that have had a message, on all shards.
type Tried = Vec<(ShardId, ConnectionId)>;

/// The contents of a [`Record::Relocation`].
#[derive(Serialize, Deserialize)]
enum Request {
    /// The message is the next record. The reply is `Taken`, or a [`Record::OfferAnswered`] that declines.
    Offer {
        id: TaskId,
        cause: Cause,
        tried: Tried,
    },
    Taken {
        id: TaskId,
        new_id: TaskId,
    },
    /// A member acknowledged the message after it had moved.
    Acknowledged {
        id: TaskId,
        /// The sender has published the job's outcome.
        has_outcome: bool,
    },
    /// The next record is that member's result. `Acknowledged` follows.
    Result {
        id: TaskId,
    },
}

impl Request {
    fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, Vec::new()).expect("a vector has no size limit")
    }
}

impl AckExchange<'_> {
    /// Offers due retries and backlogs to other shards. Must run before the local members are served.
    #[cold]
    pub fn relocate(&mut self, turn: &mut Turn<'_>) {
        let relocations = &mut self.sinks.ack_groups.relocations;
        let (due, probes) = (std::mem::take(&mut relocations.due), std::mem::take(&mut relocations.probes));
        let steps = (due.len() + probes.len()) * RETAIN_STEPS + self.sinks.delivery.turns.of(STEPS_AT_ONCE);
        let until = turn.left() - steps as i64;
        for id in due {
            self.relocate_task(id, until, turn);
        }
        for key in probes {
            if turn.left() > until
                && let Some(id) = self.sinks.ack_groups.mark_backlog_head(key, turn)
            {
                self.relocate_task(id, until, turn);
            }
        }
    }

    fn relocate_task(&mut self, id: TaskId, until: i64, turn: &mut Turn<'_>) {
        let ack_groups = &mut self.sinks.ack_groups;
        let waiting = ack_groups.tasks.get(&id).filter(|task| task.state == State::Waiting);
        let Some(cause) = waiting.and_then(|task| task.relocation) else { return };
        let mut task = ack_groups.tasks.remove(&id).expect("the task was just found");
        let taker = if !ack_groups.accepts_acks || self.sinks.is_alone() || !self.accounts.has(task.account) {
            Taker::Nobody
        } else if turn.left() > until {
            self.offer_relocation(id, &task, cause, turn)
        } else {
            Taker::Later
        };
        let is_postponed =
            taker == Taker::Later && cause == Cause::Retry && task.postponements < POSTPONEMENTS_MAX;
        if is_postponed {
            task.postponements += 1;
        } else if !matches!(taker, Taker::Elsewhere(_)) {
            task.set_relocation(None);
        }
        let ack_groups = &mut self.sinks.ack_groups;
        ack_groups.tasks.insert(id, task);
        if let Taker::Elsewhere(target) = taker {
            ack_groups.offered(id, target);
        } else if is_postponed {
            ack_groups.detach(id);
            ack_groups.rest(id, Nanos(turn.now.0 + TICK_NANOS));
        }
    }

    fn offer_relocation(&mut self, id: TaskId, task: &Task, cause: Cause, turn: &mut Turn<'_>) -> Taker {
        turn.charge(RETAIN_STEPS);
        let Sinks { ack_groups, delivery, limits, seed, .. } = &mut *self.sinks;
        let group = &ack_groups.groups[task.group];
        let is_suitable = |member: &Member| {
            !member.is_failing() && (cause == Cause::Backlog || !task.tried.contains(&member.connection))
        };
        // `hand_over` moves the messages that no local member may receive.
        if group.has_member(task.envelope(), is_suitable, delivery, turn)
            || group.is_stranded(task, delivery, turn)
        {
            return Taker::Nobody;
        }
        let namespace = self.accounts.namespace(task.account);
        let subject = namespace.subjects.resolve(Subject::trusted(&task.subject));
        let (_, subject_hash, match_set) = namespace.match_set(subject);
        turn.charge(match_set.walk_steps());
        let Some(members) = match_set.group(&group.name) else { return Taker::Nobody };
        let is_untried = |shard| task.tried_elsewhere.iter().all(|&(other, _)| other != shard);
        let header_options = task.header_options();
        let publication = task.publication(&header_options, task.content(limits), task.header_bytes);
        // All messages of one key move to the same shard.
        let home = balancing_key(members, &publication, turn).and_then(|key| {
            let is_eligible =
                |shard| is_untried(shard) && !task.was_declined_by(shard, group.changes_elsewhere);
            let eligible = members.remote.iter().copied().filter(|&(shard, _)| is_eligible(shard));
            GroupMatch::home_among(eligible, &seed.digest(), seed.digest().hash_one(key))
        });
        let is_preferred = |shard| home.map_or_else(|| is_untried(shard), |home| home == shard);
        let taker = ack_groups.taker(members, (task, group.changes_elsewhere), is_preferred, turn);
        if taker == Taker::Nobody {
            let publication = &Publication { deliveries: task.attempts, ..publication };
            let message = Message { subject: &task.subject, publication };
            let mut fan_out = FanOut { sinks: self.sinks, subject_hash, hops: 0, foreign: false };
            return fan_out.offer_to_peer(
                (match_set, &members.name),
                (id, task, Some(cause)),
                &message,
                turn,
            );
        }
        let Taker::Elsewhere(Target::Shard(shard)) = taker else { return taker };
        if self.sinks.offer_to_shard(shard, (id, task), cause, turn) { taker } else { Taker::Later }
    }

    /// Takes an offered message if a local member is likely to process it. Returns its new id.
    pub(super) fn adopt(
        &mut self,
        offer: MeshPublish<'_>,
        cause: Cause,
        tried: Tried,
        turn: &mut Turn<'_>,
    ) -> Result<TaskId, OfferAnswer> {
        let Sinks { ack_groups, delivery, own, .. } = &*self.sinks;
        let account = offer.publication.account;
        let refusal = if cause == Cause::Idle { OfferAnswer::Busy } else { OfferAnswer::Unwanted };
        let key = offer.way.group().and_then(|name| ack_groups.names.get(&(account, name.into())));
        let &key = key.filter(|_| ack_groups.accepts_acks && self.accounts.has(account)).ok_or(refusal)?;
        let headers = &offer.publication.payload.bytes()[..offer.publication.header_bytes as usize];
        let header_options = &HeaderOptions::read(headers, self.identity.unix_epoch_nanos);
        let subject = str::from_utf8(offer.subject).expect("another shard validated the subject");
        let message = Message { subject, publication: &Publication { header_options, ..offer.publication } };
        let is_suitable = |member: &Member| {
            !member.is_failing() || cause == Cause::Retry && !tried.contains(&(*own, member.connection))
        };
        let group = &ack_groups.groups[key];
        if cause != Cause::Idle
            && !group.has_member(Envelope::of(&message, true), is_suitable, delivery, turn)
            || cause == Cause::Backlog && group.waiting() >= BACKLOG_MAX
        {
            return Err(OfferAnswer::Unwanted);
        }
        let (here, elsewhere): (Tried, Tried) = tried.into_iter().partition(|(shard, _)| shard == own);
        let mut task = Task::of(&message, key, turn.now);
        task.tried = here.into_iter().map(|(_, connection)| connection).collect();
        task.tried_elsewhere = elsewhere.into();
        if cause == Cause::Idle {
            return self.sinks.take_over_for_idle(task, turn);
        }
        self.sinks.take_over(task, turn).ok_or(OfferAnswer::Full)
    }
}

impl Bus {
    /// Handles a [`Record::Relocation`] from another shard.
    #[cold]
    #[inline(never)]
    pub fn receive_relocation(
        &mut self,
        from: ShardId,
        bytes: &[u8],
        reader: &mut Reader<'_>,
        turn: &mut Turn<'_>,
    ) {
        turn.charge(RETAIN_STEPS);
        match postcard::from_bytes(bytes).expect("another shard encoded the request") {
            Request::Offer { id, cause, tried } => {
                debug_assert_eq!(reader.kind(), Some(Kind::Message));
                match self.ack_exchange().adopt(reader.message(), cause, tried, turn) {
                    Ok(new_id) => self.sinks.send_request(from, &Request::Taken { id, new_id }, turn),
                    Err(answer) => {
                        self.sinks.mesh.push(from, &Record::OfferAnswered { number: id, answer }, turn);
                    }
                }
            }
            Request::Taken { id, new_id } => {
                let Sinks { ack_groups, limits, .. } = &mut self.sinks;
                match ack_groups.tasks.get(&id) {
                    Some(task) => ack_groups.relocations.record_move(id, task, (from, new_id), limits),
                    None => self.sinks.forward_ack((from, new_id), true, turn),
                }
                self.sinks.ack_groups.offer_answered(Target::Shard(from), id, OfferAnswer::Taken);
            }
            Request::Acknowledged { id, has_outcome } => match self.sinks.ack_groups.finish(id) {
                Some(task) if task.owes_outcome && !has_outcome => {
                    task.result_address().inspect(|address| self.publish_empty_result(address, turn));
                }
                Some(_) => {}
                None => {
                    if let Some(next) = self.sinks.ack_groups.relocations.take_move(id) {
                        self.sinks.forward_ack(next, has_outcome, turn);
                    }
                }
            },
            Request::Result { id } => _ = self.take_result(id, &reader.message().publication, turn),
        }
    }
}

impl Sinks {
    /// Offers a message with its history. Returns whether the link had space.
    pub(super) fn offer_to_shard(
        &mut self,
        shard: ShardId,
        (id, task): (TaskId, &Task),
        cause: Cause,
        turn: &mut Turn<'_>,
    ) -> bool {
        let tried_here = task.tried.iter().map(|&connection| (self.own, connection));
        let tried = tried_here.chain(task.tried_elsewhere.iter().copied()).collect();
        let record = Record::Relocation { bytes: &Request::Offer { id, cause, tried }.encode() };
        let header_options = task.header_options();
        let publication = task.publication(&header_options, task.content(&self.limits), task.header_bytes);
        let publication = &Publication { deliveries: task.attempts, ..publication };
        // The receiver finds the group by its name, and so needs no hash of the subject.
        let recipient = Some(Recipient::Group(&self.ack_groups.groups[task.group].name));
        let way = Routing { subject_hash: 0, plain: false, recipient, hops: 0 };
        let offer = Forward { message: &Message { subject: &task.subject, publication }, way };
        self.mesh.offer(shard, &record, &offer, turn)
    }

    /// Takes a message only if a member can receive it at once.
    fn take_over_for_idle(&mut self, task: Task, turn: &mut Turn<'_>) -> Result<TaskId, OfferAnswer> {
        let key = task.group;
        let has_slot = self.ack_groups.groups[key].has_slot_for(&task, &self.delivery, turn);
        if has_slot && let Some(id) = self.take_over(task, turn) {
            turn.counters.add(Counter::WorkHandOvers, 1);
            return Ok(id);
        }
        // The sender offers the message again after the next announcement, so a change must cause one.
        let reviews = &mut self.ack_groups.groups[key].reviews;
        if has_slot {
            reviews.was_full = true;
            self.ack_groups.watch(key);
            return Err(OfferAnswer::Full);
        }
        reviews.has_declined = true;
        self.ack_groups.review(key);
        Err(OfferAnswer::Busy)
    }

    fn send_request(&mut self, shard: ShardId, request: &Request, turn: &mut Turn<'_>) {
        self.mesh.push(shard, &Record::Relocation { bytes: &request.encode() }, turn);
    }

    /// Passes an acknowledgement on to the shard that the message has moved to.
    pub(super) fn forward_ack(
        &mut self,
        (shard, id): (ShardId, TaskId),
        has_outcome: bool,
        turn: &mut Turn<'_>,
    ) {
        self.send_request(shard, &Request::Acknowledged { id, has_outcome }, turn);
    }

    /// Sends a result after its job, if that has moved. Returns false if the link had no space.
    pub(super) fn forward_result(
        &mut self,
        id: TaskId,
        result: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let Some((shard, id)) = self.ack_groups.relocations.find_move(id).map(|moved| moved.to) else {
            return true;
        };
        let record = Record::Relocation { bytes: &Request::Result { id }.encode() };
        let message = &Message { subject: "", publication: &Publication { reply: None, ..*result } };
        let way = Routing { subject_hash: 0, plain: true, recipient: None, hops: 0 };
        self.mesh.offer(shard, &record, &Forward { message, way }, turn)
    }
}
