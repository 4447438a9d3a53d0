//! Publishes the results of jobs in ack groups, and marks the messages whose result only their publisher may
//! receive. `message::result_address` gives the reasons.

use super::Bus;
use super::fan_out::FanOut;
use super::links::outbound::Relay;
use super::tracing::recording::Rewritten;
use crate::ack_groups::acks::AckSender;
use crate::base::ids::{AccountId, PublisherId};
use crate::budget::steps::{MEMBER_STEPS, steps_of_rules, steps_of_text};
use crate::event::turn::Turn;
use crate::message::dead_letter_reason::DeadLetterReason;
use crate::message::result_address::{Origin, ResultAddress};
use crate::message::retained::{Task, TaskId};
use crate::message::{HeaderOptions, Message, Payload, Publication};
use crate::router::subjects::SubjectId;
use ringbolt_protocol::headers::{self, ACK, CLASS, DEADLINE, DELIVERIES, ERROR, REASON, RESULT, UNROUTABLE};
use ringbolt_protocol::subject::Subject;
use std::rc::Rc;

/// On a link, this queue name and an [`Origin`] mark a result that only one client may receive.
const PRIVATE_RESULT: &str = "$RB.result ";

/// Headers that are not passed on. Some client libraries copy a request's headers into its response.
const JOB_HEADERS: [(&str, &[u8]); 4] = [(ACK, b""), (RESULT, b""), (DEADLINE, b""), (UNROUTABLE, b"")];

impl Bus {
    /// Publishes a member's result and acknowledges its job. `result.reply` gets the confirmation. If the member
    /// may not respond, the job stays unacknowledged and the error is the subject.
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
            match ack_groups.acknowledgeable(id, sender) {
                Some(task) => task.owes_outcome = false,
                None => {
                    ack_groups.acknowledgeable_move(id, sender).into_iter().for_each(|own| own.result = None)
                }
            }
            let block = result.parts().0;
            let has_job_headers = JOB_HEADERS.iter().any(|(name, _)| headers::find(block, name).is_some());
            let copy = has_job_headers.then(|| Rewritten::new(result, &JOB_HEADERS, turn));
            self.publish_result(&address, &copy.as_ref().map_or(*result, |copy| copy.of(result)), turn);
        }
        self.sinks.acknowledge(sender, id, b"", result.reply, turn);
        Ok(())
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
        self.send_private_result(origin, &subject, result, turn);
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
        if !self.sinks.delivery.is_open(client.connection) || !self.accounts.has(result.account) {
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

/// Copies a message for another account without its result subject and origin, if it has them. They were checked
/// only in the publisher's account.
pub(super) fn without_result_headers(
    publication: &Publication<'_>,
    turn: &mut Turn<'_>,
) -> Option<Rewritten> {
    const LINES: [(&str, &[u8]); 2] = [(RESULT, b""), (headers::PUBLISHER, b"")];
    let has_any = LINES.iter().any(|(name, _)| headers::find(publication.parts().0, name).is_some());
    has_any.then(|| Rewritten::new(publication, &LINES, turn))
}
