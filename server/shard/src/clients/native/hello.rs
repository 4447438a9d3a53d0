//! The native handshake: HELLO, CHALLENGE, PROOF and WELCOME. RENEW repeats the last three.

use super::handshake::Step;
use super::{AdvertisedLimits, NativeClient, decode_limits};
use crate::auth::ClientInfo;
use crate::budget::memory_accounting::MemoryKind;
use crate::budget::steps::CONNECT_STEPS;
use crate::bus::Bus;
use crate::clients::authentication::{AuthRequest, AuthResult};
use crate::clients::sender::Stage;
use crate::event::turn::Turn;
use crate::limits::SHARDS_MAX;
use ringbolt_protocol::limits::{PROOF_BODY_BYTES_MAX, SUBJECT_BYTES_MAX};
use ringbolt_protocol::native::control::{
    Challenge, Control, Hello, Proof, RefusalCode, Welcome, encode_with_notices,
};
use ringbolt_protocol::native::header::{FrameType, VERSION};
use ringbolt_protocol::native::notices::Notices;
use ringbolt_protocol::nats::connect::Credentials;

const _: () = assert!(SHARDS_MAX <= 1 << 8, "the shard must fit 8 bits of a connection id");
const _: () = assert!(SUBJECT_BYTES_MAX <= u16::MAX as usize, "the limit must fit a WELCOME");

impl NativeClient {
    pub(super) fn hello(&mut self, hello: &Hello<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.handshake.step != Step::Silent {
            return self.violation("HELLO was already sent", bus, turn);
        }
        let Hello { version_min, version_max, .. } = *hello;
        if !(version_min..=version_max).contains(&VERSION) {
            let message = format!(
                "this server supports version {VERSION}, the client versions {version_min} to {version_max}"
            );
            let refusal = (RefusalCode::UnsupportedVersion, &*message);
            self.refuse(FrameType::Hello, (hello.correlation_id, 0), refusal, bus, turn);
            return self.violation(&message, bus, turn);
        }
        let handshake = &mut self.handshake;
        (handshake.name, handshake.library) = (hello.name.into(), hello.library.into());
        (handshake.batches, handshake.flow, handshake.correlation_id) =
            (hello.batches, hello.flow, hello.correlation_id);
        bus.sinks.memory.add(MemoryKind::Connections, hello.name.len() + hello.library.len());
        if hello.authenticate {
            self.challenge(bus, turn);
        } else {
            self.log_in(&Credentials::default(), b"", bus, turn);
        }
    }

    /// The client keeps its current identity until the renewal completes.
    pub(super) fn renew(&mut self, correlation_id: u64, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.handshake.step != Step::Welcomed {
            return self.violation(self.handshake.awaited(), bus, turn);
        }
        debug_assert_eq!(self.sender.stage, Stage::Ready, "the client is authenticated");
        self.handshake.correlation_id = correlation_id;
        self.challenge(bus, turn);
    }

    fn challenge(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        turn.charge(CONNECT_STEPS);
        (self.handshake.step, self.handshake.nonce) =
            (Step::Challenged, self.handshake.nonce.wrapping_add(1));
        self.limits.body_bytes_max = self.limits.body_bytes_max.max(PROOF_BODY_BYTES_MAX);
        self.with_challenge(&bus.identity.server_id, |challenge| {
            bus.sinks.delivery.send_control(self.sender.id, &Control::Challenge(challenge), turn);
        });
    }

    fn with_challenge<T>(&self, server_id: &str, take: impl FnOnce(Challenge<'_>) -> T) -> T {
        let nonce = &format!("{:032x}", self.handshake.nonce);
        take(Challenge { correlation_id: self.handshake.correlation_id, server_id, nonce })
    }

    pub(super) fn proof(&mut self, proof: &Proof<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.handshake.step != Step::Challenged {
            return self.violation(self.handshake.awaited(), bus, turn);
        }
        let texts = [proof.user, proof.password, proof.token, proof.nkey, proof.jwt, proof.signature];
        let [user, pass, auth_token, nkey, jwt, sig] = texts.map(str::to_owned);
        let credentials = Credentials { user, pass, auth_token, nkey, sig, jwt, account: String::new() };
        let challenge = self.with_challenge(&bus.identity.server_id, |challenge| challenge.message());
        self.log_in(&credentials, &challenge, bus, turn);
    }

    fn log_in(&mut self, credentials: &Credentials, challenge: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) {
        self.handshake.step = Step::Checked;
        let (name, library) = (&self.handshake.name, &self.handshake.library);
        let program =
            &|| ClientInfo { name: name.to_string(), lang: library.to_string(), ..ClientInfo::default() };
        match self.sender.authenticate(&AuthRequest { credentials, challenge, program }, bus, turn) {
            Some(auth_result) => self.finish_auth(auth_result, bus, turn),
            None if self.sender.stage == Stage::Ready => {}
            None => self.sender.await_auth_result(bus, turn),
        }
    }

    /// Welcomes or closes the client.
    pub fn finish_auth(&mut self, auth_result: AuthResult<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        debug_assert_eq!(self.handshake.step, Step::Checked, "a login is pending");
        if self.sender.stage != Stage::Ready {
            (self.advertised, self.limits.body_bytes_max) = (AdvertisedLimits::default(), 0);
        }
        if let Err(reason) = self.sender.finish_auth(auth_result, bus, turn) {
            return self.close(reason, reason.native().1, bus, turn);
        }
        self.handshake.step = Step::Welcomed;
        self.take_limits(bus.limits());
        self.welcome(self.handshake.correlation_id, bus, turn);
        if let Some(receiver) = bus.sinks.delivery.receivers.get_mut(self.sender.id) {
            (receiver.batches, receiver.flow) = (self.handshake.batches, self.handshake.flow);
        }
    }

    /// Sends the client its identity and limits.
    pub fn welcome(&self, correlation_id: u64, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (id, shard, limits) = (self.sender.id, bus.sinks.own, bus.limits());
        debug_assert!(id.slot < 1 << 24, "the slot must fit 24 bits of a connection id");
        let user = self.sender.user_name(bus).map(str::to_owned);
        let account = bus.accounts.access().account(self.sender.account.0).filter(|_| user.is_some());
        let welcome = Welcome {
            correlation_id,
            version: VERSION,
            server_id: &bus.identity.server_id,
            server_name: &bus.identity.server_name,
            server_version: &bus.identity.version,
            shard,
            connection_id: u64::from(shard) << 56 | u64::from(id.generation) << 24 | u64::from(id.slot),
            frame_bytes_max: decode_limits(limits, limits.payload_bytes_max).body_bytes_max,
            payload_bytes_max: self.advertised.payload_bytes_max,
            subject_bytes_max: SUBJECT_BYTES_MAX as u16,
            subscriptions_max: self.advertised.subscriptions_max,
            interned_subjects_max: limits.interned_subjects_max as u32,
            ping_interval_millis: (limits.ping_interval_nanos / 1_000_000) as u32,
            account: account.map_or("", |account| &account.name),
            user: user.as_deref().unwrap_or_default(),
            streams: bus.stream_hooks.is_some(),
            expires_unix_millis: self.sender.principal.expires().unwrap_or_default() / 1_000_000,
        };
        let links = Some(&bus.sinks.links).filter(|_| self.handshake.notices);
        let notices = Notices {
            wanted: false,
            lame_duck: links.is_some_and(|links| links.is_leaving || self.handshake.is_asked_to_leave),
            connect_urls: &links.map(|links| links.native_urls()).unwrap_or_default(),
        };
        let write = |out: &mut Vec<u8>| encode_with_notices(&Control::Welcome(welcome), &notices, out);
        bus.sinks.delivery.write_reply(id, write, turn);
    }

    /// Announces lame duck mode or new cluster addresses. A pending login gets them in its own WELCOME.
    pub fn send_notices(&self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let is_ready = self.handshake.step == Step::Welcomed && bus.sinks.delivery.is_open(self.sender.id);
        if is_ready && self.handshake.notices {
            turn.charge(CONNECT_STEPS);
            self.welcome(0, bus, turn);
        }
    }
}
