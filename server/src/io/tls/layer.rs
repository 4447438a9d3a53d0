//! TLS as a layer of a connection: when it begins, how long that may take, and what comes instead of it.

use super::engine::{Engine, Progress};
use super::explain::handshake_error;
use super::peer::{self, Fingerprint};
use super::protection::Protection;
use super::terms::Terms;
use crate::config::{ClientCertificates, HandshakeFirst};
use crate::io::layer::{Layer, Next, Unpacked};
use ringbolt_shard::{CloseReason, Nanos, Tls, TlsInfo};
use std::sync::Arc;

/// What every record of TLS begins with while its handshake lasts.
const HANDSHAKE: u8 = 0x16;
/// What the library keeps during one, roughly.
const HANDSHAKE_BYTES: usize = 6 << 10;

/// Who comes too often reads this after the first words of the server.
pub const THROTTLED: &[u8] = b"-ERR 'Connection throttling is active. Please try again later.'\r\n";

#[derive(Debug)]
enum Stage {
    /// The peer has said nothing, and has been told nothing.
    Silent,
    /// The peer has said nothing, and is told in clear what the server is.
    Greeting,
    Handshaking(Box<Engine>),
    Protected(Box<Engine>),
    /// The peer speaks without TLS, and may.
    Plain,
    /// It is told that it comes too often, and closed.
    Throttled,
    Over,
}

/// See the module.
#[derive(Debug)]
pub struct TlsLayer {
    protection: Arc<Protection>,
    /// Those that it began with.
    terms: Arc<Terms>,
    accepted: Nanos,
    stage: Stage,
    /// The peer began before it was told anything.
    first: bool,
    /// It was told something, if it comes too often.
    told: bool,
    admitted: bool,
    /// Of the peer's certificate.
    shown: Option<Box<Fingerprint>>,
}

impl TlsLayer {
    pub fn new(protection: Arc<Protection>, accepted: Nanos) -> TlsLayer {
        let terms = protection.terms();
        let stage = match terms.settings.first {
            _ if !protection.takes_one_more(terms.settings.handshakes_a_second_max) => Stage::Throttled,
            HandshakeFirst::Never => Stage::Greeting,
            HandshakeFirst::Always | HandshakeFirst::For(_) => Stage::Silent,
        };
        TlsLayer {
            protection,
            terms,
            accepted,
            stage,
            first: false,
            told: false,
            admitted: false,
            shown: None,
        }
    }

    /// Until when the handshake is to be done.
    fn secured_by(&self) -> Nanos {
        let began = self.greeted_at().filter(|_| !self.first).unwrap_or(self.accepted);
        Nanos(began.0 + self.terms.settings.timeout_nanos)
    }

    /// When a silent peer is told in clear what the server is, if it is.
    fn greeted_at(&self) -> Option<Nanos> {
        match self.terms.settings.first {
            HandshakeFirst::For(nanos) => Some(Nanos(self.accepted.0 + nanos)),
            _ => None,
        }
    }

    fn asks(&self) -> bool {
        self.terms.settings.clients != ClientCertificates::Unasked
    }

    fn may_be_plain(&self) -> bool {
        self.terms.settings.is_optional()
    }

    /// Whoever is not let in has said nothing.
    fn fail(&mut self, words: impl Into<String>, into: &mut Unpacked) -> Next {
        into.plain.clear();
        self.stage = Stage::Over;
        into.fault = Some(format!("TLS handshake error: {}", words.into()));
        Next::Failure(CloseReason::Tls)
    }

    /// The peer has said nothing so far.
    fn wait(&mut self, now: Nanos, into: &mut Unpacked) -> Next {
        if matches!(self.stage, Stage::Silent) && self.greeted_at().is_some_and(|at| at <= now) {
            self.stage = Stage::Greeting;
        }
        if now >= self.secured_by() && !self.may_be_plain() {
            return self.fail("the client sent nothing within tls_timeout", into);
        }
        Next::Peer
    }

    /// The first bytes of the peer say whether it is TLS that it speaks.
    fn begin(&mut self, now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        self.first = matches!(self.stage, Stage::Silent);
        if received[0] == HANDSHAKE {
            match Engine::new(&self.terms.config, self.asks()) {
                Ok(engine) => self.stage = Stage::Handshaking(Box::new(engine)),
                Err(error) => return self.fail(error.to_string(), into),
            }
            return self.unpack(now, received, into);
        }
        if self.may_be_plain() && self.protection.terms().settings.is_optional() {
            self.stage = Stage::Plain;
            return self.unpack(now, received, into);
        }
        self.fail("first record does not look like a TLS handshake", into)
    }

    fn handshake(&mut self, now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        if now >= self.secured_by() {
            return self.fail("the handshake did not finish within tls_timeout", into);
        }
        let asks = self.asks();
        let Stage::Handshaking(engine) = &mut self.stage else { return Next::Peer };
        let is_heavy = asks || engine.is_to_agree();
        let fed = if !received.is_empty() && is_heavy {
            match engine.keep(received) {
                // Keys are agreed on and certificates verified in a turn that has time for it.
                Ok(is_whole) => return if is_whole { Next::HeavyTurn } else { Next::Peer },
                Err(error) => Err(error),
            }
        } else {
            engine.feed(received, &mut into.plain, &mut into.answer)
        };
        match fed {
            Err(error) => self.fail(handshake_error(&error, &self.terms.settings), into),
            Ok(Progress::Handshaking) => Next::Peer,
            Ok(Progress::Ended) if engine.is_handshaking() => {
                self.fail("the client closed the connection", into)
            }
            Ok(progress) => self.finish(progress, into),
        }
    }

    /// The handshake is done.
    fn finish(&mut self, progress: Progress, into: &mut Unpacked) -> Next {
        let Stage::Handshaking(engine) = std::mem::replace(&mut self.stage, Stage::Over) else {
            return Next::Peer;
        };
        let certificates = engine.peer_certificates();
        self.shown = peer::fingerprint(certificates).map(Box::new);
        if let Some(objection) = self.objection() {
            return self.fail(objection, into);
        }
        let is_mapped =
            matches!(self.terms.settings.clients, ClientCertificates::Mapped | ClientCertificates::Optional);
        into.secured = Some(Box::new(TlsInfo {
            version: engine.version().to_owned(),
            cipher_suite: engine.cipher_suite(),
            first: self.first,
            certificates: certificates.iter().filter_map(peer::describe).collect(),
            certificate_der: certificates.first().map(|own| own.to_vec()),
            names: certificates.first().filter(|_| is_mapped).map(peer::names),
        }));
        self.stage = Stage::Protected(engine);
        after(progress)
    }

    /// By the terms that are in force now. Who was admitted without a certificate stays, as with nats-server.
    fn objection(&self) -> Option<&'static str> {
        let terms = self.protection.terms();
        let lacks_one = !self.admitted && self.shown.is_none() && terms.settings.clients.are_required();
        terms.objection(self.shown.as_deref()).or(lacks_one.then_some("certificate required"))
    }
}

fn after(progress: Progress) -> Next {
    if progress == Progress::Ended { Next::End } else { Next::Peer }
}

impl Layer for TlsLayer {
    fn unpack(&mut self, now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        match &mut self.stage {
            Stage::Silent | Stage::Greeting if received.is_empty() => self.wait(now, into),
            Stage::Silent | Stage::Greeting => self.begin(now, received, into),
            Stage::Handshaking(_) => self.handshake(now, received, into),
            Stage::Plain => {
                into.plain.extend_from_slice(received);
                Next::Peer
            }
            Stage::Protected(engine) if engine.is_exhausted() => Next::Failure(CloseReason::Tls),
            Stage::Protected(engine) => match engine.feed(received, &mut into.plain, &mut into.answer) {
                Ok(Progress::Open) if engine.is_behind() => Next::Turn,
                Ok(progress) => after(progress),
                Err(error) => {
                    self.stage = Stage::Over;
                    into.fault = Some(format!("TLS error: {error}"));
                    Next::Failure(CloseReason::Tls)
                }
            },
            Stage::Throttled => Next::Failure(CloseReason::ConnectionsMax),
            Stage::Over => Next::Failure(CloseReason::Tls),
        }
    }

    fn is_open(&self) -> bool {
        match self.stage {
            Stage::Greeting | Stage::Protected(_) | Stage::Plain => true,
            Stage::Throttled => self.terms.settings.first != HandshakeFirst::Always,
            Stage::Silent | Stage::Handshaking(_) | Stage::Over => false,
        }
    }

    fn pack(&mut self, parts: &[&[u8]], into: &mut Vec<u8>) {
        self.told = true;
        match &mut self.stage {
            Stage::Protected(engine) => engine.seal(parts, into),
            Stage::Greeting | Stage::Plain | Stage::Throttled => {
                parts.iter().for_each(|part| into.extend_from_slice(part));
            }
            Stage::Silent | Stage::Handshaking(_) | Stage::Over => unreachable!("it is not open"),
        }
    }

    fn close(&mut self, _reason: CloseReason, into: &mut Vec<u8>) {
        match &mut self.stage {
            Stage::Protected(engine) => engine.close(into),
            Stage::Throttled if self.told => into.extend_from_slice(THROTTLED),
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Nanos> {
        match &self.stage {
            Stage::Silent => Some(self.greeted_at().unwrap_or(self.secured_by())),
            Stage::Greeting if self.may_be_plain() => None,
            Stage::Greeting | Stage::Handshaking(_) => Some(self.secured_by()),
            Stage::Protected(engine) if engine.is_exhausted() => Some(self.accepted),
            // What it is told first is what clients expect first.
            Stage::Throttled => (self.told || !self.is_open()).then_some(self.accepted),
            // Who completes no record answers no ping either.
            Stage::Protected(_) | Stage::Plain | Stage::Over => None,
        }
    }

    fn held_bytes(&self) -> usize {
        match &self.stage {
            Stage::Handshaking(engine) => HANDSHAKE_BYTES + engine.held_bytes(),
            Stage::Protected(engine) => engine.held_bytes(),
            _ => 0,
        }
    }

    fn tls(&self) -> Tls {
        self.terms.wanted()
    }

    fn is_revoked(&self) -> bool {
        match self.stage {
            Stage::Protected(_) => self.objection().is_some(),
            Stage::Plain => !self.admitted && !self.protection.terms().settings.is_optional(),
            _ => false,
        }
    }

    fn admit(&mut self) {
        self.admitted = true;
    }
}
