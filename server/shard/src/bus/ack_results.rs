//! Publishes the results of jobs in ack groups, and marks the messages whose result only their publisher may
//! receive. `message::result_address` gives the reasons.

use super::Bus;
use super::fan_out::FanOut;
use super::links::outbound::Relay;
use super::tracing::recording::Rewritten;
use crate::ack_groups::acks::AckSender;
use crate::base::ids::{AccountId, PublisherId};
use crate::budget::steps::{MEMBER_STEPS, steps_of, steps_of_rules, steps_of_text};
use crate::cluster::link::Place;
use crate::event::turn::Turn;
use crate::message::dead_letter_reason::DeadLetterReason;
use crate::message::result_address::{Origin, ResultAddress};
use crate::message::retained::{Task, TaskId};
use crate::message::{HeaderOptions, Message, Payload, Publication};
use crate::router::PeerInterest;
use crate::router::subjects::SubjectId;
use ringbolt_protocol::headers::{self, CLASS, DELIVERIES, ERROR, REASON, RESULT};
use ringbolt_protocol::subject::Subject;
use ringbolt_streams::without_headers;
use smallvec::SmallVec;
use std::rc::Rc;

/// On a link, this queue name and an [`Origin`] mark a result that only one client may receive.
const PRIVATE_RESULT: &str = "$RB.result ";

/// Headers that are not passed on. Some client libraries copy a request's headers into its response.
const JOB_HEADERS: [&str; 4] =
    ["Ringbolt-Ack:", "Ringbolt-Result:", "Ringbolt-Deadline:", "Ringbolt-Unroutable:"];

impl Bus {
    /// Publishes a member's result and acknowledges its job. `result.reply` gets the confirmation. If the
    /// member may not respond, the job stays unacknowledged and the error is the subject.
    #[cold]
    pub fn submit_result(
        &mut self,
        id: TaskId,
        sender: AckSender<'_>,
        result: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Box<str>> {
        let ack_groups = &mut self.sinks.ack_groups;
        let address = match ack_groups.acknowledgeable(id, sender) {
            Some(task) => task.result_address(),
            None => ack_groups.acknowledgeable_move(id, sender).and_then(|moved| moved.result.clone()),
        };
        if let Some(address) = address {
            let is_denied = sender.2.is_some_and(|permissions| {
                turn.charge(steps_of_rules(permissions.publish.count(), address.subject.len()));
                permissions.responses.is_none() && !permissions.may_publish(&address.subject)
            });
            if is_denied && !address.is_named {
                return Err(address.subject);
            }
            if !self.take_result(id, result, turn) {
                return Ok(());
            }
        }
        self.sinks.acknowledge(sender, id, b"", result.reply, turn);
        Ok(())
    }

    /// Publishes the result of a job that is about to end, or sends it after a job that has moved. Only the
    /// shard that has the job can tell whether this result is the first. Returns false if the result was
    /// dropped for lack of space, so that the job must go on.
    pub(super) fn take_result(&mut self, id: TaskId, result: &Publication<'_>, turn: &mut Turn<'_>) -> bool {
        let Some(task) = self.sinks.ack_groups.tasks.get_mut(&id) else {
            return self.sinks.forward_result(id, result, turn);
        };
        let Some(address) = task.result_address() else { return true };
        task.owes_outcome = false;
        let (block, body) = result.parts();
        // The member needs no permission for a named subject, and so must not command the stream there.
        let stream_headers = address.is_named.then_some("Nats-");
        let names: SmallVec<[&str; 5]> = JOB_HEADERS.into_iter().chain(stream_headers).collect();
        let mut whole = if block.is_empty() { Vec::new() } else { without_headers(block, &names) };
        if whole.len() == block.len() {
            self.publish_result(&address, result, turn);
            return true;
        }
        let header_bytes = whole.len() as u32;
        turn.charge(steps_of(body.len()));
        whole.extend_from_slice(body);
        let result = Publication { header_bytes, payload: Payload::Copied(&whole), backing: None, ..*result };
        self.publish_result(&address, &result, turn);
        true
    }

    #[cold]
    pub fn publish_empty_result(&mut self, address: &ResultAddress, turn: &mut Turn<'_>) {
        let publisher = PublisherId { shard: self.sinks.own, ..Publication::EMPTY.publisher };
        self.publish_result(address, &Publication { publisher, ..Publication::EMPTY }, turn);
    }

    /// Reports on the result subject of a job that it has become a dead letter.
    #[cold]
    pub(super) fn publish_failure(&mut self, reason: DeadLetterReason, task: &Task, turn: &mut Turn<'_>) {
        let Some(address) = task.result_address() else { return };
        let deliveries = task.attempts.to_string();
        let lines = [
            (REASON, reason.name().as_bytes()),
            (CLASS, reason.class(task.overload).as_bytes()),
            (DELIVERIES, deliveries.as_bytes()),
            (ERROR, task.error.as_deref().unwrap_or_default().as_bytes()),
        ];
        let mut block = Vec::new();
        headers::with(b"", &lines, &mut block);
        let failure = Publication {
            publisher: PublisherId { shard: self.sinks.own, ..Publication::EMPTY.publisher },
            header_bytes: block.len() as u32,
            payload: Payload::Copied(&block),
            ..Publication::EMPTY
        };
        self.publish_result(&address, &failure, turn);
    }

    fn publish_result(&mut self, address: &ResultAddress, result: &Publication<'_>, turn: &mut Turn<'_>) {
        turn.charge(MEMBER_STEPS + steps_of_text(address.subject.len() + result.header_bytes as usize));
        let Some(namespace) = self.accounts.known_namespace(address.account) else { return };
        let header_options = &HeaderOptions::read(result.parts().0, self.identity.unix_epoch_nanos);
        let result = &Publication {
            account: address.account,
            subject: namespace.subjects.resolve(Subject::trusted(&address.subject)),
            correlation_id: address.correlation_id,
            reply: None,
            header_options,
            ..*result
        };
        match address.private_to.as_ref().and_then(|text| Origin::parse(text.as_bytes())) {
            Some(origin) => self.send_private_result(origin, &address.subject, result, turn),
            None => _ = self.publish(result, turn),
        }
    }

    /// Handles a frame from a link if it is a result for one client.
    #[cold]
    pub fn receive_private_result(&mut self, result: &Publication<'_>, turn: &mut Turn<'_>) -> bool {
        let origin = result.source().queues.strip_prefix(PRIVATE_RESULT.as_bytes()).and_then(Origin::parse);
        let Some(origin) = origin else { return false };
        let subject = self.accounts.namespace(result.account).subjects.text(result.subject).to_owned();
        self.send_private_result(origin, &subject, &Publication { reply: None, ..*result }, turn);
        true
    }

    /// Sends a result towards the shard of its only receiver.
    fn send_private_result(
        &mut self,
        origin: Origin<'_>,
        subject: &str,
        result: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) {
        let (is_local, PublisherId { shard, connection }) =
            (origin.server_id == self.identity.server_id, origin.client);
        if is_local && shard == self.sinks.own {
            return self.deliver_private_result(origin.client, subject, result, turn);
        }
        let message = &Message { subject, publication: result };
        let (_, subject_hash, match_set) = self.accounts.namespace(result.account).match_set(result.subject);
        let mut fan_out = FanOut { sinks: &mut self.sinks, subject_hash, hops: 0, foreign: false };
        if is_local {
            if usize::from(shard) < fan_out.sinks.limits.shards {
                fan_out.relay((shard, None), &Relay::Result(connection), message, turn);
            }
            return;
        }
        let peers = match_set.peers.of(None).iter();
        let peers = peers.filter(|peer| peer.link.shares_work && result.source().reaches(peer, subject));
        turn.charge(match_set.peers.all().len());
        let mut links: Vec<_> = peers.map(|peer| &peer.link).collect();
        links.dedup_by_key(|link| link.id);
        if let Some(&direct) = links.iter().find(|link| link.server_id == origin.server_id) {
            links = vec![direct];
        }
        let queues = format!("{PRIVATE_RESULT}{origin}");
        for link in links {
            fan_out.send_on(link, queues.as_bytes(), message, turn);
        }
    }

    /// Delivers a result to the subscriptions of one client of this shard, unless that client has gone.
    pub(super) fn deliver_private_result(
        &mut self,
        client: PublisherId,
        subject: &str,
        result: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) {
        // Another server has named the client, and a link would publish the result in its own account.
        let link = self.sinks.links.directory.get(&client);
        let is_foreign = link.is_some_and(|link| link.place != Place::Leaf(result.account));
        if is_foreign || !self.sinks.delivery.is_open(client.connection) || !self.accounts.has(result.account)
        {
            return;
        }
        let is_late = self.requests.tracks(result.account, subject)
            && self.requests.late(result.account, subject, result.correlation_id, turn).is_some();
        if !is_late {
            self.send_to_client(client.connection, subject, result, turn);
        }
    }

    /// Whether a message to this subject may enter an ack group that keeps it in memory, on any server.
    pub fn leads_to_ack_group(
        &mut self,
        account: AccountId,
        subject: SubjectId,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (_, _, match_set) = self.accounts.namespace(account).match_set(subject);
        let ack_groups = &self.sinks.ack_groups;
        // The capacity of a leaf node is known only to its own hub.
        let is_hidden = |peer: &PeerInterest| {
            peer.group.is_some() && peer.origin.is_some() && peer.link.is_route() && peer.link.shares_work
        };
        if match_set.peers.all().iter().any(is_hidden) {
            return true;
        }
        let remote = match_set.peers.all().iter().filter_map(|peer| peer.group.as_ref());
        match_set.groups.iter().map(|group| &group.name).chain(remote).any(|name| {
            turn.charge(2);
            match self.sinks.is_alone() {
                true => ack_groups.names.contains_key(&(account, Box::from(&**name))),
                false => ack_groups.sharing.directory.get(&(account, Rc::clone(name))).is_some(),
            }
        })
    }

    /// Copies a message with the header that identifies its publisher.
    pub fn with_origin(
        &self,
        publication: &Publication<'_>,
        is_private: bool,
        turn: &mut Turn<'_>,
    ) -> Rewritten {
        let origin =
            Origin { server_id: &self.identity.server_id, client: publication.publisher, is_private };
        Rewritten::new(publication, &[(headers::PUBLISHER, origin.to_string().as_bytes())], turn)
    }
}

/// Copies a message for another account without its result subject and origin, if it has them. They were
/// checked only in the publisher's account.
pub(super) fn without_result_headers(
    publication: &Publication<'_>,
    turn: &mut Turn<'_>,
) -> Option<Rewritten> {
    const LINES: [(&str, &[u8]); 2] = [(RESULT, b""), (headers::PUBLISHER, b"")];
    let has_any = LINES.iter().any(|(name, _)| headers::find(publication.parts().0, name).is_some());
    has_any.then(|| Rewritten::new(publication, &LINES, turn))
}
