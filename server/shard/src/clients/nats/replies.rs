//! Protocol output for NATS clients: `INFO`, `+OK`, `-ERR`, `PING` and `PONG`.

use super::NatsClient;
use crate::auth::tls::{Tls, TlsAuth};
use crate::base::close_reason::CloseReason;
use crate::base::ids::AccountId;
use crate::budget::steps::{INFO_STEPS, REFUSAL_STEPS, steps_of_text};
use crate::bus::Bus;
use crate::event::turn::Turn;
use crate::monitoring::incidents::Severity;
use ringbolt_protocol::nats::{COMPATIBLE_API_LEVEL, COMPATIBLE_VERSION};
use ringbolt_protocol::nats::{Info, encode, link};
use std::borrow::Cow;

/// The framing around an error message.
const ERROR_BYTES: usize = b"-ERR ''\r\n".len();

/// Most `INFO` lines are shorter.
const INFO_BYTES: usize = 512;

/// The first protocol version that supports asynchronous `INFO`.
const PROTOCOL_WITH_INFO: i64 = 1;

impl NatsClient {
    pub fn send_info(&self, leaving: bool, bus: &mut Bus, turn: &mut Turn<'_>) {
        let line = self.info(leaving, false, bus);
        bus.sinks.delivery.send_reply(self.sender.id, &line, turn);
    }

    /// `follows_first_pong` marks the `INFO` that completes a login.
    fn info(&self, leaving: bool, follows_first_pong: bool, bus: &Bus) -> Vec<u8> {
        let identity = &bus.identity;
        let access = bus.accounts.access();
        let address = if self.is_websocket() { &identity.websocket } else { &identity.nats };
        let (host, port) = address.as_ref().map_or(("", 0), |(host, port)| (host.as_str(), *port));
        let nonce = if access.wants_nonce() { self.nonce() } else { String::new() };
        let links = &bus.sinks.links;
        let connect_urls = match links.is_enabled {
            true => links.connect_urls(self.is_websocket(), leaving || links.is_leaving),
            false => Vec::new(),
        };
        let info = Info {
            server_id: &identity.server_id,
            server_name: &identity.server_name,
            version: COMPATIBLE_VERSION,
            proto: 1,
            go: "rust",
            host,
            port,
            headers: bus.accounts.access().nats_headers,
            max_payload: self.sender.principal.payload_bytes_max(bus.limits().payload_bytes_max),
            client_id: self.sender.number,
            client_ip: self.sender.peer.map(|peer| peer.ip()),
            api_lvl: COMPATIBLE_API_LEVEL,
            jetstream: bus.stream_hooks.is_some(),
            domain: bus.stream_hooks.as_ref().map_or("", |streams| &streams.domain),
            ldm: leaving,
            tls_required: matches!(self.sender.tls, Tls::Required(_)),
            tls_verify: matches!(
                self.sender.tls,
                Tls::Required(TlsAuth::Both) | Tls::Optional(TlsAuth::Both)
            ),
            tls_available: matches!(self.sender.tls, Tls::Optional(_))
                || self.is_websocket() && self.sender.tls != Tls::None,
            auth_required: access.asks_everyone(self.sender.transport),
            nonce: &nonce,
            ringbolt: &identity.version,
            connect_urls: &connect_urls,
        };
        let mut line = Vec::with_capacity(INFO_BYTES);
        let cluster = &links.view.name.text;
        // Clients replace all fields with each `INFO`, so every later one repeats the account.
        match access.account(self.sender.account.0).filter(|_| self.has_pinged && self.has_named_account()) {
            Some(account) => {
                let account = (&*account.name, access.system_account == Some(account.number));
                link::encode::account_info(&mut line, &info, cluster, account, follows_first_pong);
            }
            None if cluster.is_empty() => encode::info(&mut line, &info),
            None => link::encode::client_info(&mut line, &info, cluster),
        }
        line
    }

    /// A client cannot trust the addresses in a greeting that has preceded TLS.
    fn needs_urls_over_tls(&self, bus: &Bus) -> bool {
        self.sender.secured.is_some() && !self.is_websocket() && bus.sinks.links.settings.routes.is_some()
    }

    fn has_named_account(&self) -> bool {
        self.sender.account != AccountId::GLOBAL
    }

    /// Sends an updated `INFO` if the client supports it. `leaving` announces lame duck mode.
    pub fn send_info_again(&self, leaving: bool, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.options.protocol >= PROTOCOL_WITH_INFO {
            turn.charge(INFO_STEPS);
            self.send_info(leaving, bus, turn);
        }
    }

    /// Tells the client that servers have joined or left the cluster.
    pub fn announce_urls(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.needs_info |= !self.has_pinged;
        if self.has_pinged && self.options.protocol >= PROTOCOL_WITH_INFO {
            turn.charge(INFO_STEPS);
            bus.sinks.reply_in_order(self.sender.id, Cow::Owned(self.info(false, false, bus)), false, turn);
        }
    }

    pub fn ping(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.round_trip.began = Some(turn.now);
        bus.sinks.delivery.send_reply(self.sender.id, encode::PING, turn);
    }

    #[inline]
    pub(super) fn answer_ok(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.options.verbose {
            bus.sinks.reply_in_order(self.sender.id, Cow::Borrowed(encode::OK), false, turn);
        }
    }

    /// An error that leaves the connection open.
    pub(super) fn error(&mut self, message: &str, bus: &mut Bus, turn: &mut Turn<'_>) {
        turn.charge(REFUSAL_STEPS + 4 * steps_of_text(message.len()));
        let mut line = Vec::with_capacity(message.len() + ERROR_BYTES);
        encode::error(&mut line, message);
        bus.sinks.reply_in_order(self.sender.id, Cow::Owned(line), false, turn);
    }

    /// Logs a repeatable client error, within the connection's log limit.
    pub(super) fn report(&mut self, log_line: impl FnOnce() -> String, bus: &mut Bus, turn: &mut Turn<'_>) {
        let may = self.sender.lines.take_one(turn.now);
        bus.incidents.report(self.sender.id, Severity::Error, may, log_line, turn);
    }

    /// A `PONG` confirms that all earlier operations have taken effect.
    pub(super) fn pong(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        bus.sinks.reply_in_order(self.sender.id, Cow::Borrowed(encode::PONG), true, turn);
        let is_first = !std::mem::replace(&mut self.has_pinged, true);
        let needs_info = std::mem::take(&mut self.needs_info)
            || is_first && (self.has_named_account() || self.needs_urls_over_tls(bus));
        if needs_info && self.options.protocol >= PROTOCOL_WITH_INFO {
            turn.charge(INFO_STEPS);
            let info = self.info(false, is_first, bus);
            bus.sinks.reply_in_order(self.sender.id, Cow::Owned(info), false, turn);
        }
    }

    /// Closes gracefully, ending with `error` if there is one.
    pub fn close(&mut self, reason: CloseReason, error: Option<&str>, bus: &mut Bus, turn: &mut Turn<'_>) {
        let id = self.sender.id;
        if !bus.sinks.delivery.is_open(id) {
            return;
        }
        bus.sinks.release_replies_of(id, turn);
        let partial = self.sender.take_partial(bus);
        bus.sinks.delivery.pool.give_partial(partial);
        self.sender.discard_deferred(&mut bus.sinks.memory);
        if let Some(error) = error {
            bus.sinks.delivery.write_reply(id, |out| encode::error(out, error), turn);
        }
        bus.end(id, reason, turn);
    }
}
