//! Sends acknowledgements, deliveries and stored messages straight to the one subscription or other shard
//! that takes them. The address is resolved once for all the subjects of an inbox.

use super::envelope::{ADMINISTRATOR, Output, publisher_of};
use super::host::{InboxReceiver, ShardHost};
use super::output::StreamMessage;
use crate::base::ids::AccountId;
use crate::budget::steps::BYTES_PER_STEP;
use crate::bus::fan_out::{Deliverable, FanOut, HOPS_MAX};
use crate::message::{HeaderOptions, Message};
use crate::router::Target;
use ringbolt_protocol::swar;
use ringbolt_streams::{Address, Content, Response};
use std::cell::OnceCell;

impl ShardHost<'_, '_> {
    /// The only receiver of this output, unless the server must see it too.
    #[inline(always)]
    pub fn direct_receiver(&mut self, output: &Output<'_>) -> Option<(AccountId, InboxReceiver)> {
        let Output { to, message, content } = output;
        let is_plain = match content {
            Content::Delivery(_) | Content::Stored { .. } | Content::PubAck { .. } => true,
            // The answers to task requests have headers, unlike those that are audited.
            Content::Response(Response { status: 0, .. }) => {
                to.asker.is_some() && (message.header_bytes > 0 || self.state.audits.is_empty())
            }
            _ => false,
        };
        // All of the server's own requesters have that slot.
        let is_for_client = to.asker.is_none_or(|asker| asker.slot != ADMINISTRATOR.slot);
        if is_plain && is_for_client { self.sole_receiver(to) } else { None }
    }

    /// The only receiver of output for the address, if that needs no further routing.
    #[inline(always)]
    fn sole_receiver(&mut self, to: &Address<'_>) -> Option<(AccountId, InboxReceiver)> {
        let inbox = &self.state.inbox;
        if let Some(receiver @ (account, _)) = inbox.receiver
            && inbox.requester == to.asker.map(publisher_of)
            && to.group.is_empty()
            && swar::same(inbox.account.as_bytes(), to.account.as_bytes())
            && (swar::same(inbox.subject.as_bytes(), to.subject.as_bytes())
                || self.bus.accounts.namespace(account).router.is_alike(
                    inbox.alike,
                    &inbox.subject,
                    to.subject,
                ))
        {
            return Some(receiver);
        }
        self.resolve_inbox(to)
    }

    #[inline(never)]
    fn resolve_inbox(&mut self, to: &Address<'_>) -> Option<(AccountId, InboxReceiver)> {
        // Reserved subjects, service replies and the replies of private requests begin like this.
        let is_special = matches!(to.subject.as_bytes(), [b'$' | b' ', ..] | [b'_', b'R' | b'G', ..]);
        if is_special || !to.group.is_empty() {
            return None;
        }
        let account = self.resolve(*to)?.account;
        if !self.match_subject(account, to.subject) || self.state.match_set.is_exported {
            return None;
        }
        let receiver = self.matched_receiver(to)?;
        let inbox = &mut self.state.inbox;
        inbox.alike = self.state.alike;
        inbox.requester = to.asker.map(publisher_of);
        to.account.clone_into(&mut inbox.account);
        to.subject.clone_into(&mut inbox.subject);
        inbox.receiver = Some((account, receiver));
        inbox.receiver
    }

    /// The only receiver in the current match set. A requester's permissions restrict what other clients
    /// receive, so it must be the requester, or the shard that knows those permissions.
    fn matched_receiver(&mut self, to: &Address<'_>) -> Option<InboxReceiver> {
        let found = &self.state.match_set;
        let sinks = &mut self.bus.sinks;
        if let Some(target) = found.only_plain() {
            let is_requester =
                to.asker.is_none_or(|asker| asker.shard == sinks.own && asker.slot == target.slot);
            let is_native = sinks.delivery.is_native(target);
            return is_requester.then_some(InboxReceiver::Subscription { target, is_native });
        }
        let shard = found.remote.iter().next()?;
        let is_alone = found.remote.len() == 1
            && found.plain.is_empty()
            && found.groups.is_empty()
            && found.peers.is_empty()
            && found.streams().is_empty();
        (is_alone && to.asker.is_none_or(|asker| asker.shard == shard)).then_some(InboxReceiver::Shard(shard))
    }

    /// Whether the address has one receiver, which can take more.
    #[inline]
    pub fn is_inbox_ready(&mut self, to: &Address<'_>) -> bool {
        self.sole_receiver(to).is_some_and(|(_, receiver)| self.is_ready(receiver))
    }

    #[inline]
    pub fn is_ready(&mut self, receiver: InboxReceiver) -> bool {
        let target = match receiver {
            InboxReceiver::Subscription { target, .. } => target,
            InboxReceiver::Shard(shard) => {
                return self.state.congested.is_empty() && !self.bus.sinks.mesh.is_half_full(shard);
            }
        };
        let most = self.queued_bytes_max();
        let delivery = &mut self.bus.sinks.delivery;
        delivery.subscriptions.at(target.subscription).left > 0
            && delivery
                .receivers
                .at(target.slot)
                .is_some_and(|own| own.open && own.outbox.queued_bytes() <= most)
    }

    /// Sends output to its [direct receiver](ShardHost::direct_receiver).
    #[inline(always)]
    pub fn send_to_inbox(&mut self, (account, receiver): (AccountId, InboxReceiver), output: &Output<'_>) {
        let Output { to, message, .. } = output;
        let sinks = &mut self.bus.sinks;
        let (target, is_native) = match receiver {
            InboxReceiver::Subscription { target, is_native } => (target, is_native),
            InboxReceiver::Shard(shard) => {
                self.state.envelopes.send_output(shard, output, sinks, self.turn);
                return;
            }
        };
        let is_plain = !is_native
            && message.whole.len() < sinks.limits.shared_payload_bytes_min
            && to.asker.is_none_or(|asker| asker.flags == 0 && asker.correlation_id == 0);
        if is_plain {
            let header_options =
                HeaderOptions { permission_subject: Some(to.subject), ..HeaderOptions::PLAIN };
            let names_subject = !message.shown.is_empty() && message.shown != to.subject;
            let subject = if names_subject { message.shown } else { to.subject };
            let delivered = &Message { subject, publication: &output.publication(account, &header_options) };
            self.turn.charge(2 + message.whole.len() / BYTES_PER_STEP);
            sinks.delivery.deliver_from_stream(
                target,
                delivered,
                names_subject,
                &mut sinks.memory,
                self.turn,
            );
        } else {
            self.encode_for(account, target, output);
        }
        if let (Some(asker), false) = (to.asker, message.reply.is_empty()) {
            self.bus.sinks.check_reader(asker.slot, account, to.subject);
        }
    }

    #[inline(never)]
    fn encode_for(&mut self, account: AccountId, target: Target, output: &Output<'_>) {
        let inboxes = &self.bus.stream_hooks.as_ref().expect("streams are enabled").inboxes;
        let envelopes = &self.state.envelopes;
        let message = StreamMessage { account, output, shared: &OnceCell::new(), inboxes, envelopes };
        let sinks = &mut self.bus.sinks;
        message.deliver(
            &mut FanOut { sinks, subject_hash: 0, hops: HOPS_MAX, foreign: false },
            target,
            self.turn,
        );
    }
}
