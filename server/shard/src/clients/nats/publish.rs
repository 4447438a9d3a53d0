//! `PUB` and `HPUB`: the answers to verdicts, and runs, which are checked and matched once.

use super::NatsClient;
use crate::base::reserved;
use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::clients::admission::{Handling, Publisher, Received, Refusal, Rule, Verdict};
use crate::clients::runs::may_be_intercepted;
use crate::clients::sender::Sender;
use crate::delivery::run::Form;
use crate::event::turn::Turn;
use crate::message::{Payload, Publication};
use crate::metrics::Counter;
use crate::router::subjects::SubjectId;
use bytes::Bytes;
use ringbolt_protocol::command::{Publish, SubjectRef};
use ringbolt_protocol::nats::encode::{self, MessageLine};
use ringbolt_protocol::nats::{ParseLimits, fast_header_publish, fast_publish, scan_run};
use ringbolt_protocol::subject::Subject;
use ringbolt_protocol::{headers, swar};

/// `PUB` and a space.
const PUBLISH_BYTES: usize = 4;

impl Publisher for NatsClient {
    #[inline(always)]
    fn sender(&mut self) -> &mut Sender {
        &mut self.sender
    }

    #[inline(never)]
    fn may_be_mapped(&mut self, subject: SubjectRef<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let SubjectRef::Literal(text) = subject else { return false };
        // Such a subject becomes the last one only once it has passed.
        if may_be_intercepted(text) {
            return bus.accounts.is_mapped(self.sender.account, text);
        }
        let Some(subject) = self.look_up(text, bus, turn) else { return false };
        let (_, _, match_set) = bus.accounts.namespace(self.sender.account).match_set(subject);
        turn.charge(match_set.walk_steps());
        self.repeats_subject = !match_set.is_mapped;
        match_set.is_mapped
    }

    #[inline(always)]
    fn resolve(
        &mut self,
        (publish, _): Received<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<SubjectId> {
        let SubjectRef::Literal(text) = publish.subject else { return None };
        if self.options.pedantic && !Subject::relaxed(text).is_ok_and(is_literal) {
            self.error("Invalid Publish Subject", bus, turn);
        }
        Some(self.look_up(text, bus, turn).unwrap_or(SubjectId::NONE))
    }

    #[inline(always)]
    fn answer(
        &mut self,
        verdict: Verdict,
        (publish, backing): Received<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        self.answer_ok(bus, turn);
        let taken = match verdict {
            Verdict::Acknowledged | Verdict::Settled => return,
            Verdict::Admitted(..) if bus.draining => return turn.counters.add(Counter::DropsDraining, 1),
            // A subject with an empty token matches nothing, not even `>`.
            Verdict::Dropped | Verdict::Admitted(SubjectId::NONE, _) => false,
            Verdict::Admitted(subject, handling) => {
                if matches!(handling, Handling::Registry | Handling::Detour(_)) {
                    // Further requests must not be taken for a run.
                    self.last_subject = SubjectId::NONE;
                }
                let publication = &Publication {
                    reply: publish.reply,
                    foreign: bus.sinks.delivery.is_foreign(publish.reply),
                    header_bytes: publish.header_bytes,
                    payload: Payload::Copied(publish.payload),
                    backing,
                    ..self.sender.publication(subject, bus)
                };
                match self.sender.deliver(publication, handling, self.options.echo, bus, turn) {
                    Ok(taken) => taken,
                    Err(refusal) => return self.reject(refusal, publish, bus, turn),
                }
            }
        };
        if !taken && publish.reply.is_some() {
            self.no_responders(publish, bus, turn);
        }
    }

    #[cold]
    #[inline(never)]
    fn reject(
        &mut self,
        Refusal { rule, subject }: Refusal,
        _: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        if rule == Rule::ReservedReply {
            self.sender.deny_publish("Reply", &subject, bus, turn);
            let reply = encode::quoted(&subject);
            self.error(&format!("Permissions Violation for Publish with Reply of {reply}"), bus, turn);
        } else {
            self.sender.deny_publish("Subject", &subject, bus, turn);
            self.send_publish_violation(&subject, bus, turn);
        }
    }
}

impl NatsClient {
    /// One copy of the admission serves all callers.
    #[inline(never)]
    pub(super) fn publish_one(
        &mut self,
        publish: &Publish<'_>,
        backing: Option<&Bytes>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        self.publish((publish, backing), bus, turn);
    }

    /// Whether the client's cache of permitted subjects spares the check of `is_denied`.
    pub(super) fn is_permitted(&mut self, text: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        self.sender.principal.rights.is_none()
            || !may_be_intercepted(text)
                && self.look_up(text, bus, turn).is_some_and(|id| self.sender.may_publish(id, bus, turn))
    }

    /// Resolves a subject, if it is valid in NATS.
    #[inline(always)]
    fn look_up(&mut self, text: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> Option<SubjectId> {
        if self.repeats_subject && self.is_last(text, bus) {
            return Some(self.last_subject);
        }
        turn.charge(steps_of_text(text.len()));
        let found = bus.accounts.namespace(self.sender.account).subjects.resolve_relaxed(text);
        self.repeats_subject = found == Some(self.last_subject);
        self.last_subject = found.unwrap_or(SubjectId::NONE);
        found
    }

    /// Whether this is the client's last subject and its cached id is still valid.
    #[inline(always)]
    fn is_last(&self, text: &[u8], bus: &mut Bus) -> bool {
        bus.accounts.namespace(self.sender.account).subjects.is(self.last_subject, text)
    }

    /// Sends a 503 status if the client enabled no-responders and subscribes to the reply subject.
    #[cold]
    fn no_responders(&mut self, publish: &Publish<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.sender.is_served(publish, bus) {
            return;
        }
        turn.counters.add(Counter::NoResponders, 1);
        // Exclude subscriptions that have just had their last delivery.
        bus.remove_expired(turn);
        let (Some(reply), true) = (publish.reply, self.options.no_responders) else { return };
        let (Ok(subject), SubjectRef::Literal(asked)) = (Subject::relaxed(reply), publish.subject) else {
            return;
        };
        let namespace = bus.accounts.namespace(self.sender.account);
        let reply_id = namespace.subjects.resolve(subject);
        let (_, _, match_set) = namespace.match_set(reply_id);
        let Some(own) = match_set.plain.iter().find(|target| target.slot == self.sender.id.slot) else {
            return;
        };
        let mut block = b"NATS/1.0 503\r\n".to_vec();
        headers::put("Nats-Subject", asked, &mut block);
        block.extend_from_slice(encode::CRLF);
        let line = MessageLine {
            subject: reply,
            sid: bus.sinks.delivery.subscriptions.at(own.subscription).sid(),
            reply: None,
            header_bytes: block.len(),
            payload_bytes: block.len(),
        };
        let mut answer = Vec::new();
        encode::message_line(&mut answer, &line);
        answer.extend_from_slice(&block);
        answer.extend_from_slice(encode::CRLF);
        bus.sinks.delivery.send_reply(self.sender.id, &answer, turn);
    }

    /// Handles a run at the start of `input`, whose first message has so many bytes. `previous` is the
    /// subject that was just published singly, if any. Returns the bytes consumed, or 0 if there is no run.
    #[inline(always)]
    pub(super) fn run(
        &mut self,
        (first, bytes): (&Publish<'_>, usize),
        previous: &[u8],
        input: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> usize {
        if !self.repeats_subject && self.sender.singles_left > 0 {
            self.sender.singles_left -= 1;
            return 0;
        }
        let head = &input[..PUBLISH_BYTES + first.subject.literal_bytes() + 1];
        let Some(next) = input[bytes..].get(..head.len()) else { return 0 };
        if first.reply.is_none() && input[0] == b'P' && swar::same(next, head) {
            self.uniform_run(head, previous, input, bus, turn).unwrap_or(0)
        } else if self.sender.may_mix() {
            self.mixed_run(input, bus, turn)
        } else {
            0
        }
    }

    /// Verbose and pedantic clients need a reply per message.
    fn may_run(&self, bus: &Bus) -> bool {
        !(self.options.verbose || self.options.pedantic || bus.draining)
    }

    #[inline(never)]
    fn uniform_run(
        &mut self,
        head: &[u8],
        previous: &[u8],
        input: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<usize> {
        let text = &head[PUBLISH_BYTES..head.len() - 1];
        // Only a single message shows whether the server intercepts such a subject, and pays for the fresh
        // memory of large outboxes.
        let is_plain = !may_be_intercepted(text) && !bus.sinks.delivery.pool.is_compact()
            || self.is_last(text, bus) && text == previous && !reserved::is_special(text);
        if !is_plain || !self.may_run(bus) {
            return None;
        }
        let subject = self.look_up(text, bus, turn)?;
        self.repeats_subject = true;
        if !self.sender.may_publish(subject, bus, turn) || !bus.may_take_run(self.sender.account, subject) {
            return None;
        }
        let payload_bytes_max = bus.limits().shared_payload_bytes_min.saturating_sub(1);
        let input_bytes_max = bus.run_bytes_max();
        let common = self.sender.publication(subject, bus);
        Some(self.sender.publish_run(&common, (Form::Nats, input), bus, turn, |spans| {
            scan_run(input, head, &self.limits, payload_bytes_max, input_bytes_max, spans);
        }))
    }

    #[inline(never)]
    fn mixed_run(&mut self, input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        if !self.may_run(bus) {
            return 0;
        }
        let payload_bytes_max =
            bus.limits().shared_payload_bytes_min.saturating_sub(1).min(self.limits.payload_bytes_max);
        let limits = ParseLimits { payload_bytes_max, ..self.limits };
        let common = self.sender.publication(SubjectId::NONE, bus);
        self.sender.publish_mixed(common, (Form::MixedNats, input), bus, turn, |rest| {
            usual_publish(rest, &limits).filter(|(publish, bytes)| *bytes == shortest_bytes(publish))
        })
    }
}

/// Parses a `PUB` or `HPUB` as client libraries write it.
#[inline(always)]
pub(super) fn usual_publish<'i>(input: &'i [u8], limits: &ParseLimits) -> Option<(Publish<'i>, usize)> {
    if input.starts_with(b"P") { fast_publish(input, limits) } else { fast_header_publish(input, limits) }
}

/// The length of a publish without leading zeros or empty headers, which a run would copy into deliveries.
#[inline(always)]
fn shortest_bytes(publish: &Publish<'_>) -> usize {
    let digits = |size: usize| match size {
        0..10 => 1,
        10..100 => 2,
        100..1000 => 3,
        _ => size.ilog10() as usize + 1,
    };
    let subjects = publish.subject.literal_bytes() + publish.reply.map_or(0, |reply| reply.len() + 1);
    let headers =
        if publish.header_bytes > 0 { "H ".len() + digits(publish.header_bytes as usize) } else { 0 };
    "PUB  \r\n\r\n".len() + subjects + headers + digits(publish.payload.len()) + publish.payload.len()
}

/// Whether no token is a wildcard.
fn is_literal(subject: Subject<'_>) -> bool {
    subject.tokens().all(|token| token != "*" && token != ">")
}
