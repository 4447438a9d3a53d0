//! Admits clients' messages and requests, and passes them to their streams.

use ringbolt_protocol::headers;

use super::catalogue::is_allowed;
use super::state::Engine;
use super::wildcards;
use crate::api::consumer_control::body_of;
use crate::api::requests::Call;
use crate::api::subjects::{RequestKind, Target, Verb};
use crate::api::{restore, unserved};
use crate::base::codes;
use crate::base::error::{Error, NOT_ENABLED};
use crate::base::features::Features;
use crate::base::headers::put;
use crate::cluster::wire::Request;
use crate::context::content::{Content, Status};
use crate::context::host::StreamId;
use crate::context::input::Input;
use crate::context::reply::Client;
use crate::context::turn::Turn;
use crate::stream::state::Stream;

/// The bytes that are admitted in advance for the next messages to the same stream.
const CREDIT_BYTES: usize = 16 << 10;
/// The maximum that a message adds to the log beyond its own bytes.
pub(super) const MESSAGE_OVERHEAD_BYTES: usize = 80;

/// Turns the request that begins a transfer of a restore into a create or an update.
fn prepare(call: &mut Call, turn: &mut Turn<'_>) -> Result<(), Error> {
    if call.kind != restore::BEGIN_KIND {
        return Ok(());
    }
    let (config, step) =
        restore::marked_config(&call.payload, &call.stream, turn.random_name(22), &turn.common.settings)?;
    call.payload = config;
    let network = &turn.common.network;
    // A leader of an earlier version would delete the stream between two transfers.
    Error::new(codes::RESTORE_FAILED, "a staged restore needs a formed cluster whose nodes are all upgraded")
        .when(
            step.is_some() && network.is_enabled && !network.view.features.has(Features::STAGED_RESTORES),
        )?;
    if step.is_some_and(|step| step != restore::Step::Begin) {
        call.verb = Verb::Update;
        call.kind = restore::RESUME_KIND.to_owned();
    }
    Ok(())
}

/// Passes a message to its stream. `admission` is the result of checking the server's and account's limits.
#[inline(always)]
pub(super) fn pass_to_stream(
    stream: &mut Stream,
    input: Input<'_>,
    admission: Result<(), Error>,
    turn: &mut Turn<'_>,
) {
    if wildcards::may_matter(&input) {
        return wildcards::publish(stream, input, admission, turn);
    }
    stream.publish(input, admission, turn);
}

impl Engine {
    /// The fast path for consecutive messages to one stream, which are admitted and counted together. Returns
    /// the stream if its credit covers the message.
    #[inline]
    pub fn use_credit(&mut self, id: StreamId, input: Input<'_>) -> Option<&mut Stream> {
        let (_, credit) =
            self.credit.as_mut().filter(|(credited, _)| *credited == id && !wildcards::may_matter(&input))?;
        *credit = credit.checked_sub(input.bytes() + MESSAGE_OVERHEAD_BYTES)?;
        self.streams.get_mut(&id).map(|(stream, _)| &mut **stream)
    }

    /// Ends the credit, and counts the usage of its stream again.
    pub fn settle_credit(&mut self) {
        if let Some((id, _)) = self.credit.take() {
            self.change(id, |_| ());
        }
    }

    /// Admits a message and passes it to a stream that this shard serves.
    pub fn publish_locally(&mut self, id: StreamId, input: Input<'_>, turn: &mut Turn<'_>) {
        if let Some(stream) = self.use_credit(id, input) {
            return stream.publish(input, Ok(()), turn);
        }
        self.settle_credit();
        if !self.has_stream(id) {
            return no_responders(input, turn);
        }
        let with_credit =
            self.check_capacity(id, input.bytes() + MESSAGE_OVERHEAD_BYTES + CREDIT_BYTES, turn);
        if with_credit.is_ok() {
            self.credit = Some((id, CREDIT_BYTES));
        }
        let admission = with_credit.or_else(|_| self.check_capacity_for(id, input, turn));
        if !turn.host.pauses_publishers() && self.is_backlogged(id, turn.common) {
            self.credit = None;
            turn.slow_down(input.client, input.bytes());
        }
        self.update_and_wake(id, |stream| pass_to_stream(stream, input, admission, turn));
    }

    /// Asks the host to slow a client down if the stream has a backlog of requests, unless the host pauses
    /// clients by itself.
    pub fn throttle_requester(&self, id: StreamId, client: Client, bytes: usize, turn: &mut Turn<'_>) {
        if !turn.host.pauses_publishers() && self.has_request_backlog(id, turn.common) {
            turn.slow_down(client, bytes);
        }
    }

    /// Routes a request: an API call to the catalogue, and any other request to its stream or that stream's
    /// leader.
    pub fn on_request(&mut self, target: Target<'_>, input: Input<'_>, turn: &mut Turn<'_>) {
        let is_clustered = turn.common.network.is_enabled;
        if let RequestKind::Call(Verb::Unsupported, kind) = target.kind {
            let error = unserved::error(target.rest, is_clustered);
            return turn.answer(input.reply().within(input.account), kind, Err(error));
        }
        if let RequestKind::Call(verb, kind) = target.kind {
            let [account, kind, stream, rest] =
                [input.account, kind, target.stream, target.rest].map(str::to_owned);
            let mut call = Call {
                account,
                reply: input.reply(),
                verb,
                kind,
                stream,
                rest,
                payload: body_of(verb, input),
            };
            if !turn.host.pauses_publishers() && self.catalogue.has_backlog(input.account, turn.common) {
                turn.slow_down(input.client, call.bytes());
            }
            let is_enabled = verb == Verb::Operate || is_allowed(&call, turn);
            let checked = Error::new(codes::API_LEVEL_UNSUPPORTED, "JetStream minimum api level required")
                .when(input.is_too_new())
                .and(NOT_ENABLED.when(!is_enabled))
                .and_then(|()| prepare(&mut call, turn))
                .and_then(|()| self.choose_replicas(&mut call, input.headers, turn));
            return match checked {
                Ok(()) if is_clustered => self.take_cluster_call(call, turn),
                Ok(()) => self.catalogue.take(call, turn),
                Err(error) => call.answer(Err(error), turn),
            };
        }
        match self.directory.serving(input.account, target) {
            None if matches!(target.kind, RequestKind::Task) => {
                self.serve_task_request(None, target.rest, input, turn);
            }
            Some(listing) if is_clustered => {
                self.send_to_leader(listing.key.number, Request::Direct(input), turn);
            }
            Some(listing) => self.serve_request(listing.id, target, input, turn),
            None if matches!(target.kind, RequestKind::Backup) => {
                self.backup_request(target.stream, input, turn);
            }
            // The stream may be beyond a leaf connection.
            None if matches!(target.kind, RequestKind::Transfer) => {}
            None => no_responders(input, turn),
        }
    }

    /// Handles an ack, a pull, a direct get, or a backup or transfer request for a stream of this shard.
    pub fn serve_request(&mut self, id: StreamId, target: Target<'_>, input: Input<'_>, turn: &mut Turn<'_>) {
        self.settle_credit();
        turn.common.is_out_of_memory = self.memory_for(input.account, turn).is_exhausted;
        if matches!(target.kind, RequestKind::Backup) {
            return self.backup_request(target.stream, input, turn);
        }
        if matches!(target.kind, RequestKind::Task) {
            return self.serve_task_request(Some(id), target.rest, input, turn);
        }
        if matches!(target.kind, RequestKind::Direct) {
            self.throttle_requester(id, input.client, input.bytes(), turn);
        }
        if matches!(target.kind, RequestKind::Transfer) {
            self.update_and_wake(id, |stream| stream.on_transfer_message(target.rest, input, turn));
            return;
        }
        let is_open = turn.host.allowance(input.account).is_some() && self.has_stream(id);
        if is_open && input.is_too_new() {
            turn.status(input.reply().within(input.account), &Status::new(412, "Required Api Level"));
        } else if !is_open
            || self.update_and_wake(id, |stream| stream.request(target, input, turn)) != Some(true)
        {
            no_responders(input, turn);
        } else if matches!(target.kind, RequestKind::Acknowledge(_)) {
            self.credit = Some((id, 0));
        }
    }
}

/// Replies with status 503, as for a subject without subscribers.
pub fn no_responders(input: Input<'_>, turn: &mut Turn<'_>) {
    turn.compose(input.reply().within(input.account), b"", Content::NoResponders, |out| {
        put(out, format_args!("NATS/1.0 503\r\nNats-Subject: {}\r\n\r\n", headers::one_line(input.subject)));
        out.len()
    });
}
