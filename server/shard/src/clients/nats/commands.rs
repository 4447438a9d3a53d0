//! The NATS operations `CONNECT`, `SUB` and `UNSUB`.

use super::NatsClient;
use crate::auth::{ClientInfo, UserMatch};
use crate::base::close_reason::CloseReason;
use crate::budget::memory_accounting::MemoryKind;
use crate::bus::Bus;
use crate::bus::stream_hooks::SubscribeArgs;
use crate::clients::authentication::{AuthRequest, AuthResult, Identity};
use crate::delivery::subscription::NewSubscription;
use crate::event::turn::Turn;
use crate::router::subjects::SubjectId;
use ringbolt_protocol::headers::one_line;
use ringbolt_protocol::subject::Pattern;

/// The supported protocol versions.
const PROTOCOLS: std::ops::RangeInclusive<i64> = 0..=1;

impl NatsClient {
    pub(super) fn connect(&mut self, options: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) {
        self.end_round_trip(turn.now);
        let before = self.own_bytes();
        let merged = self.options.merge(options);
        bus.sinks.memory.add(MemoryKind::Connections, self.own_bytes());
        bus.sinks.memory.subtract(MemoryKind::Connections, before);
        if merged.is_err() {
            self.report(
                || "CONNECT options are not a JSON object or have a wrong type".to_owned(),
                bus,
                turn,
            );
            return self.close(CloseReason::ProtocolError, None, bus, turn);
        }
        let options = &self.options;
        if options.new_account || !options.credentials().account.is_empty() {
            return self.finish_connect(Err("CONNECT may not select an account".into()), bus, turn);
        }
        let program = &|| ClientInfo {
            name: options.name.clone(),
            lang: options.lang.clone(),
            version: options.version.clone(),
            protocol: options.protocol,
        };
        let is_checked = bus.accounts.access().required(self.sender.transport);
        let nonce = if is_checked { self.nonce() } else { String::new() };
        let request =
            AuthRequest { credentials: options.credentials(), challenge: nonce.as_bytes(), program };
        match self.sender.authenticate(&request, bus, turn) {
            Some(auth_result) => self.finish_connect(auth_result, bus, turn),
            None => self.sender.await_auth_result(bus, turn),
        }
    }

    /// Admits a client that skips `CONNECT` as the no-auth user, if there is one. Returns whether it did.
    pub(super) fn admit_anonymous(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        debug_assert!(self.options.credentials().name_nobody(), "no CONNECT was received");
        let auth_result =
            match bus.accounts.access().claim(self.options.credentials(), b"", None, self.sender.transport) {
                UserMatch::User(user) => Ok(Identity::Listed(user)),
                _ => Err("the first operation was not CONNECT".into()),
            };
        let is_admitted = self.finish_auth(auth_result, bus, turn);
        if is_admitted {
            // There is no login to hold back, so the client is disconnected if the account turns out full.
            self.sender.claim_seat(self.sender.account, (false, false), bus, turn);
        }
        is_admitted
    }

    fn finish_auth(&mut self, auth_result: AuthResult<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        (self.last_subject, self.previous_limits) = (SubjectId::NONE, None);
        let had_grant = self.sender.principal.grant.is_some();
        if let Err(reason) = self.sender.finish_auth(auth_result, bus, turn) {
            self.close(reason, reason.nats(), bus, turn);
        }
        if had_grant
            || self.sender.principal.account_limits.is_some()
            || self.sender.principal.grant.is_some()
        {
            self.needs_info |= self.take_payload_limit(bus);
        }
        bus.sinks.delivery.is_open(self.sender.id)
    }

    /// Completes a `CONNECT` once the auth result is known.
    pub fn finish_connect(&mut self, auth_result: AuthResult<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        if !self.finish_auth(auth_result, bus, turn) {
            return;
        }
        self.options.headers &= bus.accounts.access().nats_headers;
        let options = &self.options;
        let refusal = if !PROTOCOLS.contains(&options.protocol) {
            Some(CloseReason::ProtocolVersion)
        } else if options.no_responders && !options.headers {
            Some(CloseReason::NoHeaders)
        } else {
            None
        };
        if let Some(reason) = refusal {
            return self.close(reason, reason.nats(), bus, turn);
        }
        self.limits.headers = options.headers;

        if let Some(receiver) = bus.sinks.delivery.receivers.get_mut(self.sender.id) {
            receiver.headers = options.headers;
            let mut checks = receiver.take_checks();
            let before = std::mem::replace(&mut checks.no_echo, !options.echo);
            receiver.set_checks(checks);
            if before == options.echo {
                bus.sinks.ack_groups.recheck_connection(self.sender.id);
            }
        }
        self.answer_ok(bus, turn);
    }

    /// `group_exists` means that streams have confirmed that the durable group exists.
    pub fn subscribe(
        &mut self,
        pattern: &[u8],
        group: Option<&[u8]>,
        (sid, group_exists): (&[u8], bool),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let text = |bytes| std::str::from_utf8(bytes).unwrap_or_default();
        if !self.sender.may_subscribe(text(pattern), group.map(text), turn) {
            return self.refuse_subscription_to(pattern, group, (sid, false), bus, turn);
        }
        if pattern.split(|&letter| letter == b'.').count() > bus.limits().nats_pattern_tokens_max {
            return self.refuse_long_pattern(pattern, sid, bus, turn);
        }
        let Some(receiver) = bus.sinks.delivery.receivers.get(self.sender.id) else { return };
        if receiver.subscriptions.count()
            >= self.sender.principal.subscriptions_max(bus.limits().subscriptions_max)
        {
            return self.refuse_more_subscriptions(bus, turn);
        }
        if receiver.subscriptions.by_sid(sid).is_some() {
            return self.answer_ok(bus, turn);
        }
        let group = group.map(std::str::from_utf8).transpose();
        let (Ok(pattern), Ok(group)) = (Pattern::relaxed(pattern), group) else {
            return self.error("Invalid Subject", bus, turn);
        };
        let Ok((group, ack_options)) = group.map_or(Ok((None, None)), |name| {
            self.sender.parse_queue_name(name, bus, turn).map(|(name, ack_options)| (Some(name), ack_options))
        }) else {
            return self.error("Invalid Queue Group Options", bus, turn);
        };
        let filter = self.sender.filter_of(pattern);
        let (account, group) = (self.sender.account, group.as_deref());
        let wanted =
            NewSubscription { account, client_id: 0, sid, filter, pattern, group, ack_options, policy: None };
        if !bus.has_room_for(self.sender.id, &wanted, turn) {
            return self.refuse_more_subscriptions(bus, turn);
        }
        if let Err(why) = bus.check_ack_options(&wanted) {
            let text = format!("Invalid Queue Group Options: {why}");
            self.report(|| text.clone(), bus, turn);
            return self.error(&text, bus, turn);
        }
        if wanted.is_durable() && !group_exists {
            let applied = bus.request_durable_join(
                self.sender.id,
                wanted,
                SubscribeArgs::Nats { sid: sid.to_vec() },
                turn,
            );
            return applied.unwrap_or_else(|why| self.refuse_group(why, bus, turn));
        }
        if !wanted.only_declares() {
            bus.subscribe(self.sender.id, wanted, turn);
        }
        self.answer_ok(bus, turn);
    }

    pub fn refuse_group(&mut self, why: &str, bus: &mut Bus, turn: &mut Turn<'_>) {
        let text = format!("Invalid Durable Group: {}", one_line(why));
        self.report(|| text.clone(), bus, turn);
        self.error(&text, bus, turn);
    }

    fn refuse_more_subscriptions(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        const WORDS: &str = "maximum subscriptions exceeded";
        self.report(|| WORDS.to_owned(), bus, turn);
        self.error(WORDS, bus, turn);
    }

    pub(super) fn unsubscribe(
        &mut self,
        sid: &[u8],
        deliveries_max: Option<u64>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let receiver = bus.sinks.delivery.receivers.get(self.sender.id);
        if let Some(key) = receiver.and_then(|receiver| receiver.subscriptions.by_sid(sid)) {
            bus.end_subscription_after(key, deliveries_max.unwrap_or(0), turn);
        }
        self.answer_ok(bus, turn);
    }
}
