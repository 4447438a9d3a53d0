//! Sends acknowledgements, deliveries and stored messages straight to the one NATS subscription that takes
//! them. The address is resolved once for all the subjects of an inbox.

use super::host::ShardHost;
use crate::base::ids::AccountId;
use crate::budget::steps::BYTES_PER_STEP;
use crate::message::{HeaderOptions, Message, Payload, Publication};
use crate::router::Target;
use ringbolt_protocol::swar;
use ringbolt_streams::{Address, Asker, Outgoing};

impl ShardHost<'_, '_> {
    /// The subscription that alone receives output for the address, if it needs no further routing.
    #[inline]
    pub fn sole_receiver(&mut self, to: Address<'_>) -> Option<(AccountId, Target)> {
        let inbox = &self.state.inbox;
        if let Some(receiver @ (account, _)) = inbox.receiver
            && inbox.asker == to.asker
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
    fn resolve_inbox(&mut self, to: Address<'_>) -> Option<(AccountId, Target)> {
        let own = self.bus.sinks.own;
        let is_plain = |asker: Asker| asker.shard == own && asker.flags == 0 && asker.correlation_id == 0;
        // Reserved subjects, service replies and the replies of private requests begin like this.
        let is_special = matches!(to.subject.as_bytes(), [b'$' | b' ', ..] | [b'_', b'R' | b'G', ..]);
        if is_special || !to.group.is_empty() || !to.asker.is_none_or(is_plain) {
            return None;
        }
        let account = self.resolve(to)?.account;
        if self.bus.accounts.imports.involves(account) || !self.match_subject(account, to.subject) {
            return None;
        }
        // The requester's permissions restrict only what other clients receive.
        let target = self.state.match_set.only_plain()?;
        let is_requester = to.asker.is_none_or(|asker| asker.slot == target.slot);
        if !is_requester || self.bus.sinks.delivery.is_native(target) {
            return None;
        }
        let inbox = &mut self.state.inbox;
        inbox.alike = self.state.alike;
        inbox.asker = to.asker;
        to.account.clone_into(&mut inbox.account);
        to.subject.clone_into(&mut inbox.subject);
        inbox.receiver = Some((account, target));
        inbox.receiver
    }

    /// Whether the address has one receiver, which can take more.
    #[inline]
    pub fn is_inbox_ready(&mut self, to: Address<'_>) -> bool {
        let Some((_, target)) = self.sole_receiver(to) else { return false };
        let most = self.queued_bytes_max();
        let delivery = &mut self.bus.sinks.delivery;
        delivery.subscriptions.at(target.subscription).left > 0
            && delivery
                .receivers
                .at(target.slot)
                .is_some_and(|own| own.open && own.outbox.queued_bytes() <= most)
    }

    /// Returns false, and sends nothing, if the message needs routing.
    #[inline]
    pub fn send_to_inbox(&mut self, to: Address<'_>, message: Outgoing<'_>) -> bool {
        if message.whole.len() >= self.bus.limits().shared_payload_bytes_min {
            return false;
        }
        let Some((account, target)) = self.sole_receiver(to) else { return false };
        let header_options = &HeaderOptions { permission_subject: Some(to.subject), ..HeaderOptions::PLAIN };
        let publication = &Publication {
            account,
            reply: Some(message.reply).filter(|reply| !reply.is_empty()),
            header_options,
            header_bytes: message.header_bytes as u32,
            payload: Payload::Copied(message.whole),
            ..Publication::EMPTY
        };
        let names_subject = !message.shown.is_empty() && message.shown != to.subject;
        let subject = if names_subject { message.shown } else { to.subject };
        let sinks = &mut self.bus.sinks;
        self.turn.charge(2 + message.whole.len() / BYTES_PER_STEP);
        let delivered = &Message { subject, publication };
        sinks.delivery.deliver_from_stream(target, delivered, names_subject, &mut sinks.memory, self.turn);
        if let (Some(asker), false) = (to.asker, message.reply.is_empty()) {
            sinks.check_reader(asker.slot, account, to.subject);
        }
        true
    }
}
