//! The registry on a requester's shard: passes requests to the engine, then sends replies and calls.

use super::state::{Call, HOME, Pending, REQUEST_FRAME, STATE_FRAME};
use crate::base::ids::{AccountId, ConnectionId, PublisherId, ShardId};
use crate::budget::steps::{RETAIN_STEPS, steps_of, steps_of_rules, steps_of_text};
use crate::bus::Bus;
use crate::cluster::link::Link;
use crate::event::turn::Turn;
use crate::message::mesh_batch::Record;
use crate::message::origin::{PRIVATE_ANSWER, Requester, private_reply, split_reply};
use crate::message::{HeaderOptions, Message, Payload, Publication};
use crate::metrics::Counter;
use crate::registry::api::{Answer, Operation, PREFIX, REQUEST_BYTES_MAX, refuse};
use crate::registry::notes::{Asker, Choice, Input, Note, Outcome, Request, tag_of};
use ringbolt_protocol::subject::{Subject, matches};
use serde_json::json;

/// Beyond this much in pending requests, each further request pauses its client until it is complete.
const WINDOW_BYTES: usize = 128 << 10;
/// What a request counts in addition to its texts.
const PENDING_BYTES: usize = 512;
/// With this much input queued, requests that peers forward are dropped.
const INPUTS_MAX: usize = 4096;
const NOBODY: &str = "NATS/1.0 503\r\n\r\n";
const ONLY_WORKERS: &str = "NATS/1.0 503\r\n\
    Nats-Service-Error: only task workers have this capability, and they take no calls: submit a task\r\n\
    Nats-Service-Error-Code: 501\r\n\r\n";

impl Bus {
    /// Whether this server's registry answers on a subject. It yields to the subscribers, streams and imports
    /// that name its prefix, one of which may be the registry of a hub, but not to observers of `$REG.>`.
    #[cold]
    #[inline(never)]
    pub fn registry_serves(&mut self, account: AccountId, subject: &[u8], turn: &mut Turn<'_>) -> bool {
        if self.registry.settings.is_none() || self.draining || Operation::of(subject).is_none() {
            return false;
        }
        let (subject, imports) =
            (str::from_utf8(subject).expect("it was parsed"), self.accounts.imports.of(account));
        turn.charge(steps_of_rules(imports.len(), subject.len()));
        !imports.iter().any(|import| import.pattern.starts_with(PREFIX) && matches(&import.pattern, subject))
            && !self.has_named_interest(account, subject, turn)
    }

    pub(super) fn has_named_interest(
        &mut self,
        account: AccountId,
        subject: &str,
        turn: &mut Turn<'_>,
    ) -> bool {
        let subject = Subject::relaxed(subject.as_bytes()).ok();
        let Some((subject, namespace)) = subject.zip(self.accounts.known_namespace(account)) else {
            return false;
        };
        let (is_found, nodes) = namespace.router.has_named_interest(subject);
        turn.charge(steps_of(0) + nodes + steps_of_text(subject.as_str().len()));
        is_found
    }

    /// Takes a request to a subject that [the registry serves](Bus::registry_serves). Subscribers of patterns
    /// such as `>` get it too.
    #[cold]
    #[inline(never)]
    pub fn ask_registry(
        &mut self,
        publication: &Publication<'_>,
        may_publish_reply: bool,
        turn: &mut Turn<'_>,
    ) {
        let Publication { publisher: client, account, correlation_id, .. } = *publication;
        let subject = self.accounts.namespace(account).subjects.text(publication.subject).to_owned();
        // The options of a request must not take effect on the copy for observers.
        let requester =
            Requester { is_publisher: !may_publish_reply, ..publication.header_options.requester };
        let header_options = &HeaderOptions {
            dead_letter_if_unroutable: false,
            deadline: None,
            gather: 0,
            ..*publication.header_options
        };
        let observed = &Publication { header_options, ..*publication };
        let marked = (requester.is_private() && observed.reply.is_some())
            .then(|| self.mark(observed, requester, turn));
        self.publish(&marked.as_ref().map_or(*observed, |marked| marked.of(observed)), turn);
        if header_options.is_trace {
            return;
        }
        turn.counters.add(Counter::RegistryRequests, 1);
        // A client that has its answer must not find its agent busy with that call.
        self.report_ended_calls(turn);
        let reply = publication.reply.map(|reply| match requester.behind {
            "" => reply.to_vec(),
            behind => private_reply(behind, reply),
        });
        let reply = reply.and_then(|reply| String::from_utf8(reply).ok());
        let asker = Asker { client, account, reply, may_publish_reply, correlation_id };
        let (operation, bytes) =
            (Operation::of(subject.as_bytes()), PENDING_BYTES + publication.size(&subject).sent_bytes());
        let is_call = matches!(operation, Some(Operation::Call(_)));
        turn.charge(RETAIN_STEPS + steps_of(bytes));
        let body = match self.registry_body(publication.parts().1, is_call, bytes) {
            Ok(body) => body,
            refusal => return self.reply_from_registry(&asker, refusal, turn),
        };
        let is_direct = publication.source().link.is_none() && !self.sinks.links.has_hub(account);
        let registry = &mut self.registry;
        registry.registrants.extend((operation == Some(Operation::Register)).then_some(client.connection));
        let Publication { flags, timestamp_nanos, header_bytes, payload, .. } = *publication;
        let call = is_call.then(|| {
            let (asker, payload) = (asker.clone(), payload.bytes().to_vec());
            Box::new(Call { asker, subject: subject.clone(), flags, timestamp_nanos, header_bytes, payload })
        });
        registry.pending_bytes += bytes;
        let paused = (registry.pending_bytes > WINDOW_BYTES).then_some(client.connection);
        registry.pending.push_back(Pending { bytes, paused, call });
        paused.inspect(|&id| self.sinks.delivery.pause_and_yield(id, turn));
        let account =
            self.accounts.access().account(account.0).map(|own| own.name.to_string()).unwrap_or_default();
        self.tell_engine(Input::Request(Request { asker, account, subject, body, is_direct }), turn);
    }

    /// The body for the engine, which does not need that of a call.
    fn registry_body(&self, body: &[u8], is_call: bool, bytes: usize) -> Answer {
        if bytes > 4 * PENDING_BYTES && self.registry.pending_bytes > self.limits().memory_bytes_max / 8 {
            refuse(429, "too many large requests are waiting for the registry: try again")
        } else if is_call {
            Ok(String::new())
        } else if body.len() > REQUEST_BYTES_MAX {
            refuse(400, format!("the request exceeds {REQUEST_BYTES_MAX} bytes"))
        } else {
            String::from_utf8(body.to_vec()).or_else(|_| refuse(400, "the request is not valid UTF-8"))
        }
    }

    /// Takes a message from a link if it is a frame of a peer's registry.
    pub fn receive_registry_frame(
        &mut self,
        link: &Link,
        queues: &[u8],
        bytes: &[u8],
        turn: &mut Turn<'_>,
    ) -> bool {
        let is_frame = link.is_route() && [STATE_FRAME, REQUEST_FRAME].contains(&queues);
        if is_frame && self.registry.settings.is_some() {
            if queues == REQUEST_FRAME && self.sinks.own != HOME && self.sinks.mesh.is_overfull(HOME) {
                turn.counters.add(Counter::DropsLink, 1);
            } else {
                let (peer, bytes) = (tag_of(&link.server_id).to_owned(), bytes.to_vec());
                self.tell_engine(Input::Frame { peer, bytes, is_request: queues == REQUEST_FRAME }, turn);
            }
        }
        is_frame
    }

    /// Ends the registrations that last as long as a connection.
    pub fn leave_registry(&mut self, connection: ConnectionId, turn: &mut Turn<'_>) {
        if self.registry.registrants.remove(&connection) && !self.draining {
            self.tell_engine(Input::Closed(PublisherId { shard: self.sinks.own, connection }), turn);
        }
    }

    pub(super) fn tell_engine(&mut self, input: Input, turn: &mut Turn<'_>) {
        self.send_registry_note(HOME, Note::Input(input), turn);
    }

    pub(super) fn send_registry_note(&mut self, shard: ShardId, note: Note, turn: &mut Turn<'_>) {
        if shard == self.sinks.own {
            return self.apply_registry_note(note, turn);
        }
        let bytes = &postcard::to_extend(&note, Vec::new()).expect("writing to a vector cannot fail");
        turn.charge(2 * steps_of(bytes.len()));
        self.sinks.mesh.push(shard, &Record::Registry { bytes }, turn);
    }

    #[inline(never)]
    pub fn apply_registry_note(&mut self, note: Note, turn: &mut Turn<'_>) {
        turn.charge(steps_of(0));
        match note {
            Note::Input(Input::Frame { is_request: true, .. })
                if self.registry.inputs.len() >= INPUTS_MAX =>
            {
                turn.counters.add(Counter::DropsLink, 1);
            }
            Note::Input(input) => {
                self.registry.inputs.push_back(input);
                self.registry.is_behind = true;
            }
            Note::Reply(asker, answer) => self.reply_from_registry(&asker, answer, turn),
            Note::Lost(account, inbox, loss) => self.lose_agent(account, &inbox, loss),
            Note::Done(choices) => self.complete_request(&choices, NOBODY, turn),
            Note::OnlyWorkers => self.complete_request(&[], ONLY_WORKERS, turn),
        }
    }

    /// `refusal` is the header block of the reply to a call that no agent takes.
    fn complete_request(&mut self, choices: &[Choice], refusal: &str, turn: &mut Turn<'_>) {
        let Pending { bytes, paused, call } =
            self.registry.pending.pop_front().expect("a request is pending");
        self.registry.pending_bytes -= bytes;
        call.inspect(|call| self.deliver_call(call, choices, refusal, turn));
        paused.inspect(|&id| self.sinks.delivery.resume(id, turn));
    }

    /// Publishes a call on behalf of its client, so that backpressure and deadlines apply as to any request.
    fn deliver_call(&mut self, call: &Call, choices: &[Choice], refusal: &str, turn: &mut Turn<'_>) {
        let Call { ref asker, flags, timestamp_nanos, header_bytes, ref payload, .. } = *call;
        let options = HeaderOptions::read(&payload[..header_bytes as usize], self.identity.unix_epoch_nanos);
        turn.charge(RETAIN_STEPS + steps_of(payload.len()) + steps_of_text(header_bytes as usize));
        let is_open = self.sinks.delivery.is_open(asker.client.connection);
        let connection = if is_open { asker.client.connection } else { ConnectionId::NOBODY };
        let publication = &Publication {
            publisher: PublisherId { connection, ..asker.client },
            account: asker.account,
            flags,
            timestamp_nanos,
            correlation_id: asker.correlation_id,
            reply: asker.reply.as_deref().map(|reply| split_reply(reply).1.as_bytes()),
            header_options: &options,
            header_bytes,
            payload: Payload::Copied(payload),
            ..Publication::EMPTY
        };
        let is_client = is_open && !self.sinks.links.connections.contains(&connection);
        let is_taken = choices.iter().enumerate().any(|(place, choice)| {
            if place > 0 && asker.reply.is_some() && !self.draining {
                self.tell_engine(Input::Started(choice.callee.clone()), turn);
            }
            self.try_agent(asker, choice, publication, turn)
        });
        if is_taken {
            turn.counters.add(Counter::RegistryCalls, 1);
            if is_client {
                self.requests.track_if_requested(publication, self.sinks.limits.requests_bytes_max(), turn);
            }
        } else if options.dead_letter_if_unroutable && self.accounts.has(asker.account) {
            let header_options = &HeaderOptions { requester: requester_of(asker), ..options };
            let publication = &Publication { header_options, ..*publication };
            self.dead_letter_unroutable(&Message { subject: &call.subject, publication }, turn);
        } else {
            turn.counters.add(Counter::NoResponders, 1);
            self.send_registry_reply(asker, refusal, "", turn);
        }
    }

    /// Publishes and follows a call that the engine counts as running. Returns whether the agent took it.
    fn try_agent(
        &mut self,
        asker: &Asker,
        choice: &Choice,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        // An observer would take the call of an agent that has just gone.
        let is_listening = self.has_named_interest(asker.account, &choice.subject, turn);
        let number = if is_listening { self.follow_call(asker, choice, publication, turn) } else { None };
        // The agent may be an ack group, which forwards its result with the caller's permissions. The result
        // returns through the caller's connection, whose shard follows the call.
        let requester = Some(requester_of(asker)).filter(|own| is_listening && own.is_private());
        let marked = requester.and_then(|requester| {
            let subjects = &mut self.accounts.namespace(asker.account).subjects;
            let subject = subjects.resolve_relaxed(choice.subject.as_bytes())?;
            Some(self.mark(&Publication { subject, ..*publication }, requester, turn))
        });
        let publication = &marked.as_ref().map_or(*publication, |marked| marked.of(publication));
        let is_taken =
            is_listening && self.publish_as(publication.publisher, &choice.subject, publication, turn);
        match number {
            Some(number) if !is_taken => self.requests.end_call(number, Outcome::Unknown),
            None if asker.reply.is_some() && !self.draining => {
                self.tell_engine(Input::Ended(choice.callee.clone(), Outcome::Unknown), turn);
            }
            _ => {}
        }
        is_taken
    }

    fn reply_from_registry(&mut self, asker: &Asker, answer: Answer, turn: &mut Turn<'_>) {
        let mut refusal = match answer {
            Ok(json) => return self.send_registry_reply(asker, "", &json, turn),
            Err(refusal) => refusal,
        };
        turn.counters.add(Counter::RegistryRefusals, 1);
        // The description may quote the request.
        refusal.description.truncate(refusal.description.floor_char_boundary(512));
        let (code, text) =
            (refusal.code, refusal.description.replace(|one| !(' '..='~').contains(&one), "?"));
        let block =
            format!("NATS/1.0\r\nNats-Service-Error: {text}\r\nNats-Service-Error-Code: {code}\r\n\r\n");
        self.send_registry_reply(asker, &block, &json!({ "error": refusal }).to_string(), turn);
    }

    /// If the requester may not publish to its reply subject, only the requester receives the reply.
    pub(super) fn send_registry_reply(
        &mut self,
        asker: &Asker,
        headers: &str,
        body: &str,
        turn: &mut Turn<'_>,
    ) {
        let Some(reply) = asker.reply.as_ref().filter(|_| self.accounts.has(asker.account)) else { return };
        let whole = [headers, body].concat();
        turn.charge(2 * steps_of(whole.len()));
        let publication = &Publication {
            account: asker.account,
            correlation_id: asker.correlation_id,
            header_bytes: headers.len() as u32,
            payload: Payload::Copied(whole.as_bytes()),
            ..Publication::EMPTY
        };
        let (behind, subject) = split_reply(reply);
        if !behind.is_empty() {
            let queues = format!("{PRIVATE_ANSWER}{behind}");
            self.sinks.reply_on_link(
                asker.client,
                queues.as_bytes(),
                &Message { subject, publication },
                turn,
            );
        } else if asker.may_publish_reply {
            self.requests.calls.ignores_replies = true;
            self.publish_as_server(reply, publication, turn);
            self.requests.calls.ignores_replies = false;
        } else if self.sinks.delivery.is_open(asker.client.connection) {
            self.send_to_client(asker.client.connection, reply, publication, turn);
        }
    }
}

/// Who may receive the result of a call.
fn requester_of(asker: &Asker) -> Requester<'_> {
    let behind = asker.reply.as_deref().map(|reply| split_reply(reply).0);
    let behind = behind.filter(|behind| !(asker.may_publish_reply && behind.is_empty()));
    behind.map_or(Requester::ANYONE, |behind| Requester { is_publisher: true, behind })
}
