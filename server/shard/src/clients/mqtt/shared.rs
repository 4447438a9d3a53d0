//! Shared subscriptions on a server with a store. All members pull the stored messages from one consumer, and
//! get the others as a queue group.

use super::client::{MqttClient, after_seconds};
use super::record::group_key;
use super::state::{Defining, Inbox, Member};
use super::stored::{INBOX_BYTES_MAX, PULL_RETRY_NANOS};
use crate::base::ids::Nanos;
use crate::bus::Bus;
use crate::bus::mqtt::store_requests::{Pull, PullEnd, PullEvent, Settlement, StoreKey, StoreRequest};
use crate::delivery::mqtt_output::Origin;
use crate::delivery::write_mqtt::Offered;
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::SubscriptionOptions;
use ringbolt_protocol::mqtt::topic::Filter;

/// The unacknowledged messages of one member, so that a slow one leaves the rest to the others.
const HELD_MESSAGES_MAX: usize = 64;
/// The interval at which a member reports the messages that it holds, so that no other member gets them.
const REPORT_SECONDS: u32 = 4;
/// Members that may not receive a message return it so often, which takes ten seconds or more. It is then
/// dropped, so that such messages cannot stop a group that has no member for them.
const DECLINES_MAX: u64 = 100;

impl Member {
    fn held(&self) -> impl Iterator<Item = u64> {
        self.open.iter().copied().chain(self.inbox.sequences())
    }

    pub(super) fn due(&self) -> Option<Nanos> {
        self.retry_at.into_iter().chain(self.held().next().map(|_| self.report_at)).min()
    }
}

impl MqttClient {
    pub(super) fn join_group(&mut self, filter: &Filter, group: &str, options: SubscriptionOptions) {
        if let Some(member) = self.members.iter_mut().find(|member| member.filter == *filter) {
            member.options = options;
            return;
        }
        let number = self.next_serial();
        self.members.push(Member {
            number,
            key: group_key(group),
            filter: filter.clone(),
            options,
            is_defined: false,
            pull: None,
            retry_at: None,
            inbox: Inbox::default(),
            open: Default::default(),
            report_at: Nanos(0),
        });
    }

    /// The messages that the client has not acknowledged go to the other members.
    pub(super) fn leave_group(&mut self, filter: &Filter, bus: &mut Bus) {
        if let Some(index) = self.members.iter().position(|member| member.filter == *filter) {
            let member = self.members.remove(index);
            self.settle_held(&member, Settlement::Returned, bus);
        }
    }

    pub(super) fn leave_all_groups(&mut self, bus: &mut Bus) {
        for member in std::mem::take(&mut self.members) {
            self.settle_held(&member, Settlement::Returned, bus);
        }
    }

    fn settle_held(&self, member: &Member, settlement: Settlement, bus: &mut Bus) {
        member.held().for_each(|sequence| {
            self.ask(StoreRequest::Settle(member.key.clone(), sequence, settlement), bus);
        });
    }

    pub(super) fn define_group(&mut self, bus: &mut Bus) {
        let Some(member) = self.members.iter().find(|member| !member.is_defined) else { return };
        let (key, patterns) = (member.key.clone(), member.filter.patterns().map(str::to_owned).collect());
        self.defining = Some(Defining::Member(member.number));
        self.ask(StoreRequest::Define { key, patterns, must_exist: false, record_sequence: None }, bus);
    }

    pub(super) fn on_group_event(
        &mut self,
        key: StoreKey,
        serial: u32,
        event: PullEvent,
        bus: &mut Bus,
        turn: &Turn<'_>,
    ) {
        match (self.members.iter_mut().find(|member| member.key == key), event) {
            (Some(member), PullEvent::Message { delivery, is_repeated, .. }) => {
                if member.held().next().is_none() {
                    member.report_at = after_seconds(REPORT_SECONDS, turn);
                }
                if !is_repeated || member.held().all(|sequence| sequence != delivery.sequence) {
                    member.inbox.push(delivery, false);
                }
            }
            (None, PullEvent::Message { delivery, .. }) => {
                self.ask(StoreRequest::Settle(key, delivery.sequence, Settlement::Returned), bus);
            }
            (Some(member), PullEvent::Ended(end)) if member.pull == Some(serial) => {
                member.pull = None;
                member.retry_at =
                    (end == PullEnd::Interrupted).then_some(Nanos(turn.now.0 + PULL_RETRY_NANOS));
            }
            _ => {}
        }
    }

    pub(super) fn finish_shared(&mut self, number: u32, sequence: u64, bus: &mut Bus) {
        if let Some(member) = self.members.iter_mut().find(|member| member.number == number) {
            member.open.remove(&sequence);
            let request = StoreRequest::Settle(member.key.clone(), sequence, Settlement::Done);
            self.ask(request, bus);
        }
    }

    pub(super) fn serve_groups(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let window = bus.sinks.delivery.change_mqtt(self.sender.id, |output| output.window).unwrap_or(0);
        turn.charge(self.members.len());
        for index in 0..self.members.len() {
            self.send_shared(index, bus, turn);
            let (serial, member) = (self.next_serial(), &mut self.members[index]);
            member.retry_at.take_if(|at| *at <= turn.now);
            let messages = window
                .min(HELD_MESSAGES_MAX)
                .saturating_sub(member.open.len() + member.inbox.sequences().len());
            let is_idle = member.is_defined && member.pull.is_none() && member.retry_at.is_none();
            if is_idle && messages > 0 && member.inbox.bytes <= INBOX_BYTES_MAX {
                member.pull = Some(serial);
                let pull = Pull { key: member.key.clone(), serial, messages, rewinds: false, waits: true };
                self.ask(StoreRequest::Pull(pull), bus);
            }
            if self.members[index].report_at <= turn.now {
                self.members[index].report_at = after_seconds(REPORT_SECONDS, turn);
                self.settle_held(&self.members[index], Settlement::InProgress, bus);
            }
        }
    }

    fn send_shared(&mut self, index: usize, bus: &mut Bus, turn: &mut Turn<'_>) {
        while turn.has_budget()
            && let member @ Member { number, filter, .. } = &self.members[index]
            && let Some(first) = member.inbox.first()
        {
            let (number, sequence) = (*number, first.0.sequence);
            if first.0.deliveries <= DECLINES_MAX
                && !self.may_receive(&first.0.subject, filter.group.as_deref(), turn)
            {
                self.ask(StoreRequest::Settle(member.key.clone(), sequence, Settlement::Declined), bus);
                self.members[index].inbox.pop();
                continue;
            }
            let options = filter.matches(&first.0.subject).then_some(&member.options).into_iter();
            let offered = self.offer(
                first,
                Origin::Shared(number, sequence),
                (options, filter.group.as_deref()),
                bus,
                turn,
            );
            if !self.is_taken(offered, turn) {
                return;
            }
            self.members[index].inbox.pop();
            self.members[index].open.insert(sequence);
            if offered == Offered::Done {
                self.finish_shared(number, sequence, bus);
            }
        }
    }
}
