//! What holds of the layer of TLS whatever a peer sends: before the handshake, and after it with the right
//! keys.

use ringbolt_server::config::{Config, Listener, Sources};
use ringbolt_server::io::tls::{LoadedTls, TlsAcceptors};
use ringbolt_server::io::{Layer, LayerFactory, Next, Unpacked};
use ringbolt_shard::{CloseReason, Nanos};
use rustls::crypto::aws_lc_rs::cipher_suite::TLS13_AES_256_GCM_SHA384 as SUITE;
use rustls::crypto::cipher::{Iv, OutboundPlainMessage};
use rustls::crypto::tls13::OkmBlock;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{ClientConfig, ClientConnection, KeyLog, ProtocolVersion, RootCertStore, Tls13CipherSuite};
use std::sync::{Arc, LazyLock, Mutex};

pub const HANDSHAKE: u8 = 22;
pub const DATA: u8 = 23;
/// One that asks the server to change its keys too.
pub const KEY_UPDATE: [u8; 5] = [24, 0, 0, 1, 1];
const HELD_BYTES_MAX: usize = 128 << 10;

static BOTH: LazyLock<(LayerFactory, ClientConfig)> = LazyLock::new(|| {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let made = rcgen::CertificateParams::new(["localhost".to_owned()]).and_then(|it| it.self_signed(&key));
    let made = made.expect("a certificate");
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, made.pem() + &key.serialize_pem()).expect("writes");
    let (mut sources, path) = (Sources::defaults(), file.path());
    sources.add_toml(&format!("tls_cert_file = {path:?}\ntls_key_file = {path:?}"), path).expect("TOML");
    let renewal = LoadedTls::load(&Config::from_sources(&sources).expect("settings").tls).expect("terms");
    let mut roots = RootCertStore::empty();
    roots.add(made.der().clone()).expect("one to trust");
    let (cipher_suites, kx_groups) = (vec![SUITE], vec![aws_lc_rs::kx_group::X25519]);
    let provider = Arc::new(CryptoProvider { cipher_suites, kx_groups, ..aws_lc_rs::default_provider() });
    let client = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let client = client.expect("TLS 1.3").with_root_certificates(roots).with_no_client_auth();
    (TlsAcceptors::new(renewal).wrap(Listener::Nats).expect("it has TLS"), client)
});

#[derive(Default, Debug)]
struct TrafficSecret(Mutex<Vec<u8>>);

impl KeyLog for TrafficSecret {
    fn log(&self, label: &str, _: &[u8], secret: &[u8]) {
        if label == "CLIENT_TRAFFIC_SECRET_0" {
            *self.0.lock().expect("one thread") = secret.to_vec();
        }
    }
}

/// A layer, and a client that seals whatever it likes.
pub struct Forger {
    pub layer: Box<dyn Layer>,
    pub heard: Unpacked,
    /// It reads what the server says.
    pub client: ClientConnection,
    secret: Arc<TrafficSecret>,
    sequence: u64,
}

impl Forger {
    /// After so many flights of the client; two are the handshake.
    pub fn after(flights: u8) -> Forger {
        let (mut config, secret) = (BOTH.1.clone(), Arc::<TrafficSecret>::default());
        config.key_log = secret.clone();
        let client = ClientConnection::new(config.into(), "localhost".try_into().expect("a name"));
        let (layer, client) = (BOTH.0(Nanos(0)), client.expect("a client"));
        let mut forger = Forger { layer, heard: Unpacked::default(), client, secret, sequence: 0 };
        for _ in 0..flights {
            let flight = forger.flight();
            assert_eq!(forger.say(&flight, usize::MAX), Next::Peer);
            forger.read();
        }
        forger
    }

    pub fn flight(&mut self) -> Vec<u8> {
        let mut flight = Vec::new();
        self.client.write_tls(&mut flight).expect("a vector takes everything");
        flight
    }

    /// The client reads what the layer has answered or packed.
    pub fn read(&mut self) {
        let mut rest = &std::mem::take(&mut self.heard.answer)[..];
        while !rest.is_empty() {
            self.client.read_tls(&mut rest).expect("from memory");
            self.client.process_new_packets().expect("the server speaks TLS");
        }
    }

    /// The layer gets bytes in pieces of that length, until it wants no more.
    pub fn say(&mut self, bytes: &[u8], cut: usize) -> Next {
        for piece in bytes.to_vec().chunks_mut(cut) {
            let mut next = self.layer.unpack(Nanos(1), piece, &mut self.heard);
            if next == Next::HeavyTurn {
                next = self.layer.unpack(Nanos(1), &mut [], &mut self.heard);
            }
            while next == Next::Turn {
                next = self.layer.unpack(Nanos(1), &mut [], &mut self.heard);
            }
            assert!(self.layer.held_bytes() <= HELD_BYTES_MAX);
            if next != Next::Peer {
                return next;
            }
        }
        Next::Peer
    }

    pub fn seal(&mut self, kind: u8, payload: &[u8]) -> Vec<u8> {
        let mut keys =
            suite().aead_alg.encrypter(self.expand::<32>("key").into(), Iv::new(self.expand("iv")));
        let record = OutboundPlainMessage {
            typ: kind.into(),
            version: ProtocolVersion::TLSv1_2,
            payload: payload.into(),
        };
        self.sequence += 1;
        keys.encrypt(record, self.sequence - 1).expect("a short record").encode()
    }

    pub fn change_keys(&mut self) {
        *self.secret.0.lock().expect("one thread") = self.expand::<48>("traffic upd").to_vec();
        self.sequence = 0;
    }

    /// RFC 8446, 7.1.
    fn expand<const N: usize>(&self, label: &str) -> [u8; N] {
        let (secret, mut made) = (OkmBlock::new(&self.secret.0.lock().expect("one thread")), [0; N]);
        let info = [&[0, N as u8, 6 + label.len() as u8][..], b"tls13 ", label.as_bytes(), &[0]];
        suite().hkdf_provider.expander_for_okm(&secret).expand_slice(&info, &mut made).expect("few bytes");
        made
    }
}

fn suite() -> &'static Tls13CipherSuite {
    SUITE.tls13().expect("it is one")
}

/// The first byte says how far the handshake has come, the second how bytes are cut. Nothing is ever heard
/// but data that was sealed with the right keys, in order.
pub fn check(input: &[u8]) {
    let &[stage, cut, ref rest @ ..] = input else { return };
    let (mut forger, cut) = (Forger::after(stage % 3), usize::from(cut) + 1);
    if stage % 3 == 2 {
        check_records(&mut forger, rest, cut);
    } else {
        // Its own bytes, or those of a real flight with its changes.
        let mut bytes = if stage < 128 { Vec::new() } else { forger.flight() };
        bytes.resize(bytes.len().max(rest.len()), 0);
        bytes.iter_mut().zip(rest).for_each(|(byte, change)| *byte ^= change);
        forger.say(&bytes, cut);
        assert!(forger.heard.plain.is_empty());
        assert!(forger.heard.secured.is_none() || stage >= 128 && stage % 3 == 1);
    }
    forger.layer.close(CloseReason::Client, &mut Vec::new());
}

fn check_records(forger: &mut Forger, mut rest: &[u8], cut: usize) {
    let (mut data, mut bytes) = (Vec::new(), Vec::new());
    while let &[kind, length, ref behind @ ..] = rest {
        let payload;
        (payload, rest) = behind.split_at(behind.len().min(length.into()));
        match kind % 8 {
            kind @ 0..4 => {
                bytes.extend(forger.seal(20 + kind, payload));
                data.extend(payload.iter().filter(|_| 20 + kind == DATA));
            }
            4 => {
                KEY_UPDATE
                    .chunks(payload.len() + 1)
                    .for_each(|part| bytes.extend(forger.seal(HANDSHAKE, part)));
                forger.change_keys();
            }
            5 => bytes.extend(payload),
            _ => {
                let some: Vec<u8> = bytes.drain(..bytes.len().saturating_sub(payload.len())).collect();
                let next = forger.say(&some, cut);
                assert!(data.starts_with(&forger.heard.plain));
                if forger.layer.is_open() {
                    forger.layer.pack(&[payload], &mut Vec::new());
                }
                if next != Next::Peer {
                    return;
                }
            }
        }
    }
    forger.say(&bytes, cut);
    assert!(data.starts_with(&forger.heard.plain));
}
