//! Carries the outcome of a durable job to the stream and the subscribers of its result subject.

use super::envelope::{ADMINISTRATOR, Envelope, Output};
use super::host::{Scope, ShardHost};
use crate::base::ids::{PublisherId, StreamTarget};
use crate::bus::stream_blocks::asker_of;
use ringbolt_streams::group_protocol::{
    GROUP_CONSUMER, GROUP_REQUESTS, GroupRequest, OUTCOME_REPLIES, StoreAnswer,
};
use ringbolt_streams::{Address, Asker, Content, Incoming, Outgoing, Response, StreamId};
use std::cell::OnceCell;

/// The JetStream error of an account that has reached its limits. Unlike others with status 400, it can pass.
const ACCOUNT_FULL: u16 = 10002;

fn store_answer(content: Content<'_>) -> StoreAnswer {
    match content {
        Content::PubAck { sequence: 0, duplicate: true, .. } => StoreAnswer::Preceded,
        Content::PubAck { .. } | Content::Response(Response { status: 0, .. }) => StoreAnswer::Stored,
        Content::Response(Response { status, error, description, .. }) => {
            if status == 400 && error != ACCOUNT_FULL || description == "message too large" {
                StoreAnswer::Refused(description.to_owned())
            } else {
                StoreAnswer::Unavailable(description.to_owned())
            }
        }
        _ => StoreAnswer::Unavailable("the stream does not answer".to_owned()),
    }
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

    fn server_asker(&self) -> Asker {
        asker_of(PublisherId { shard: self.bus.sinks.own, connection: ADMINISTRATOR })
    }

    pub fn send_outcome_to_stream(&mut self, outcome: Incoming<'_>) -> bool {
        // Subjects lead to no stream until their account is loaded. The group's timer tries again.
        let account = self.state.accounts.get(outcome.account);
        if account.is_none_or(|&account| !self.bus.accounts.has(account)) {
            return true;
        }
        let Some(id) = self.stream_of(outcome.account, outcome.subject) else { return false };
        let asker = Asker { correlation_id: outcome.asker.correlation_id, ..self.server_asker() };
        let envelope = Envelope::Incoming(StreamTarget::Stream(id), Incoming { asker, ..outcome });
        self.send_envelope(id.shard(self.bus.limits().shards as u16), &envelope);
        true
    }

    pub fn send_outcome_to_subscribers(&mut self, to: Address<'_>, message: Outgoing<'_>) {
        let output = Output { to, message, content: Content::Response(Response::default()) };
        let is_stored = self.stream_of(to.account, to.subject).is_some();
        let Some(found) = self.resolve(to) else { return };
        if !is_stored {
            return self.route_output(found, &output);
        }
        // A regular publish would store the outcome again.
        let shared = OnceCell::new();
        self.fan_out(&found, &output, &shared, Scope::AllShards);
        for there in self.importers(&found) {
            self.fan_out(&there, &output, &shared, Scope::AllShards);
        }
    }

    /// Returns a stream's answer to the group whose outcome it concerns, which this shard leads.
    pub fn on_outcome_answer(&mut self, Output { to, content, .. }: &Output<'_>, ticket: u64) {
        let job = to.subject.strip_prefix(OUTCOME_REPLIES).and_then(|job| job.split_once('.'));
        let Some((stream, Ok(sequence))) = job.map(|(stream, sequence)| (stream, sequence.parse())) else {
            return;
        };
        let request = GroupRequest::Outcome { sequence, ticket, answer: store_answer(*content) };
        let incoming = Incoming {
            account: to.account,
            asker: self.server_asker(),
            subject: &format!("{GROUP_REQUESTS}{stream}.{GROUP_CONSUMER}"),
            reply: "",
            headers: b"",
            payload: &postcard::to_io(&request, Vec::new()).expect("writing to a vector cannot fail"),
        };
        self.send_envelope(self.bus.sinks.own, &Envelope::Incoming(StreamTarget::Api, incoming));
    }
}
