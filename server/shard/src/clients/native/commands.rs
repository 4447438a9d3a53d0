//! Native control frames: subscriptions, subject interning, pings and close.

use super::{NUMBER_BYTES, NativeClient};
use crate::base::close_reason::CloseReason;
use crate::base::reserved;
use crate::budget::memory_accounting::{MemoryKind, may_have};
use crate::bus::Bus;
use crate::bus::stream_hooks::SubscribeArgs;
use crate::delivery::subscription::NewSubscription;
use crate::event::turn::Turn;
use crate::limits::SlowConsumerPolicy;
use crate::queue_groups::options::AckOptions;
use crate::router::subjects::SubjectId;
use hashbrown::HashMap;
use ringbolt_protocol::limits::QUEUE_GROUP_BYTES_MAX;
use ringbolt_protocol::native::control::{
    Control, Intern, Interned, Pong, RefusalCode, SlowConsumer, Subscribe, Subscribed, Unsubscribe,
    Unsubscribed, encode_control,
};
use ringbolt_protocol::native::header::FrameType;
use ringbolt_protocol::subject::{Pattern, Subject};
use std::borrow::Cow;

const OVERLOADED: &str = "too many replies are waiting for other shards: try again";

/// A refusal code and its message.
type Refusal = (RefusalCode, String);

impl NativeClient {
    pub(super) fn control(&mut self, control: &Control<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        bus.remove_expired(turn);
        match control {
            Control::Subscribe(subscribe) => self.subscribe_command(subscribe, false, bus, turn),
            Control::Stream(stream) => self.stream(stream, bus, turn),
            Control::Unsubscribe(unsubscribe) => self.unsubscribe_command(unsubscribe, bus, turn),
            Control::Intern(intern) => self.intern(intern, bus, turn),
            Control::Ping(ping) => {
                let correlation_id = ping.correlation_id;
                if bus.sinks.has_too_many_pending_replies() {
                    let refusal = (RefusalCode::Overloaded, OVERLOADED);
                    return self.refuse(FrameType::Ping, (correlation_id, 0), refusal, bus, turn);
                }
                self.reply_when_confirmed(&Control::Pong(Pong { correlation_id }), bus, turn);
            }
            // Any received byte already proved the client alive.
            Control::Pong(_) => {}
            Control::Close(_) => self.close(CloseReason::Client, CloseReason::Client.native().1, bus, turn),
            Control::Hello(hello) => self.hello(hello, bus, turn),
            Control::Proof(proof) => self.proof(proof, bus, turn),
            Control::Renew(renew) => self.renew(renew.correlation_id, bus, turn),
            Control::Welcome(_)
            | Control::Subscribed(_)
            | Control::Unsubscribed(_)
            | Control::Interned(_)
            | Control::Refusal(_)
            | Control::Challenge(_)
            | Control::Flow(_) => {
                self.violation("only the server may send this frame type", bus, turn);
            }
        }
    }

    /// Sends a reply once the client's earlier subscriptions are active on all shards.
    fn reply_when_confirmed(&mut self, answer: &Control<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        let id = self.sender.id;
        if bus.sinks.mesh.interest.is_in_force() {
            return bus.sinks.delivery.send_control(id, answer, turn);
        }
        let mut frame = Vec::new();
        encode_control(answer, &mut frame);
        bus.sinks.hold_reply(id, Cow::Owned(frame));
    }

    /// `group_exists` means that streams have confirmed that the durable group exists.
    pub fn subscribe_command(
        &mut self,
        subscribe: &Subscribe<'_>,
        group_exists: bool,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let about = (subscribe.correlation_id, subscribe.id);
        if bus.sinks.has_too_many_pending_replies() {
            let refusal = (RefusalCode::Overloaded, OVERLOADED);
            return self.refuse(FrameType::Subscribe, about, refusal, bus, turn);
        }
        if !self.sender.may_subscribe(subscribe.pattern, subscribe.queue_group, turn) {
            return self.refuse_subscription_to(subscribe.pattern, subscribe.queue_group, about, bus, turn);
        }
        match self.subscribe(subscribe, group_exists, bus, turn) {
            Ok(false) => {}
            Ok(true) => {
                let (correlation_id, id) = about;
                self.reply_when_confirmed(&Control::Subscribed(Subscribed { correlation_id, id }), bus, turn);
            }
            Err((code, message)) => {
                self.refuse(FrameType::Subscribe, about, (code, &message), bus, turn);
            }
        }
    }

    /// Refuses or revokes a subscription. `about` is the correlation id and the subscription id.
    pub fn refuse_subscription_to(
        &mut self,
        pattern: &str,
        group: Option<&str>,
        about: (u64, u32),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let (number, group) = (about.1.to_string(), group.map(str::as_bytes));
        self.sender.deny_subscription(pattern.as_bytes(), group, number.as_bytes(), bus, turn);
        let refusal = (RefusalCode::NotPermitted, "this user may not subscribe to this subject");
        self.refuse(FrameType::Subscribe, about, refusal, bus, turn);
    }

    /// Returns false if the subscription waits for its durable group.
    fn subscribe(
        &mut self,
        subscribe: &Subscribe<'_>,
        group_exists: bool,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<bool, Refusal> {
        let invalid = |error: &dyn std::fmt::Display| (RefusalCode::InvalidPattern, error.to_string());
        let pattern = Pattern::new(subscribe.pattern.as_bytes()).map_err(|error| invalid(&error))?;
        let (group, ack_options): (Option<Cow<'_, str>>, Option<AckOptions>) = match subscribe.queue_group {
            Some(name) => {
                let (name, ack_options) =
                    self.sender.parse_queue_name(name, bus, turn).map_err(|error| invalid(&error))?;
                check_group_name(&name)?;
                (Some(name), ack_options)
            }
            None => (None, None),
        };
        self.check_subscription(subscribe.id, bus)?;
        if subscribe.slow_consumer == SlowConsumer::PausePublisher && !bus.limits().pause_publisher_by_clients
        {
            let message = "the pause-publisher policy needs pause_publisher_by_clients".to_owned();
            return Err((RefusalCode::NotPermitted, message));
        }
        let policy = match subscribe.slow_consumer {
            SlowConsumer::Default => None,
            SlowConsumer::Disconnect => Some(SlowConsumerPolicy::Disconnect),
            SlowConsumer::DropOldest => Some(SlowConsumerPolicy::DropOldest),
            SlowConsumer::DropNewest => Some(SlowConsumerPolicy::DropNewest),
            SlowConsumer::PausePublisher => Some(SlowConsumerPolicy::PausePublisher),
        };
        let wanted = NewSubscription {
            account: self.sender.account,
            client_id: subscribe.id,
            sid: b"",
            filter: self.sender.filter_of(pattern),
            pattern,
            group: group.as_deref(),
            ack_options,
            policy,
        };
        if !bus.has_room_for(self.sender.id, &wanted, turn) {
            let message = "the server's subscription memory or matching limit is reached".to_owned();
            return Err((RefusalCode::SubscriptionLimit, message));
        }
        bus.check_ack_options(&wanted).map_err(|why| invalid(&why))?;
        if wanted.is_durable() && !group_exists {
            let Subscribe { correlation_id, id, slow_consumer, .. } = *subscribe;
            let args = SubscribeArgs::Native { correlation_id, id, slow_consumer };
            return bus
                .request_durable_join(self.sender.id, wanted, args, turn)
                .map(|()| false)
                .map_err(|why| invalid(&why));
        }
        if !wanted.only_declares() {
            bus.subscribe(self.sender.id, wanted, turn);
        }
        Ok(true)
    }

    /// Checks the subscription id and the subscription limit.
    fn check_subscription(&self, number: u32, bus: &Bus) -> Result<(), Refusal> {
        if number == 0 {
            let message = "subscription ids start at 1".to_owned();
            return Err((RefusalCode::UnknownSubscription, message));
        }
        let Some(receiver) = bus.sinks.delivery.receivers.get(self.sender.id) else { return Ok(()) };
        if receiver.subscriptions.by_number(number).is_some() {
            let message = format!("subscription {number} already exists on this connection");
            return Err((RefusalCode::DuplicateSubscription, message));
        }
        let limit = self.advertised.subscriptions_max as usize;
        if receiver.subscriptions.count() >= limit {
            let message = format!("this connection has reached its limit of {limit} subscriptions");
            return Err((RefusalCode::SubscriptionLimit, message));
        }
        Ok(())
    }

    fn unsubscribe_command(&mut self, unsubscribe: &Unsubscribe, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (correlation_id, id) = (unsubscribe.correlation_id, unsubscribe.id);
        let receiver = bus.sinks.delivery.receivers.get(self.sender.id);
        let Some(key) = receiver.and_then(|receiver| receiver.subscriptions.by_number(id)) else {
            let message = format!("this connection has no subscription {id}");
            let refusal = (RefusalCode::UnknownSubscription, &*message);
            return self.refuse(FrameType::Unsubscribe, (correlation_id, id), refusal, bus, turn);
        };
        bus.end_subscription_after(key, unsubscribe.deliveries_max, turn);
        let answer = Control::Unsubscribed(Unsubscribed { correlation_id, id });
        bus.sinks.delivery.send_control(self.sender.id, &answer, turn);
    }

    fn intern(&mut self, intern: &Intern<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (correlation_id, id) = (intern.correlation_id, intern.id);
        match self.define(intern, bus, turn) {
            Ok(()) => {
                let answer = Control::Interned(Interned { correlation_id, id });
                bus.sinks.delivery.send_control(self.sender.id, &answer, turn);
            }
            Err((code, message)) => {
                self.refuse(FrameType::Intern, (correlation_id, id), (code, &message), bus, turn);
            }
        }
    }

    /// Interns a subject, for both publishes and deliveries.
    fn define(&mut self, intern: &Intern<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> Result<(), Refusal> {
        let subject = Subject::new(intern.subject.as_bytes())
            .map_err(|error| (RefusalCode::InvalidSubject, error.to_string()))?;
        if reserved::refuses_interning(subject.as_bytes()) {
            let message = "a reserved subject cannot be interned".to_owned();
            return Err((RefusalCode::InvalidSubject, message));
        }
        if !self.sender.may_publish_to(subject.as_bytes(), turn)
            && !self.sender.may_subscribe(intern.subject, None, turn)
        {
            self.sender.deny_publish("Subject", subject.as_bytes(), bus, turn);
            return Err((
                RefusalCode::NotPermitted,
                "this user may neither publish nor subscribe to this subject".to_owned(),
            ));
        }
        let limit = bus.limits().interned_subjects_max;
        let place = intern.id as usize;
        let in_range = place >= 1 && place <= limit && self.has_room_for_number(place, bus);
        let subjects = &mut bus.accounts.namespace(self.sender.account).subjects;
        let Some(pinned) = in_range.then(|| subjects.pin(subject)).flatten() else {
            let message = format!("the id is not between 1 and {limit}, or the subject cache is full");
            return Err((RefusalCode::InternLimit, message));
        };
        if self.subjects.len() <= place {
            let before = self.own_bytes();
            self.subjects.resize(place + 1, None);
            bus.sinks.memory.add(MemoryKind::Connections, self.own_bytes() - before);
        }
        let before = self.subjects[place].replace(pinned);
        match before {
            Some(before) => subjects.unpin(before),
            None => bus.interned_subjects += 1,
        }
        self.name(pinned, before, intern.id, bus);
        Ok(())
    }

    /// Whether there is memory to grow the table to this index.
    fn has_room_for_number(&self, place: usize, bus: &Bus) -> bool {
        let more = (place + 1).saturating_sub(self.subjects.len()) * NUMBER_BYTES;
        let own = self.subjects.capacity() * NUMBER_BYTES;
        let most = bus.limits().numbers_bytes_max();
        more == 0 || may_have(own, more, bus.sinks.memory.of(MemoryKind::Connections), most)
    }

    /// Makes deliveries use `number` for `subject` instead of for `before`.
    fn name(&self, subject: SubjectId, before: Option<SubjectId>, number: u32, bus: &mut Bus) {
        let seed = bus.sinks.seed;
        let Some(receiver) = bus.sinks.delivery.receivers.get_mut(self.sender.id) else { return };
        let names = receiver.names.get_or_insert_with(|| Box::new(HashMap::with_hasher(seed.table())));
        if let Some(before) = before
            && names.get(&before) == Some(&number)
        {
            names.remove(&before);
        }
        names.insert(subject, number);
        debug_assert!(names.len() < self.subjects.len(), "more names than interned subjects");
    }
}

fn check_group_name(name: &str) -> Result<(), Refusal> {
    let visible = name.bytes().all(|byte| byte > b' ' && byte != 0x7f);
    if visible && (1..=QUEUE_GROUP_BYTES_MAX).contains(&name.len()) {
        return Ok(());
    }
    let message = format!("a queue group name needs 1 to {QUEUE_GROUP_BYTES_MAX} bytes and no spaces");
    Err((RefusalCode::InvalidPattern, message))
}
