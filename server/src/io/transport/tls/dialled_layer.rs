//! Client-side TLS for one connection, without I/O. A dialling thread drives the handshake and enforces its
//! timeout, so the event loop only sees an open layer.

use super::acceptors::TlsAcceptors;
use super::certificates::{self, Fingerprint};
use super::connector::Connector;
use crate::config::Listener;
use crate::io::transport::layer::{Layer, Next, Unpacked};
use ringbolt_shard::{CloseReason, Nanos, Tls, TlsAuth, TlsInfo};
use rustls::{CertificateError, ClientConnection, Error, ProtocolVersion};
use std::io::{BufRead, IoSlice, Write};

#[derive(Debug)]
pub struct DialledTls {
    connection: ClientConnection,
    fingerprint: Option<Fingerprint>,
    /// For a route or a gateway: a reload of the listener's pins or CRL also applies to this peer.
    acceptors: Option<(TlsAcceptors, Listener)>,
}

impl DialledTls {
    /// The server's certificate must be valid for one of `hosts`.
    pub fn new(
        connector: Connector,
        hosts: Vec<String>,
        acceptors: Option<(TlsAcceptors, Listener)>,
    ) -> Result<DialledTls, String> {
        let mut connection = connector.connect(hosts).map_err(|error| error.to_string())?;
        connection.set_buffer_limit(None);
        Ok(DialledTls { connection, fingerprint: None, acceptors })
    }

    fn decrypt(&mut self, mut received: &[u8], plain: &mut Vec<u8>) -> Result<Next, Error> {
        while !received.is_empty() {
            self.connection.read_tls(&mut received).map_err(|error| Error::General(error.to_string()))?;
            let state = self.connection.process_new_packets()?;
            while let Ok(chunk @ [_, ..]) = self.connection.reader().into_first_chunk() {
                plain.extend_from_slice(chunk);
                let length = chunk.len();
                self.connection.reader().consume(length);
            }
            if state.peer_has_closed() {
                return Ok(Next::End);
            }
        }
        Ok(Next::Peer)
    }

    fn flush(&mut self, into: &mut Vec<u8>) {
        while self.connection.wants_write() {
            self.connection.write_tls(into).expect("a vector takes everything");
        }
    }

    fn finish_handshake(&mut self) -> TlsInfo {
        let chain = self.connection.peer_certificates().unwrap_or_default();
        self.fingerprint = certificates::fingerprint(chain);
        let suite = self.connection.negotiated_cipher_suite().and_then(|suite| suite.suite().as_str());
        let is_old = self.connection.protocol_version() == Some(ProtocolVersion::TLSv1_2);
        TlsInfo {
            version: if is_old { "1.2" } else { "1.3" }.to_owned(),
            cipher_suite: suite.unwrap_or_default().replacen("TLS13_", "TLS_", 1),
            certificates: chain.iter().filter_map(certificates::describe).collect(),
            names: chain.first().map(certificates::names),
            ..TlsInfo::default()
        }
    }
}

impl Layer for DialledTls {
    fn unpack(&mut self, _now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        let was_open = self.is_open();
        let next = self.decrypt(received, &mut into.plain);
        self.flush(&mut into.answer);
        if !was_open && self.is_open() {
            into.secured = Some(Box::new(self.finish_handshake()));
        }
        next.unwrap_or_else(|error| {
            let hint = match error {
                Error::InvalidMessage(_) if !was_open => ": the peer does not start with TLS on this port",
                Error::InvalidCertificate(
                    CertificateError::UnknownIssuer | CertificateError::BadSignature,
                ) => ": add the peer's CA to ca_file",
                Error::AlertReceived(_) => ": the peer's log gives the reason",
                _ => "",
            };
            into.fault = Some(format!("TLS error: {error}{hint}"));
            Next::Failure(CloseReason::Tls)
        })
    }

    fn is_open(&self) -> bool {
        !self.connection.is_handshaking()
    }

    fn pack(&mut self, parts: &[&[u8]], into: &mut Vec<u8>) {
        let slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let written = self.connection.writer().write_vectored(&slices).ok();
        debug_assert_eq!(
            written,
            Some(parts.iter().map(|part| part.len()).sum()),
            "there is no buffer limit"
        );
        self.flush(into);
    }

    fn close(&mut self, _reason: CloseReason, into: &mut Vec<u8>) {
        self.connection.send_close_notify();
        self.flush(into);
    }

    fn deadline(&self) -> Option<Nanos> {
        None
    }

    /// rustls keeps at most one partial record, and only the settings decide how many peers are dialled.
    fn held_bytes(&self) -> usize {
        0
    }

    fn tls(&self) -> Tls {
        Tls::Required(TlsAuth::Server)
    }

    fn is_revoked(&self) -> bool {
        let config =
            self.acceptors.as_ref().and_then(|(acceptors, listener)| acceptors.tls_config(*listener));
        config.is_some_and(|config| config.rejection(self.fingerprint.as_ref()).is_some())
    }
}
