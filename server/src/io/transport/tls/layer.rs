//! The TLS layer of a connection: handshake order, timeouts and the fallback to plaintext.

use super::acceptor::TlsAcceptor;
use super::certificates::{self, Fingerprint};
use super::config::TlsConfig;
use super::engine::{Engine, Progress};
use super::explain::handshake_error;
use super::identity::is_for_host;
use crate::config::{ClientCertificates, HandshakeFirst};
use crate::io::transport::layer::{Layer, Next, Unpacked};
use ringbolt_shard::{CloseReason, Nanos, Tls, TlsInfo};
use std::sync::Arc;

/// The content type of a handshake record.
const HANDSHAKE: u8 = 0x16;
/// The approximate memory that rustls uses during a handshake.
const HANDSHAKE_BYTES: usize = 6 << 10;

/// Sent after `INFO` when the handshake rate is exceeded.
pub const THROTTLED: &[u8] = b"-ERR 'Connection throttling is active. Please try again later.'\r\n";

#[derive(Debug)]
enum Stage {
    /// Waiting for the client to start the handshake, before `INFO`.
    Silent,
    /// `INFO` is sent in plaintext, and the client has sent nothing yet.
    Greeting,
    Handshaking(Box<Engine>),
    Established(Box<Engine>),
    /// TLS is optional and the client does not use it.
    Plain,
    /// The handshake rate is exceeded. The client gets an error and is closed.
    Throttled,
    Over,
}

#[derive(Debug)]
pub struct TlsLayer {
    acceptor: Arc<TlsAcceptor>,
    /// The config at the time of the accept.
    tls_config: Arc<TlsConfig>,
    accepted: Nanos,
    stage: Stage,
    /// The client started the handshake before `INFO`.
    first: bool,
    /// Some output was sent, so a throttling error may follow.
    has_sent: bool,
    admitted: bool,
    /// Identifies the client's certificate.
    fingerprint: Option<Box<Fingerprint>>,
}

impl TlsLayer {
    pub fn new(acceptor: Arc<TlsAcceptor>, accepted: Nanos) -> TlsLayer {
        let tls_config = acceptor.tls_config();
        let stage = match tls_config.settings.first {
            _ if !acceptor.allows_handshake(tls_config.settings.handshakes_a_second_max) => Stage::Throttled,
            HandshakeFirst::Never => Stage::Greeting,
            HandshakeFirst::Always | HandshakeFirst::For(_) => Stage::Silent,
        };
        TlsLayer {
            acceptor,
            tls_config,
            accepted,
            stage,
            first: false,
            has_sent: false,
            admitted: false,
            fingerprint: None,
        }
    }

    fn handshake_deadline(&self) -> Nanos {
        let began = self.fallback_at().filter(|_| !self.first).unwrap_or(self.accepted);
        Nanos(began.0 + self.tls_config.settings.timeout_nanos)
    }

    /// When a silent client is sent `INFO` in plaintext, if a fallback is configured.
    fn fallback_at(&self) -> Option<Nanos> {
        match self.tls_config.settings.first {
            HandshakeFirst::For(nanos) => Some(Nanos(self.accepted.0 + nanos)),
            _ => None,
        }
    }

    fn requests_certificate(&self) -> bool {
        self.tls_config.settings.clients != ClientCertificates::Unasked
    }

    fn may_be_plain(&self) -> bool {
        self.tls_config.settings.is_optional()
    }

    /// Fails the handshake and discards any plaintext from the rejected client.
    fn fail(&mut self, text: impl Into<String>, into: &mut Unpacked) -> Next {
        into.plain.clear();
        self.stage = Stage::Over;
        into.fault = Some(format!("TLS handshake error: {}", text.into()));
        Next::Failure(CloseReason::Tls)
    }

    /// Handles a deadline before the client's first byte.
    fn wait(&mut self, now: Nanos, into: &mut Unpacked) -> Next {
        if matches!(self.stage, Stage::Silent) && self.fallback_at().is_some_and(|at| at <= now) {
            self.stage = Stage::Greeting;
        }
        if now >= self.handshake_deadline() && !self.may_be_plain() {
            return self.fail("the client sent nothing within tls_timeout", into);
        }
        Next::Peer
    }

    /// Detects TLS by the client's first byte.
    fn begin(&mut self, now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        self.first = matches!(self.stage, Stage::Silent);
        if received[0] == HANDSHAKE {
            match Engine::new(&self.tls_config.config, self.requests_certificate()) {
                Ok(engine) => self.stage = Stage::Handshaking(Box::new(engine)),
                Err(error) => return self.fail(error.to_string(), into),
            }
            return self.unpack(now, received, into);
        }
        if self.may_be_plain() && self.acceptor.tls_config().settings.is_optional() {
            self.stage = Stage::Plain;
            return self.unpack(now, received, into);
        }
        self.fail("first record does not look like a TLS handshake", into)
    }

    fn handshake(&mut self, now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        if now >= self.handshake_deadline() {
            return self.fail("the handshake did not finish within tls_timeout", into);
        }
        let requests_certificate = self.requests_certificate();
        let Stage::Handshaking(engine) = &mut self.stage else { return Next::Peer };
        let is_heavy = requests_certificate || engine.needs_key_exchange();
        let fed = if !received.is_empty() && is_heavy {
            match engine.keep(received) {
                // Key exchange and certificate checks are scheduled separately.
                Ok(is_whole) => return if is_whole { Next::HeavyTurn } else { Next::Peer },
                Err(error) => Err(error),
            }
        } else {
            engine.feed(received, &mut into.plain, &mut into.answer)
        };
        match fed {
            Err(error) => self.fail(handshake_error(&error, &self.tls_config.settings), into),
            Ok(Progress::Handshaking) => Next::Peer,
            Ok(Progress::Ended) if engine.is_handshaking() => {
                self.fail("the client closed the connection", into)
            }
            Ok(progress) => self.finish(progress, into),
        }
    }

    /// Checks and reports a completed handshake.
    fn finish(&mut self, progress: Progress, into: &mut Unpacked) -> Next {
        let Stage::Handshaking(engine) = std::mem::replace(&mut self.stage, Stage::Over) else {
            return Next::Peer;
        };
        let certificates = engine.peer_certificates();
        self.fingerprint = certificates::fingerprint(certificates).map(Box::new);
        if let Some(rejection) = self.rejection() {
            return self.fail(rejection, into);
        }
        let hosts = &self.tls_config.settings.known_hosts;
        if !hosts.is_empty()
            && !hosts.iter().any(|host| certificates.first().is_some_and(|own| is_for_host(own, host)))
        {
            return self.fail("the certificate is not for any host in the configured routes", into);
        }
        let node = certificates.first().zip(self.tls_config.settings.nodes_except.as_ref());
        if let Some(lack) = node.and_then(|(own, others)| certificates::lack_as_node(own, others)) {
            return self.fail(format!("the certificate is not that of a node: {lack}"), into);
        }
        // A leaf node on the WebSocket listener is mapped by the rules of the leaf listener.
        let is_mapped = self.tls_config.settings.clients != ClientCertificates::Unasked;
        into.secured = Some(Box::new(TlsInfo {
            version: engine.version().to_owned(),
            cipher_suite: engine.cipher_suite(),
            first: self.first,
            certificates: certificates.iter().filter_map(certificates::describe).collect(),
            certificate_der: certificates.first().map(|own| own.to_vec()),
            names: certificates.first().filter(|_| is_mapped).map(certificates::names),
        }));
        self.stage = Stage::Established(engine);
        after(progress)
    }

    /// Why the current config rejects this client. A client admitted without a certificate stays, as in
    /// nats-server.
    fn rejection(&self) -> Option<&'static str> {
        let tls_config = self.acceptor.tls_config();
        let lacks_one =
            !self.admitted && self.fingerprint.is_none() && tls_config.settings.clients.are_required();
        tls_config.rejection(self.fingerprint.as_deref()).or(lacks_one.then_some("certificate required"))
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
            Stage::Established(engine) if engine.is_exhausted() => Next::Failure(CloseReason::Tls),
            Stage::Established(engine) => match engine.feed(received, &mut into.plain, &mut into.answer) {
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
            Stage::Greeting | Stage::Established(_) | Stage::Plain => true,
            Stage::Throttled => self.tls_config.settings.first != HandshakeFirst::Always,
            Stage::Silent | Stage::Handshaking(_) | Stage::Over => false,
        }
    }

    fn pack(&mut self, parts: &[&[u8]], into: &mut Vec<u8>) {
        self.has_sent = true;
        match &mut self.stage {
            Stage::Established(engine) => engine.encrypt(parts, into),
            Stage::Greeting | Stage::Plain | Stage::Throttled => {
                parts.iter().for_each(|part| into.extend_from_slice(part));
            }
            Stage::Silent | Stage::Handshaking(_) | Stage::Over => unreachable!("the layer is not open"),
        }
    }

    fn close(&mut self, _reason: CloseReason, into: &mut Vec<u8>) {
        match &mut self.stage {
            Stage::Established(engine) => engine.close(into),
            Stage::Throttled if self.has_sent => into.extend_from_slice(THROTTLED),
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Nanos> {
        match &self.stage {
            Stage::Silent => Some(self.fallback_at().unwrap_or(self.handshake_deadline())),
            Stage::Greeting if self.may_be_plain() => None,
            Stage::Greeting | Stage::Handshaking(_) => Some(self.handshake_deadline()),
            Stage::Established(engine) if engine.is_exhausted() => Some(self.accepted),
            // Wait until `INFO` is sent, because clients expect it before any error.
            Stage::Throttled => (self.has_sent || !self.is_open()).then_some(self.accepted),
            // The ping timeout catches a client that never completes a record.
            Stage::Established(_) | Stage::Plain | Stage::Over => None,
        }
    }

    fn held_bytes(&self) -> usize {
        match &self.stage {
            Stage::Handshaking(engine) => HANDSHAKE_BYTES + engine.held_bytes(),
            Stage::Established(engine) => engine.held_bytes(),
            _ => 0,
        }
    }

    fn tls(&self) -> Tls {
        self.tls_config.wanted()
    }

    fn is_revoked(&self) -> bool {
        match self.stage {
            Stage::Established(_) => self.rejection().is_some(),
            Stage::Plain => !self.admitted && !self.acceptor.tls_config().settings.is_optional(),
            _ => false,
        }
    }

    fn admit(&mut self) {
        self.admitted = true;
    }
}
