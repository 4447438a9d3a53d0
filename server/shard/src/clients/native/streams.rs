//! Handles a STREAM frame as the equivalent PUBLISH, with the same permissions, rate limits and refusals.

use super::NativeClient;
use super::stream_requests::{ApiRequest, api_request};
use crate::base::ids::StreamTarget;
use crate::budget::steps::{REFUSAL_STEPS, steps_of_text};
use crate::bus::Bus;
use crate::event::turn::Turn;
use crate::router::MatchSet;
use ringbolt_protocol::command::{Flags, Priority, Publish, SubjectRef};
use ringbolt_protocol::native::control::{RefusalCode, Stream};
use ringbolt_protocol::native::encode;
use ringbolt_protocol::native::header::FrameType;
use ringbolt_protocol::native::streams::{Operation, StreamRequest};
use ringbolt_protocol::subject::Subject;

const TOO_LARGE: (RefusalCode, &str) =
    (RefusalCode::PayloadTooLarge, "the payload exceeds payload_bytes_max");

impl NativeClient {
    #[cold]
    #[inline(never)]
    pub(super) fn stream(&mut self, stream: &Stream<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        if bus.stream_hooks.is_none() {
            return self.violation("streams are not enabled on this server", bus, turn);
        }
        let Some(request) = read(stream) else {
            return self.violation("the STREAM body is not a valid StreamRequest", bus, turn);
        };
        let handled = self
            .translate(&request, stream.correlation_id, bus, turn)
            .and_then(|frame| self.reassembled_frame(&frame, None, bus, turn).or(Err(TOO_LARGE)));
        if let Err(refusal) = handled {
            self.refuse(FrameType::Stream, (stream.correlation_id, 0), refusal, bus, turn);
        }
    }

    /// Whether the streams engine is the only receiver of a request.
    fn reaches_only_streams(&self, subject: &str, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let (account, mut found) = (self.sender.account, MatchSet::default());
        let (Some(namespace), Ok(subject)) =
            (bus.accounts.known_namespace(account), Subject::new(subject.as_bytes()))
        else {
            return false;
        };
        namespace.router.match_into(subject, &mut found);
        turn.charge(found.walk_steps());
        found.streams() == [StreamTarget::Api]
            && found.plain.is_empty()
            && found.remote.is_empty()
            && found.groups.is_empty()
            && found.peers.is_empty()
            && !found.has_rules()
    }

    /// Builds the PUBLISH frame, and registers the inbox for typed answers.
    pub(super) fn translate(
        &self,
        request: &StreamRequest<'_>,
        correlation_id: u64,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<Vec<u8>, (RefusalCode, &'static str)> {
        turn.charge(REFUSAL_STEPS + steps_of_text(request.headers.len() + request.subject.len()));

        let (delivery, flags) = (&bus.sinks.delivery, Flags(request.flags));
        let key =
            delivery.receivers.get(self.sender.id).and_then(|own| own.subscriptions.by_number(request.inbox));
        let inbox = key
            .map(|key| &delivery.subscriptions[key])
            .filter(|inbox| inbox.exact && inbox.details.group.is_none());
        if inbox.is_none() && request.inbox > 0 {
            return Err((
                RefusalCode::UnknownSubscription,
                "the inbox must be a subscription without a wildcard or queue group",
            ));
        }
        let reply = inbox.map(|inbox| inbox.details.pattern.clone());
        let (reply, is_clustered) = (reply.as_deref(), bus.sinks.links.channels.node.is_some());
        let needs_json = |subject: &str| !self.reaches_only_streams(subject, bus, turn);
        let ApiRequest { subject, header_bytes, whole } =
            api_request(request, reply, is_clustered, needs_json)
                .map_err(|text| (RefusalCode::InvalidSubject, text))?;
        if whole.len() > self.advertised.payload_bytes_max as usize {
            return Err(TOO_LARGE);
        }
        if let Some(key) = key {
            let streams = bus.stream_hooks.as_mut().expect("streams are enabled");
            let lane = streams.inboxes.entry(key.index()).or_insert(Priority::Normal);
            if matches!(request.operation, Operation::Replay | Operation::Watch) {
                *lane = flags.priority();
            }
        }
        let publish = Publish {
            flags,
            timestamp_nanos: 0,
            correlation_id,
            subject: SubjectRef::Literal(subject.as_bytes()),
            reply: reply.map(str::as_bytes),
            header_bytes: header_bytes as u32,
            payload: &whole,
        };
        let mut frame = Vec::new();
        encode::publish(&mut frame, &publish);
        Ok(frame)
    }
}

pub(super) fn read<'a>(stream: &Stream<'a>) -> Option<StreamRequest<'a>> {
    StreamRequest::read(stream.body)
        .filter(|request| request.flags < Flags::INTERNED && Flags(request.flags).is_valid())
}
