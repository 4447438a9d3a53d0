//! What a shard says when it is asked of its connections: never on a message's way.

use super::{Members, Shard};
use crate::clients::Client;
use crate::clients::nats::NatsClient;
use crate::clients::sender::Stage;
use crate::closing::CloseReason;
use crate::delivery::subscription::Subscription;
use crate::event::Dialect;
use crate::identity::{ConnectionId, Nanos, PublisherId};
use crate::reports::closed::Past;
use crate::reports::{ConnectionReport, Ended, PatternReport, Traffic};
use crate::table::Key;
use ringbolt_protocol::nats::Connect;

impl Shard {
    /// Up to `most` connections whose slots begin at `from`, and the slot to go on from, if there is one.
    pub fn report(&self, from: u32, most: usize) -> (Vec<ConnectionReport>, Option<u32>) {
        let mut ids = self.members.clients.iter_from(from).map(Client::id);
        let taken: Vec<ConnectionId> = ids.by_ref().take(most).collect();
        let next = ids.next().map(|id| id.slot);
        (taken.into_iter().filter_map(|id| self.members.report_of(id)).collect(), next)
    }

    /// Up to `most` of the connections that were closed last, from that number on, and the number to go on
    /// from, if there is one.
    pub fn report_closed(&self, from: u64, most: usize) -> (Vec<ConnectionReport>, Option<u64>) {
        self.members.closed.part(from, most)
    }

    /// What closed connections had sent and got, by account.
    pub fn report_past(&self) -> Vec<(String, Past)> {
        let access = self.members.bus.accounts.access();
        let name = |number: u16| access.account(number).map(|account| account.name.clone());
        self.members.closed.past().filter_map(|(account, past)| Some((name(account.0)?, past))).collect()
    }

    /// Subscriptions of NATS clients among `most` places of the table from `from` on, and the place to go on
    /// from, if there is one.
    pub fn report_patterns(
        &self,
        is_wanted: impl Fn(ConnectionId) -> bool,
        from: usize,
        most: usize,
    ) -> (Vec<PatternReport>, Option<usize>) {
        let delivery = &self.members.bus.outlets.delivery;
        let report = |(_, subscription): (Key, &Subscription)| {
            let connection = delivery.receivers.id_at(subscription.slot)?;
            if is_wanted(connection) {
                self.members.report_of_pattern(connection, subscription)
            } else {
                None
            }
        };
        let (places, next) = delivery.subscriptions.part(from, most);
        (places.filter_map(report).collect(), next)
    }
}

impl Members {
    fn report_of_pattern(
        &self,
        connection: ConnectionId,
        subscription: &Subscription,
    ) -> Option<PatternReport> {
        let Client::Nats(client) = self.clients.get(connection)? else { return None };
        let account = self.bus.accounts.access().account(subscription.account.0);
        Some(PatternReport {
            connection,
            number: client.number,
            account: account.map(|account| account.name.clone()).unwrap_or_default(),
            pattern: subscription.pattern.to_string(),
            group: subscription.group.as_ref().map(|name| name.to_string()),
            id: String::from_utf8_lossy(subscription.sid()).into_owned(),
            delivered: subscription.delivered,
            deliveries_max: Some(subscription.deliveries_max).filter(|&max| max != u64::MAX),
        })
    }

    pub(super) fn report_of(&self, id: ConnectionId) -> Option<ConnectionReport> {
        let client = self.clients.get(id)?;
        let receiver = self.bus.outlets.delivery.receivers.get(id)?;
        let (sender, access) = (client.sender(), self.bus.accounts.access());
        let epoch = self.bus.identity.unix_epoch_nanos;
        let nats = match client {
            Client::Native(_) => None,
            Client::Nats(client) => Some(&**client),
        };
        let options = nats.map(|nats| &nats.options);
        let text = |of: fn(&Connect) -> &str| options.map(|options| of(options).to_owned());
        // Whom a certificate names need not say who it is.
        let mapped = nats.filter(|nats| nats.is_known_by_certificate(access));
        let mapped = mapped.and_then(|nats| access.user(nats.user()?));
        let mapped = mapped.map(|user| user.name.clone());
        let account = access.account(sender.account.0).filter(|_| sender.stage == Stage::Ready);
        Some(ConnectionReport {
            at: PublisherId { shard: self.bus.outlets.own, connection: id },
            number: nats.map_or(0, |nats| nats.number),
            dialect: client.dialect(),
            transport: sender.transport,
            peer: sender.peer,
            opened: epoch + sender.opened_at.0,
            heard: epoch + sender.received_at.0,
            ended: None,
            round_trip_nanos: nats.map_or(0, NatsClient::round_trip_nanos),
            pending_bytes: receiver.outbox.queued_bytes(),
            traffic: Traffic {
                messages_in: sender.messages_in,
                messages_out: receiver.messages_out,
                bytes_in: sender.bytes_in,
                bytes_out: receiver.bytes_out,
            },
            name: text(|options| &options.name).unwrap_or_default(),
            lang: text(|options| &options.lang).unwrap_or_default(),
            version: text(|options| &options.version).unwrap_or_default(),
            user: mapped.or_else(|| text(|options| options.credentials().name())).unwrap_or_default(),
            secured: sender.secured.as_deref().cloned().map(Box::new),
            account: account.map(|account| account.name.clone()).unwrap_or_default(),
            subscriptions: receiver.subscriptions.count(),
        })
    }

    /// A connection ends, and has all it had.
    pub(super) fn remember(
        &mut self,
        id: ConnectionId,
        reason: CloseReason,
        words: &'static str,
        now: Nanos,
    ) {
        let Some(mut report) = self.report_of(id) else { return };
        if report.dialect != Dialect::Nats {
            return;
        }
        if let Some(client) = self.clients.get(id) {
            let is_slow = reason == CloseReason::SlowConsumer;
            self.closed.count(client.sender().account, &report.traffic, is_slow);
        }
        let most = self.bus.limits().closed_connections_max;
        if most == 0 {
            return;
        }
        let unix_nanos = self.bus.identity.unix_epoch_nanos + now.0;
        report.ended = Some(Ended { unix_nanos, reason: words });
        self.closed.keep(Box::new(report), most);
    }
}
