//! A client's end of TLS and WebSocket, without a socket.

use super::layers::{Tls, Transport};
use super::login::Login;
use crate::dialect::{Dialect, nats, wrong_port};
use ringbolt_protocol::websocket::encode::Frame;
use ringbolt_protocol::websocket::upgrade::{HeadEnd, Subprotocol};
use ringbolt_protocol::websocket::{Decoder, Mask, Masking, Opcode, Step};
use rustls::CertificateError::{BadSignature, UnknownIssuer};
use rustls::ClientConnection;
use std::io::{BufRead, Write};

/// Any will do: they protect caches from pages in browsers, and cost a server the same.
const KEY: &str = "cmluZ2JvbHQtbG9hZGdlbg==";
const MASK: Mask = Mask([0x37, 0xfa, 0x21, 0x3d]);

#[derive(Debug)]
pub struct Wire {
    dialect: Dialect,
    /// TLS that begins behind the `INFO` of a NATS server.
    after_info: Option<Tls>,
    tls: Option<ClientConnection>,
    frames: Option<Frames>,
    login: Option<Login>,
}

#[derive(Debug)]
struct Frames {
    /// What has come of the answer to the request, until it is whole.
    head: Option<(Vec<u8>, HeadEnd)>,
    decoder: Decoder,
    /// To be sent.
    out: Vec<u8>,
}

impl Wire {
    /// What a new connection needs; nothing, if the dialect goes to the socket as it is.
    pub fn new(transport: &Transport, dialect: Dialect) -> Option<Box<Wire>> {
        let login = transport.credentials.clone().map(|credentials| Login::new(dialect, credentials));
        let (frames, mut tls) =
            (transport.websocket.then(|| Frames::new(dialect, &transport.host)), transport.tls.clone());
        let after_info = tls.take_if(|tls| dialect == Dialect::Nats && frames.is_none() && !tls.first);
        let wire = Wire { dialect, after_info, login, tls: tls.map(|tls| tls.connect()), frames };
        (!wire.is_spent()).then(|| Box::new(wire))
    }

    /// Whether the wire was only needed for a login that has been sent.
    pub fn is_spent(&self) -> bool {
        self.after_info.is_none() && self.tls.is_none() && self.frames.is_none() && self.login.is_none()
    }

    /// Replaces `plain` by the bytes of the dialect in what came.
    pub fn unpack(&mut self, received: &mut [u8], plain: &mut Vec<u8>) -> Result<(), String> {
        plain.clear();
        if self.tls.is_none() && self.frames.is_none() {
            if self.dialect == Dialect::Nats && (self.after_info.is_some() || self.login.is_some()) {
                // This comes before the login, which must not send a password in clear to a TLS server.
                nats::check_tls(received, self.after_info.is_some())?;
            }
            plain.extend_from_slice(received);
            self.tls = self.after_info.take_if(|_| received.ends_with(b"\n")).map(|tls| tls.connect());
        } else {
            self.decode(received, plain).map_err(|error| self.instead_of_tls(received).unwrap_or(error))?;
        }
        if let Some(login) = &mut self.login {
            login.observe(plain);
        }
        Ok(())
    }

    /// The error for a TLS handshake that was answered in another dialect.
    #[cold]
    fn instead_of_tls(&self, received: &[u8]) -> Option<String> {
        self.tls.as_ref().filter(|tls| tls.is_handshaking())?;
        let expected = match self.dialect {
            _ if self.frames.is_some() => wrong_port::HTTP_PORT,
            Dialect::Native => wrong_port::NATIVE_PORT,
            _ => wrong_port::NATS_PORT,
        };
        wrong_port::instead_of(expected, received).filter(|error| error != wrong_port::TLS_PORT)
    }

    fn decode(&mut self, received: &mut [u8], plain: &mut Vec<u8>) -> Result<(), String> {
        let Some(tls) = &mut self.tls else {
            return self.frames.as_mut().map_or(Ok(()), |frames| frames.unpack(received, plain));
        };
        let failed = |error: &dyn std::fmt::Display| format!("TLS: {error}");
        let mut rest = &*received;
        while !rest.is_empty() && tls.read_tls(&mut rest).map_err(|error| failed(&error))? > 0 {
            tls.process_new_packets().map_err(|error| match error {
                rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
                    failed(&format!("{error}: no trusted CA has signed it; name its CA with --ca"))
                }
                error => failed(&error),
            })?;
            while let Ok(opened @ [_, ..]) = tls.reader().into_first_chunk() {
                match &mut self.frames {
                    Some(frames) => frames.unpack(&mut opened.to_vec(), plain)?,
                    None => plain.extend_from_slice(opened),
                }
                let length = opened.len();
                tls.reader().consume(length);
            }
        }
        Ok(())
    }

    /// Adds to `out` what can be sent now. `said` is emptied if it is among that.
    pub fn pack(&mut self, said: &mut Vec<u8>, out: &mut Vec<u8>) {
        let Some(mut login) = self.login.take() else { return self.encode(said, out) };
        self.encode(&mut login.out, out);
        if login.is_done && login.out.is_empty() {
            self.encode(said, out);
        } else {
            self.login = Some(login);
        }
    }

    fn encode(&mut self, said: &mut Vec<u8>, out: &mut Vec<u8>) {
        let ready = match &mut self.frames {
            Some(frames) => {
                if frames.head.is_none() && !said.is_empty() {
                    frames.put(Opcode::Binary, said);
                    said.clear();
                }
                &mut frames.out
            }
            None => said,
        };
        match &mut self.tls {
            Some(tls) => {
                tls.writer().write_all(ready).expect("it has no limit");
                ready.clear();
                while tls.wants_write() {
                    tls.write_tls(out).expect("a vector takes everything");
                }
            }
            None if self.after_info.is_some() => {}
            None => out.append(ready),
        }
    }
}

impl Frames {
    fn new(dialect: Dialect, host: &str) -> Frames {
        let inside = if dialect == Dialect::Native { Subprotocol::Native } else { Subprotocol::Nats }.name();
        let request = format!(
            "GET / HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: {KEY}\r\nSec-WebSocket-Version: 13\r\n\
             Sec-WebSocket-Protocol: {inside}\r\n\r\n"
        );
        Frames {
            head: Some(Default::default()),
            decoder: Decoder::new(Masking::Refused),
            out: request.into(),
        }
    }

    fn unpack(&mut self, mut received: &mut [u8], plain: &mut Vec<u8>) -> Result<(), String> {
        if let Some((head, end)) = &mut self.head {
            let before = head.len();
            head.extend_from_slice(received);
            if !head.iter().zip(b"HTTP/1.1 101").all(|(one, other)| one == other) {
                let line = head.split(|&byte| byte == b'\r').next().unwrap_or_default();
                let reason = wrong_port::instead_of(wrong_port::HTTP_PORT, head)
                    .unwrap_or_else(|| format!("{:.40}", line.escape_ascii().to_string()));
                return Err(format!("WebSocket upgrade failed: {reason}"));
            }
            let Some(length) = end.find(head).map_err(|error| error.to_string())? else { return Ok(()) };
            (self.head, received) = (None, &mut received[length - before..]);
        }
        while let Some(step) =
            self.decoder.next(&mut received).map_err(|fault| format!("WebSocket: {fault}"))?
        {
            match step {
                Step::Data(data) => plain.extend_from_slice(data.bytes),
                Step::Ping(payload) => self.put(Opcode::Pong, &payload),
                // The end of the stream follows a close.
                Step::Pong(_) | Step::Close(_) => {}
            }
        }
        Ok(())
    }

    fn put(&mut self, opcode: Opcode, payload: &[u8]) {
        self.out
            .extend_from_slice(&Frame { opcode, mask: Some(MASK), ..Frame::message(payload.len()) }.head());
        let start = self.out.len();
        self.out.extend_from_slice(payload);
        MASK.clone().apply(&mut self.out[start..]);
    }
}
