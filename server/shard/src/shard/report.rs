//! Builds monitoring reports and control events about connections, off the hot path.

use super::{Shard, ShardState};
use crate::ack_groups::report::GroupCursor;
use crate::auth::Protocol;
use crate::auth::tls::TlsInfo;
use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, Nanos, PublisherId};
use crate::budget::steps::CLOSE_STEPS;
use crate::bus::system_requests::USER_INFO;
use crate::clients::Client;
use crate::clients::nats::NatsClient;
use crate::clients::sender::Stage;
use crate::collections::slot_map::Key;
use crate::control::{ConnectionEvent, ControlEvent, Request, Service, SystemMessage};
use crate::delivery::subscription::Subscription;
use crate::event::turn::Turn;
use crate::limits::{LANES, Limits};
use crate::metrics::subject_counts::SubjectCounts;
use crate::monitoring::closed_connections::ClosedTotals;
use crate::monitoring::connections::{
    AgentCursor, AgentPage, ConnectionReport, Ended, PatternReport, Traffic,
};
use crate::monitoring::latency::LatencyHistogram;
use crate::monitoring::queues::QueueReport;
use ringbolt_streams::{Clock, LeaderReports, ReplicaCursor, StreamId};

/// Where the next page of [`Shard::report_queues`] starts.
#[derive(Debug)]
pub struct QueueCursor(QueuePlace);

#[derive(Debug)]
enum QueuePlace {
    Memory(GroupCursor),
    /// After this stream.
    Durable(Option<StreamId>),
}

impl Default for QueueCursor {
    fn default() -> QueueCursor {
        QueueCursor(QueuePlace::Memory(GroupCursor::default()))
    }
}

impl Shard {
    pub fn latency(&self) -> &[LatencyHistogram; LANES] {
        &self.state.bus.sinks.delivery.latency.histograms
    }

    /// The time until streams answer a publish: those with one replica, and those with several.
    #[doc(hidden)]
    pub fn publish_latency(&self) -> &[LatencyHistogram; 2] {
        &self.state.bus.sinks.delivery.latency.publishes
    }

    /// The estimated publishes by subject, since the I/O layer last took them.
    pub fn traffic_mut(&mut self) -> &mut SubjectCounts {
        &mut self.state.bus.traffic.counts
    }

    pub fn limits(&self) -> &Limits {
        self.state.bus.limits()
    }

    /// Up to `most` connections starting at slot `from`, and the cursor for the next page.
    pub fn report(&self, from: u32, most: usize) -> (Vec<ConnectionReport>, Option<u32>) {
        let mut ids = self.state.clients.iter_from(from).filter(|client| !client.is_link()).map(Client::id);
        let taken: Vec<ConnectionId> = ids.by_ref().take(most).collect();
        let next = ids.next().map(|id| id.slot);
        (taken.into_iter().filter_map(|id| self.state.report_of(id)).collect(), next)
    }

    /// Up to `most` recently closed connections starting at `from`, and the cursor for the next page.
    pub fn report_closed(&self, from: u64, most: usize) -> (Vec<ConnectionReport>, Option<u64>) {
        self.state.closed.part(from, most)
    }

    /// Up to `most` agents starting at `from`.
    pub fn report_agents(&self, from: &AgentCursor, most: usize) -> AgentPage {
        self.state.bus.registry.engine().map(|engine| engine.report(from, most)).unwrap_or_default()
    }

    /// A page of the ack groups in memory or the durable ones led here, and the cursor for the next page.
    #[doc(hidden)]
    pub fn report_queues(&self, from: QueueCursor, now: Nanos) -> (Vec<QueueReport>, Option<QueueCursor>) {
        let (reports, next) = match from.0 {
            QueuePlace::Memory(cursor) => {
                let (reports, next) = self.state.bus.sinks.ack_groups.report(cursor, now);
                let durable = self.state.streams.as_ref().map(|_| QueuePlace::Durable(None));
                (reports, next.map(QueuePlace::Memory).or(durable))
            }
            QueuePlace::Durable(after) => {
                let clock = self.stream_clock(now);
                let page = self.state.streams.as_ref().map(|own| own.streams.group_reports(after, clock));
                let (reports, last) = page.unwrap_or_default();
                let next = last.map(|last| QueuePlace::Durable(Some(last)));
                (reports.into_iter().map(QueueReport::from).collect(), next)
            }
        };
        (reports, next.map(QueueCursor))
    }

    /// A page of the figures of the streams that are led here, and the cursor for the next page.
    #[doc(hidden)]
    pub fn report_led(&self, from: &ReplicaCursor, now: Nanos) -> (LeaderReports, Option<ReplicaCursor>) {
        let clock = self.stream_clock(now);
        self.state.streams.as_ref().map(|own| own.streams.leader_reports(from, clock)).unwrap_or_default()
    }

    pub(super) fn stream_clock(&self, now: Nanos) -> Clock {
        Clock { now: now.0, unix: self.state.bus.sinks.delivery.system_epoch_nanos() + now.0 }
    }

    /// Traffic totals of closed connections, by account.
    pub fn report_past(&self) -> Vec<(String, ClosedTotals)> {
        let access = self.state.bus.accounts.access();
        let name = |number: u16| access.account(number).map(|account| account.name.clone());
        self.state.closed.past().filter_map(|(account, past)| Some((name(account.0)?, past))).collect()
    }

    /// The NATS subscriptions in `most` slots starting at `from`, and the cursor for the next page.
    pub fn report_patterns(
        &self,
        is_wanted: impl Fn(ConnectionId) -> bool,
        from: usize,
        most: usize,
    ) -> (Vec<PatternReport>, Option<usize>) {
        let delivery = &self.state.bus.sinks.delivery;
        let report = |(_, subscription): (Key, &Subscription)| {
            let connection = delivery.receivers.id_at(subscription.details.slot)?;
            if is_wanted(connection) { self.state.report_of_pattern(connection, subscription) } else { None }
        };
        let (places, next) = delivery.subscriptions.part(from, most);
        (places.filter_map(report).collect(), next)
    }
}

impl ShardState {
    fn report_of_pattern(
        &self,
        connection: ConnectionId,
        subscription: &Subscription,
    ) -> Option<PatternReport> {
        let sender = self
            .clients
            .get(connection)
            .map(Client::sender)
            .filter(|own| own.protocol != Protocol::Native)?;
        let account = self.bus.accounts.access().account(subscription.details.account.0);
        Some(PatternReport {
            connection,
            number: sender.number,
            account: account.map(|account| account.name.clone()).unwrap_or_default(),
            pattern: subscription.details.pattern.to_string(),
            group: subscription.details.group.as_ref().map(|name| name.to_string()),
            id: String::from_utf8_lossy(subscription.sid()).into_owned(),
            delivered: subscription.delivered(),
            deliveries_max: subscription.deliveries_max(),
        })
    }

    pub(super) fn report_of(&self, id: ConnectionId) -> Option<ConnectionReport> {
        let client = self.clients.get(id)?;
        let receiver = self.bus.sinks.delivery.receivers.get(id)?;
        let (sender, access) = (client.sender(), self.bus.accounts.access());
        let epoch = self.bus.sinks.delivery.system_epoch_nanos();
        let nats = match client {
            Client::Native(_) | Client::Mqtt(_) | Client::Link(_) => None,
            Client::Nats(client) => Some(&**client),
        };
        let [name, lang, version, claimed] = match client {
            Client::Native(client) => [&*client.handshake.name, &client.handshake.library, "", ""],
            Client::Mqtt(client) => [&*client.client_id, "mqtt", client.version.name(), &client.claimed_user],
            Client::Link(link) => [
                &*link.info.server_name,
                "",
                &link.info.version,
                link.user.as_ref().map_or("", |user| &user.name),
            ],
            Client::Nats(client) => {
                let options = &client.options;
                [&*options.name, &options.lang, &options.version, options.credentials().name()]
            }
        };
        let principal = &sender.principal;
        let user = sender.user_name(&self.bus).filter(|name| !name.is_empty()).unwrap_or(claimed);
        let secured = sender.secured.as_deref().cloned();
        let account = access
            .account(sender.account.0)
            .filter(|_| sender.stage == Stage::Ready || principal.is_announced);
        Some(ConnectionReport {
            at: PublisherId { shard: self.bus.sinks.own, connection: id },
            number: sender.number,
            dialect: sender.protocol.dialect(),
            transport: sender.transport,
            uses_shm: sender.uses_shm,
            is_mqtt: sender.protocol == Protocol::Mqtt,
            peer: sender.peer,
            opened: epoch + sender.opened_at.0,
            heard: epoch + sender.received_at.0,
            ended: None,
            round_trip_nanos: nats.map_or(0, NatsClient::round_trip_nanos),
            pending_bytes: receiver.outbox.queued_bytes()
                + receiver.mqtt.as_ref().map_or(0, |own| own.bytes()),
            traffic: Traffic {
                messages_in: sender.messages_in,
                messages_out: receiver.messages_out,
                bytes_in: sender.bytes_in,
                bytes_out: receiver.bytes_out,
            },
            name: name.into(),
            lang: lang.into(),
            version: version.into(),
            user: user.into(),
            method: principal.method,
            issuer: principal.grant().map_or("", |grant| &grant.issuer).into(),
            expires: principal.expires(),
            rate: principal.meter.as_ref().map(|meter| meter.rate(self.scanned_at.max(sender.received_at))),
            secured: secured.map(|secured| Box::new(TlsInfo { certificate_der: None, ..secured })),
            account: account.map_or("", |account| &account.name).into(),
            subscriptions: receiver.subscriptions.count(),
        })
    }

    pub(super) fn emit_connection_event(
        &self,
        id: ConnectionId,
        event: ConnectionEvent,
        turn: &mut Turn<'_>,
    ) {
        turn.charge(CLOSE_STEPS);
        let Some(mut report) = self.report_of(id) else { return };
        report.shorten();
        turn.effects.notices.push(ControlEvent::Happened(Box::new(report), event));
    }

    /// Passes a request and its client's details to the control plane.
    pub(super) fn pass_request_on(
        &self,
        id: ConnectionId,
        service: Service,
        message: SystemMessage,
        turn: &mut Turn<'_>,
    ) {
        let Some((client, asker)) = self.report_of(id).zip(self.clients.get(id)) else { return };
        let permissions = asker.sender().principal.permissions().filter(|_| message.subject == USER_INFO);
        let permissions = permissions.map(|permissions| (**permissions).clone());
        turn.charge(permissions.as_ref().map_or(0, |own| own.publish.count() + own.subscribe.count()));
        turn.effects.notices.push(ControlEvent::Request(Box::new(Request {
            is_imported: !asker.sender().is_in(message.account),
            service,
            message,
            client,
            permissions,
        })));
    }

    /// Records a closing connection before its teardown.
    pub(super) fn remember(&mut self, id: ConnectionId, reason: CloseReason, text: &'static str, now: Nanos) {
        let Some(mut report) = self.report_of(id) else { return };

        if let Some(client) = self.clients.get(id) {
            let is_slow = reason == CloseReason::SlowConsumer;
            self.closed.count(client.sender().account, &report.traffic, is_slow);
        }
        let most = self.bus.limits().closed_connections_max;
        if most == 0 || report.protocol() == Protocol::Native {
            return;
        }
        let unix_nanos = self.bus.sinks.delivery.system_epoch_nanos() + now.0;
        report.ended = Some(Ended { unix_nanos, reason: text });
        self.closed.keep(Box::new(report), most);
    }
}
