//! Carries the outcome of a durable job to the stream and the subscribers of its result subject.

use super::envelope::{ADMINISTRATOR, Envelope, Output};
use super::host::{Scope, ShardHost};
use crate::base::ids::{AccountId, ConnectionId, PublisherId, StreamTarget};
use crate::budget::steps::{MEMBER_STEPS, steps_of, steps_of_text};
use crate::bus::links::remote_streams::Location;
use crate::bus::stream_blocks::asker_of;
use crate::cluster::link::LinkId;
use crate::message::origin::Requester;
use crate::message::{HeaderOptions, Message, Payload, Publication};
use ringbolt_protocol::subject::matches;
use ringbolt_streams::codes::{ACCOUNT_FULL, texts};
use ringbolt_streams::group_protocol::{
    GROUP_CONSUMER, GROUP_REQUESTS, GroupRequest, OUTCOME_REPLIES, REMOTE_OUTCOME_REPLIES, StoreAnswer,
};
use ringbolt_streams::{Address, Asker, Content, Incoming, Outgoing, Response, StreamId, Streams};
use serde_json::Value;
use std::cell::OnceCell;

/// A publish acknowledgement is much shorter.
const ANSWER_BYTES_MAX: usize = 4 << 10;

fn store_answer(content: Content<'_>) -> StoreAnswer {
    match content {
        Content::PubAck { sequence: 0, duplicate: true, .. } => StoreAnswer::Preceded,
        Content::PubAck { .. } | Content::Response(Response { status: 0, .. }) => StoreAnswer::Stored,
        Content::Response(Response { status, error, description, .. }) => {
            // Unlike other errors with status 400, that of a full account can pass.
            if status == 400 && error != ACCOUNT_FULL || description == texts::MESSAGE_TOO_LARGE {
                StoreAnswer::Refused(description.to_owned())
            } else {
                StoreAnswer::Unavailable(description.to_owned())
            }
        }
        _ => StoreAnswer::Unavailable("the stream does not answer".to_owned()),
    }
}

/// Reads the publish acknowledgement of a stream in another cluster.
fn remote_store_answer(body: &[u8]) -> StoreAnswer {
    let ack: Value = serde_json::from_slice(body).unwrap_or_default();
    let error = &ack["error"];
    let number = |name: &str| error[name].as_u64().unwrap_or(500) as u16;
    store_answer(match (error["description"].as_str(), ack["seq"].as_u64()) {
        (Some(description), _) => Content::Response(Response {
            status: number("code"),
            error: number("err_code"),
            description,
            ..Response::default()
        }),
        (None, Some(sequence)) => {
            Content::PubAck { stream: "", sequence, duplicate: ack["duplicate"] == true }
        }
        (None, None) => Content::NoResponders,
    })
}

impl ShardHost<'_, '_> {
    /// The stream that stores a subject. Every shard of every node routes to all streams.
    fn stream_of(&mut self, account: &str, subject: &str) -> Option<StreamId> {
        let account = *self.state.accounts.get(account)?;
        if !self.match_subject(account, subject) {
            return None;
        }
        self.state.match_set.streams().iter().find_map(|target| match *target {
            StreamTarget::Stream(id) => Some(id),
            StreamTarget::Api | StreamTarget::Inbox(_) => None,
        })
    }

    /// The other cluster whose stream stores a subject, also while it is unreachable.
    fn cluster_of(&mut self, account: &str, subject: &str) -> Option<Location> {
        let links = Some(&self.bus.sinks.links).filter(|links| !links.remote_streams.is_empty())?;
        self.turn.charge(MEMBER_STEPS + steps_of_text(subject.len()));
        let near = links.remote_streams.near(account, subject).inspect(|_| self.turn.charge(1));
        links.locate(near.filter(|(key, _)| key.is_subject() && matches(&key.pattern, subject)))
    }

    fn server_asker(&self) -> Asker {
        asker_of(PublisherId { shard: self.bus.sinks.own, connection: ADMINISTRATOR })
    }

    pub fn send_outcome_to_stream(&mut self, outcome: Incoming<'_>) -> bool {
        // Subjects lead to no stream until their account is loaded. The group's timer tries again.
        let account = self.state.accounts.get(outcome.account);
        let Some(&account) = account.filter(|&&account| self.bus.accounts.has(account)) else { return true };
        let ticket = outcome.asker.correlation_id;
        if let Some(id) = self.stream_of(outcome.account, outcome.subject) {
            let asker = Asker { correlation_id: ticket, ..self.server_asker() };
            let envelope = Envelope::Incoming(StreamTarget::Stream(id), Incoming { asker, ..outcome });
            self.send_envelope(id.shard(self.bus.limits().shards as u16), &envelope);
            return true;
        }
        let job = &outcome.reply[OUTCOME_REPLIES.len()..];
        match self.cluster_of(outcome.account, outcome.subject) {
            None => return false,
            Some(Location::Gateway(link)) => self.send_outcome_to_cluster(link.id, (account, job), outcome),
            Some(Location::Unreachable(cluster)) => {
                let answer = StoreAnswer::Unavailable(format!("cluster {cluster:?} is unreachable"));
                self.answer_group(None, (outcome.account, job), ticket, answer);
            }
        }
        true
    }

    /// Nobody subscribes to the reply subject. The answer returns as a private one, or from nats-server by
    /// the gateway's prefix.
    fn send_outcome_to_cluster(
        &mut self,
        gateway: LinkId,
        (account, job): (AccountId, &str),
        outcome: Incoming<'_>,
    ) {
        let Some(prefix) = self.bus.sinks.links.reply_prefix else { return };
        let reply =
            format!("{}{REMOTE_OUTCOME_REPLIES}{}.{job}", prefix.text(), outcome.asker.correlation_id);
        let whole = [outcome.headers, outcome.payload].concat();
        self.turn.charge(steps_of(2 * whole.len()));
        let publication = &Publication {
            publisher: PublisherId { shard: self.bus.sinks.own, connection: ConnectionId::NOBODY },
            account,
            reply: Some(reply.as_bytes()),
            header_options: &HeaderOptions { requester: Requester::PUBLISHER, ..HeaderOptions::PLAIN },
            header_bytes: outcome.headers.len() as u32,
            payload: Payload::Copied(&whole),
            ..Publication::EMPTY
        };
        self.bus.send_outcome(gateway, &Message { subject: outcome.subject, publication }, self.turn);
    }

    pub fn send_outcome_to_subscribers(&mut self, to: Address<'_>, message: Outgoing<'_>) {
        let output = Output { to, message, content: Content::Response(Response::default()) };
        let is_stored = self.stream_of(to.account, to.subject).is_some()
            || self.cluster_of(to.account, to.subject).is_some();
        let Some(found) = self.resolve(to) else { return };
        if !is_stored {
            return self.route_output(found, &output);
        }
        let match_set = &self.state.match_set;
        let has_groups = !match_set.groups.is_empty() || match_set.peers.has_groups();
        if has_groups || self.bus.accounts.is_exported(found.account, &*found.subject) {
            let options = HeaderOptions { is_stored, ..output.header_options(true) };
            self.bus.publish_as_server(to.subject, &output.publication(found.account, &options), self.turn);
        } else {
            self.fan_out(&found, &output, &OnceCell::new(), Scope::AllShards);
        }
    }

    /// Returns a stream's answer to the group whose outcome it concerns, which this shard leads.
    pub fn on_outcome_answer(&mut self, Output { to, content, .. }: &Output<'_>, ticket: u64) {
        let job = &to.subject[OUTCOME_REPLIES.len()..];
        self.answer_group(None, (to.account, job), ticket, store_answer(*content));
    }

    /// Handles the answer of a stream in another cluster, which arrives on any shard of any node. `address`
    /// is its subject after [`REMOTE_OUTCOME_REPLIES`].
    pub fn on_remote_outcome_answer(
        &mut self,
        (account, address): (&str, &str),
        body: &[u8],
        streams: &Streams,
    ) {
        let parts = address.split_once('.').filter(|_| body.len() <= ANSWER_BYTES_MAX);
        let Some((Ok(ticket), job)) = parts.map(|(ticket, job)| (ticket.parse(), job)) else { return };
        self.turn.charge(steps_of_text(8 * body.len()));
        self.answer_group(Some(streams), (account, job), ticket, remote_store_answer(body));
    }

    /// `job` is `STREAM.SEQUENCE`. `streams` is needed if this shard may not be that of the job's group.
    fn answer_group(
        &mut self,
        streams: Option<&Streams>,
        (account, job): (&str, &str),
        ticket: u64,
        answer: StoreAnswer,
    ) {
        let Some((stream, Ok(sequence))) =
            job.split_once('.').map(|(stream, sequence)| (stream, sequence.parse()))
        else {
            return;
        };
        let request = GroupRequest::Outcome { sequence, ticket, answer };
        let incoming = Incoming {
            account,
            asker: self.server_asker(),
            subject: &format!("{GROUP_REQUESTS}{stream}.{GROUP_CONSUMER}"),
            reply: "",
            headers: b"",
            payload: &postcard::to_io(&request, Vec::new()).expect("writing to a vector cannot fail"),
        };
        let shard = streams.map_or(self.bus.sinks.own, |streams| streams.shard_of(account, incoming.subject));
        self.send_envelope(shard, &Envelope::Incoming(StreamTarget::Api, incoming));
    }
}
