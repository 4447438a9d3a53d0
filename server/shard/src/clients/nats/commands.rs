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
use crate::queue_groups::options::parse_group;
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
        bus.outlets.ledger.add(MemoryKind::Connections, self.own_bytes());
        bus.outlets.ledger.subtract(MemoryKind::Connections, before);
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
        let plea = AuthRequest { credentials: options.credentials(), challenge: nonce.as_bytes(), program };
        match self.sender.identify(&plea, bus, turn) {
            Some(finding) => self.finish_connect(finding, bus, turn),
            None => self.sender.await_finding(bus, turn),
        }
    }

    /// Admits a client that skips `CONNECT` as the no-auth user, if there is one. Returns whether it did.
    pub(super) fn admit_unnamed(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        debug_assert!(self.options.credentials().name_nobody(), "no CONNECT was received");
        let finding =
            match bus.accounts.access().claim(self.options.credentials(), b"", None, self.sender.transport) {
                UserMatch::User(user) => Ok(Identity::Listed(user)),
                _ => Err("the first operation was not CONNECT".into()),
            };
        self.conclude(finding, bus, turn)
    }

    fn conclude(&mut self, finding: AuthResult<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        (self.last_subject, self.begun_under) = (SubjectId::NONE, None);
        let had_grant = self.sender.principal.grant.is_some();
        if let Err(reason) = self.sender.conclude(finding, bus, turn) {
            self.close(reason, reason.nats(), bus, turn);
        }
        if had_grant || self.sender.principal.grant.is_some() {
            self.owes_info |= self.take_payload_limit(bus);
        }
        bus.outlets.delivery.is_open(self.sender.id)
    }

    /// Completes a `CONNECT` once the auth result is known.
    pub fn finish_connect(&mut self, finding: AuthResult<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        if !self.conclude(finding, bus, turn) {
            return;
        }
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

        if let Some(receiver) = bus.outlets.delivery.receivers.get_mut(self.sender.id) {
            receiver.headers = options.headers;
            let mut watch = receiver.take_watch();
            let before = std::mem::replace(&mut watch.no_echo, !options.echo);
            receiver.set_watch(watch);
            if before == options.echo {
                bus.outlets.work.rights_changed_of(self.sender.id);
            }
        }
        self.answer_ok(bus, turn);
    }

    /// `is_kept` means that streams have confirmed that the durable group exists.
    pub fn subscribe(
        &mut self,
        pattern: &[u8],
        group: Option<&[u8]>,
        (sid, is_kept): (&[u8], bool),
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
        let Some(receiver) = bus.outlets.delivery.receivers.get(self.sender.id) else { return };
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
        let Ok((group, work)) =
            group.map_or(Ok((None, None)), |name| parse_group(name).map(|(name, work)| (Some(name), work)))
        else {
            return self.error("Invalid Queue Group Options", bus, turn);
        };
        let filter = self.sender.filter_of(pattern);
        let (account, group) = (self.sender.account, group.as_deref());
        let wanted =
            NewSubscription { account, client_id: 0, sid, filter, pattern, group, work, policy: None };
        if !bus.has_room_for(self.sender.id, &wanted, turn) {
            return self.refuse_more_subscriptions(bus, turn);
        }
        if wanted.is_durable() && !is_kept {
            let applied = bus.apply(self.sender.id, wanted, SubscribeArgs::Nats { sid: sid.to_vec() }, turn);
            return applied.unwrap_or_else(|why| self.refuse_group(why, bus, turn));
        }
        bus.subscribe(self.sender.id, wanted, turn);
        self.answer_ok(bus, turn);
    }

    pub fn refuse_group(&mut self, why: &str, bus: &mut Bus, turn: &mut Turn<'_>) {
        let words = format!("Invalid Durable Group: {}", one_line(why));
        self.report(|| words.clone(), bus, turn);
        self.error(&words, bus, turn);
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
        let receiver = bus.outlets.delivery.receivers.get(self.sender.id);
        if let Some(key) = receiver.and_then(|receiver| receiver.subscriptions.by_sid(sid)) {
            bus.end_subscription_after(key, deliveries_max.unwrap_or(0), turn);
        }
        self.answer_ok(bus, turn);
    }
}
