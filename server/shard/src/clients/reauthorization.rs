//! Applies auth results, permission changes and durable group results to a connected client.

use super::Client;
use super::authentication::AuthResult;
use super::principal::Rechecked;
use super::sender::Stage;
use crate::base::close_reason::CloseReason;
use crate::budget::steps::{CLOSE_STEPS, RECHECK_STEPS};
use crate::bus::Bus;
use crate::bus::stream_hooks::{DurableJoin, SubscribeArgs};
use crate::collections::slot_map::Key;
use crate::event::turn::Turn;
use crate::queue_groups::options::durable_name;
use ringbolt_protocol::native::control::{RefusalCode, Subscribe};
use ringbolt_protocol::native::header::FrameType;
use ringbolt_protocol::subject::Pattern;

impl Client {
    /// Applies an auth result. Returns the input buffered meanwhile, which the caller must process.
    pub fn apply_auth_result(
        &mut self,
        auth_result: AuthResult<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Vec<u8> {
        debug_assert!(self.sender().principal.pending_auth.is_some(), "a login is pending");
        let has_waited = self.sender().stage == Stage::Verifying;
        if has_waited {
            bus.sinks.delivery.resume(self.id(), turn);
        }
        match self {
            Client::Native(client) => client.finish_auth(auth_result, bus, turn),
            Client::Nats(client) => client.finish_connect(auth_result, bus, turn),
            Client::Mqtt(client) => client.finish_connect(auth_result, bus, turn),
            Client::Link(client) => client.apply_auth_result(auth_result, bus, turn),
        }
        if has_waited && bus.sinks.delivery.is_open(self.id()) {
            self.sender_mut().take_partial(bus)
        } else {
            Vec::new()
        }
    }

    /// Completes or refuses a subscription to a durable group. Permissions are checked again.
    pub fn join(
        &mut self,
        durable_join: &DurableJoin,
        verdict: Result<(), String>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        debug_assert_eq!(durable_join.client, self.id(), "the request belongs to this client");
        let DurableJoin { pattern, group, options, args, .. } = durable_join;
        let is_late_refusal = durable_join.is_admitted && verdict.is_err();
        if !is_late_refusal {
            bus.sinks.delivery.resume(self.id(), turn);
        }
        if bus.draining || !bus.sinks.delivery.is_open(self.id()) {
            return;
        }
        if is_late_refusal {
            let key = bus.sinks.delivery.receivers.get(self.id()).and_then(|receiver| match args {
                SubscribeArgs::Nats { sid } => receiver.subscriptions.by_sid(sid),
                SubscribeArgs::Native { id, .. } => receiver.subscriptions.by_number(*id),
            });
            let subscriptions = &bus.sinks.delivery.subscriptions;
            match key.filter(|&key| subscriptions[key].details.group.as_deref() == Some(group.as_str())) {
                Some(key) => bus.remove_subscription(key, false, turn),
                None if options.declares => {}
                None => return,
            }
        }
        // The other options belong to the group, and have been applied.
        let mut group = match (options.declares, options.slots) {
            (true, _) => format!("{group};declare"),
            (false, Some(slots)) => format!("{group};slots={slots}"),
            (false, None) => group.clone(),
        };
        if let Some(name) = &options.worker {
            group += if name.is_empty() { ";task" } else { ";task=" };
            group += name;
        }
        let group = &group;
        match (self, args, verdict) {
            (Client::Nats(client), SubscribeArgs::Nats { sid }, Ok(())) => {
                client.subscribe(pattern.as_bytes(), Some(group.as_bytes()), (sid, true), bus, turn);
            }
            (Client::Nats(client), _, Err(why)) => client.refuse_group(&why, bus, turn),
            (
                Client::Native(client),
                &SubscribeArgs::Native { correlation_id, id, slow_consumer },
                Ok(()),
            ) => {
                let subscribe =
                    Subscribe { correlation_id, id, pattern, queue_group: Some(group), slow_consumer };
                client.subscribe_command(&subscribe, true, bus, turn);
            }
            (Client::Native(client), &SubscribeArgs::Native { correlation_id, id, .. }, Err(why)) => {
                let refusal = (RefusalCode::InvalidPattern, &*why);
                client.refuse(FrameType::Subscribe, (correlation_id, id), refusal, bus, turn);
            }
            _ => unreachable!("a connection keeps its dialect"),
        }
    }

    /// Disconnects a client that lost access. Queued messages are discarded; in that case no error is sent,
    /// because the last send may have ended inside a message.
    pub fn dismiss(&mut self, reason: CloseReason, bus: &mut Bus, turn: &mut Turn<'_>) {
        let id = self.id();
        let Some(receiver) = bus.sinks.delivery.receivers.get(id) else { return };
        turn.charge(CLOSE_STEPS + receiver.subscriptions.count());
        self.sender_mut().principal.is_dismissed = true;
        if receiver.outbox.queued_bytes() > 0 && receiver.messages_out > 0 {
            bus.close_now(id, reason, turn);
        } else {
            self.close(reason, bus, turn);
        }
        debug_assert!(!bus.sinks.delivery.is_open(id), "the connection must be closed");
    }

    /// Removes subscriptions that are no longer permitted, or disconnects a client that lost access. Returns
    /// false if the budget ran out first.
    pub fn recheck_permissions(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let sender = self.sender_mut();
        let receiver = bus.sinks.delivery.receivers.get(sender.id).filter(|receiver| receiver.open);
        let Some(receiver) = receiver.filter(|_| sender.principal.rechecked != Rechecked::All) else {
            return true;
        };
        if sender.stage == Stage::Ready && !sender.may_stay(bus) {
            let name =
                if let Client::Nats(client) = &*self { client.options.credentials().name() } else { "" };
            self.sender().log_auth_failure(name, bus, turn);
            self.dismiss(CloseReason::Authorization, bus, turn);
            return true;
        }
        let mut left = match std::mem::replace(&mut sender.principal.rechecked, Rechecked::Nothing) {
            Rechecked::AllBut(left) => left,
            Rechecked::All | Rechecked::Nothing => {
                turn.charge(receiver.subscriptions.count());
                receiver.subscriptions.keys().into_iter().rev().collect()
            }
        };
        while turn.has_budget()
            && !bus.sinks.mesh.is_flooded_with_interest()
            && let Some(key) = left.pop()
        {
            self.recheck_subscription(key, bus, turn);
        }
        let sender = self.sender_mut();
        if !left.is_empty() {
            sender.principal.rechecked = Rechecked::AllBut(left);
            return false;
        }
        sender.principal.rechecked = Rechecked::All;
        sender.update_delivery_checks(sender.principal.permissions().cloned().as_ref(), bus);
        bus.sinks.ack_groups.recheck_connection(sender.id);
        true
    }

    /// A member that loses a subscription may still acknowledge the messages that it holds.
    fn recheck_subscription(&mut self, key: Key, bus: &mut Bus, turn: &mut Turn<'_>) {
        turn.charge(RECHECK_STEPS);
        let Some(subscription) = bus.sinks.delivery.subscriptions.get(key) else { return };
        debug_assert_eq!(subscription.details.slot, self.id().slot, "the client owns the subscription");
        let pattern =
            Pattern::relaxed(subscription.details.pattern.as_bytes()).expect("validated when subscribed");
        let filter = self.sender().filter_of(pattern);
        // A message filtered out for a durable group's member would still count as delivered.
        let declines = filter.is_some()
            && subscription.details.group.as_deref().is_some_and(|group| {
                durable_name(group).is_some() || subscription.details.mqtt.is_some_and(|own| own.is_stored)
            });
        let hides_jobs = subscription.ack_group().is_some() && self.sender().filters_tasks(pattern.as_str());
        if !declines
            && !hides_jobs
            && self.sender().may_subscribe(
                &subscription.details.pattern,
                subscription.details.group.as_deref(),
                turn,
            )
        {
            bus.replace_filter(key, filter, turn);
            return;
        }
        let (pattern, group) = (subscription.details.pattern.clone(), subscription.details.group.clone());
        let (sid, number) = (subscription.sid().to_vec(), subscription.client_id());
        match self {
            Client::Native(client) => {
                client.refuse_subscription_to(&pattern, group.as_deref(), (0, number), bus, turn);
            }
            Client::Mqtt(client) => {
                client.sender.deny_subscription(pattern.as_bytes(), None, &sid, bus, turn);
                // The parent level of a filter such as `a/#` is optional.
                if sid.ends_with(b"0") {
                    client.revoke_subscription(bus, turn);
                }
            }
            Client::Link(_) => unreachable!("a link has no subscriptions"),
            Client::Nats(client) => {
                let group = group.as_deref().map(str::as_bytes);
                client.refuse_subscription_to(pattern.as_bytes(), group, (&sid, true), bus, turn);
            }
        }
        bus.remove_subscription(key, true, turn);
    }
}
