//! Requests that go directly to a stream, bypassing the catalogue: acks, pulls, flow control replies and
//! direct gets.

use super::reads::{Read, send_cached_last};
use super::state::Stream;
use crate::api::requests::Get;
use crate::api::subjects::{RequestKind, Target, first, read_delivery};
use crate::base::json;
use crate::config::consumer::AckPolicy;
use crate::context::content::Status;
use crate::context::input::Input;
use crate::context::reply::{Destination, Reply};
use crate::context::turn::Turn;

impl Stream {
    /// Handles a request. Returns false if its subject has no responder in this stream.
    pub fn request(&mut self, target: Target<'_>, input: Input<'_>, turn: &mut Turn<'_>) -> bool {
        if self.machine.is_restoring {
            return false;
        }
        if matches!(target.kind, RequestKind::Direct) {
            let config = &self.machine.config;
            let is_responder = config.allow_direct && config.name == target.stream
                || config.stands_in_for() == Some(target.stream) && !self.copies.is_catching_up();
            if is_responder && let Err(status) = self.direct_get(target.rest, input, turn) {
                turn.status(input.reply().within(input.account), &status);
            }
            return is_responder;
        }
        let reply = input.reply();
        let (name, more) = first(target.rest);
        let Some(key) = self.machine.consumers.find(name) else { return false };
        let consumer = &self.machine.consumers.all[key];
        let is_logged = consumer.is_logged && self.is_on_disk();
        let takes_acks = consumer.config.ack_policy != AckPolicy::None
            && (!self.machine.traits.has_private_acks || turn.is_internal(input.client));
        match target.kind {
            RequestKind::Acknowledge(delivery) if takes_acks => {
                let is_known = self.with_consumer(key, |consumer, origin| {
                    if consumer.has_lanes() {
                        return consumer.acknowledge_in_lanes(delivery, input, origin, turn);
                    }
                    consumer.acknowledge(delivery, input.payload, &reply, origin, turn)
                });
                if is_known && !reply.subject.is_empty() && self.log.bytes <= turn.overflow_bytes() {
                    if is_logged || !self.is_on_disk() {
                        self.acknowledgers.push(reply);
                    } else {
                        turn.confirm_ack(reply.within(input.account));
                    }
                }
            }
            RequestKind::Next if more.is_empty() => {
                self.with_consumer(key, |consumer, origin| consumer.pull(input.payload, reply, origin, turn));
            }
            RequestKind::Flow => {
                self.with_consumer(key, |consumer, origin| consumer.on_flow_reply(input, origin, turn));
            }
            RequestKind::Group => {
                self.with_consumer(key, |consumer, origin| consumer.on_group_request(input, origin, turn));
            }
            _ => return false,
        }
        self.machine.consumers.scheduler.wake(key);
        true
    }

    /// Handles acks for one consumer that want no confirmation. Their numbers follow `prefix_bytes` of their
    /// subjects. Returns false, and does nothing, unless the consumer takes them together.
    pub fn acknowledge_block<'a>(
        &mut self,
        name: &str,
        prefix_bytes: usize,
        inputs: impl Iterator<Item = Input<'a>>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let consumers = &self.machine.consumers;
        let Some(key) = consumers.find(name).filter(|_| !self.machine.is_restoring) else { return false };
        let consumer = &consumers.all[key];
        if consumer.config.ack_policy == AckPolicy::None
            || consumer.has_lanes()
            || self.machine.traits.has_private_acks
        {
            return false;
        }
        self.with_consumer(key, |consumer, origin| {
            let no_reply = Reply::default();
            for input in inputs {
                debug_assert!(input.reply.is_empty(), "a block of acks has no reply subjects");
                if let Some(delivery) = read_delivery(&input.subject[prefix_bytes..]) {
                    consumer.acknowledge(delivery, input.payload, &no_reply, origin, turn);
                }
            }
        });
        self.machine.consumers.scheduler.wake(key);
        true
    }

    /// Whether a get would find the same state in the stream's next turn, and overtakes no other request.
    fn may_read_now(&self) -> bool {
        let has_unapplied = if self.is_on_disk() {
            self.log.commit_index() > self.log.applied_index() || self.log.has_deferred_commands()
        } else {
            !self.log.is_empty()
        };
        let has_calls = !self.calls.is_empty() || self.logged_calls.count() > 0;
        !has_unapplied && self.reads.bytes == 0 && !has_calls && !self.machine.is_deleted
    }

    /// Answers or queues a direct get. `subject` is the rest of the request's subject after the stream
    /// name.
    fn direct_get(
        &mut self,
        subject: &str,
        input: Input<'_>,
        turn: &mut Turn<'_>,
    ) -> std::result::Result<(), Status> {
        if input.payload.is_empty() && self.may_read_now() {
            let to =
                Destination { client: Some(input.client), ..Destination::new(input.account, input.reply) };
            if send_cached_last(subject, to, &mut self.machine, turn).is_some() {
                return Ok(());
            }
        }
        let mut get: Get = match input.payload {
            b"" => Get::default(),
            text => json::parse(text, false).map_err(|_| Status::new(408, "Malformed Request"))?,
        };
        match (subject.is_empty(), get.selects()) {
            (true, false) => return Err(Status::new(408, "Empty Request")),
            (false, true) => return Err(Status::new(408, "Bad Request")),
            (true, true) => {}
            (false, false) => get.last_by_subj = subject.to_owned(),
        }
        let wildcards = get.multi_last.iter().filter(|pattern| !crate::base::filter::is_literal(pattern));
        if !get.is_sound() || wildcards.map(String::len).sum::<usize>() > 16 << 10 {
            return Err(Status::new(408, "Bad Request"));
        }
        if let Err(error) = self.reads.push(Read::new(&get, input.reply(), true, &self.machine), turn) {
            turn.report_refusal(input.account, &self.machine.config.name, error);
            return Err(Status::new(429, "Too Many Requests"));
        }
        Ok(())
    }
}
