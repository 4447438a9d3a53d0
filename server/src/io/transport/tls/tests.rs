//! Tests of the TLS layer with valid, invalid and arbitrarily split input.

use super::acceptor::TlsAcceptor;
use super::config::TlsConfig;
use super::engine::next_record_bytes;
use super::layer::{THROTTLED, TlsLayer};
use crate::config::{ClientCertificates, HandshakeFirst, TlsSettings, TlsVersion};
use crate::io::transport::layer::{Layer, Next, Unpacked};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, CertifiedKey,
    IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
    generate_simple_self_signed,
};
use ringbolt_shard::{CloseReason, Nanos};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion};
use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

const SECOND: u64 = 1_000_000_000;
const INPUT: &[u8] = b"CONNECT {}\r\nPING\r\n";

/// A server config and the roots that its clients trust.
struct Fixture {
    acceptor: Arc<TlsAcceptor>,
    roots: RootCertStore,
    _folder: tempfile::TempDir,
}

fn fixture(change: impl FnOnce(&mut TlsSettings)) -> Fixture {
    let folder = tempfile::tempdir().expect("a folder");
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed(vec!["localhost".to_owned()]).expect("a certificate");
    let [certificate, key] = ["a.pem", "a.key"].map(|name| folder.path().join(name));
    std::fs::write(&certificate, cert.pem()).expect("a file");
    std::fs::write(&key, signing_key.serialize_pem()).expect("a file");
    let mut settings = TlsSettings {
        known_hosts: Vec::new(),
        nodes_except: None,
        certificates: vec![(certificate.clone(), key)],
        ca_file: None,
        crl_file: None,
        clients: ClientCertificates::Unasked,
        timeout_nanos: 2 * SECOND,
        version_min: TlsVersion::V12,
        cipher_suites: Vec::new(),
        curves: Vec::new(),
        pinned_keys: Vec::new(),
        first: HandshakeFirst::Never,
        plain_allowed: false,
        protocol: None,
        handshakes_a_second_max: 0,
    };
    change(&mut settings);
    let mut roots = RootCertStore::empty();
    roots.add(read(&certificate)).expect("one to trust");
    let acceptor = Arc::new(TlsAcceptor::new(TlsConfig::load(&settings).expect("a valid config")));
    Fixture { acceptor, roots, _folder: folder }
}

fn read(path: &Path) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(path).expect("a certificate")
}

impl Fixture {
    fn layer(&self) -> TlsLayer {
        TlsLayer::new(Arc::clone(&self.acceptor), Nanos(0))
    }

    fn client(&self, version: &'static SupportedProtocolVersion, protocols: &[&[u8]]) -> ClientConnection {
        self.client_with(version, protocols, None)
    }

    fn client_with(
        &self,
        version: &'static SupportedProtocolVersion,
        protocols: &[&[u8]],
        own: Option<(CertificateDer<'static>, PrivateKeyDer<'static>)>,
    ) -> ClientConnection {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[version])
            .expect("a version")
            .with_root_certificates(self.roots.clone());
        let mut config = match own {
            Some((certificate, key)) => {
                config.with_client_auth_cert(vec![certificate], key).expect("a certificate and its key")
            }
            None => config.with_no_client_auth(),
        };
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        let name = ServerName::try_from("localhost").expect("a name");
        ClientConnection::new(Arc::new(config), name).expect("a client")
    }
}

/// Feeds bytes to the layer and runs the turns it asks for. Returns its final state.
fn feed(layer: &mut TlsLayer, now: Nanos, bytes: &[u8], into: &mut Unpacked) -> Next {
    let mut next = layer.unpack(now, &mut bytes.to_vec(), into);
    while matches!(next, Next::Turn | Next::HeavyTurn) {
        next = layer.unpack(now, &mut [], into);
    }
    next
}

/// Takes the client's pending output.
fn client_output(client: &mut ClientConnection) -> Vec<u8> {
    let mut bytes = Vec::new();
    while client.wants_write() {
        client.write_tls(&mut bytes).expect("a vector takes everything");
    }
    bytes
}

/// Passes bytes to the client and returns the plaintext.
fn client_receive(client: &mut ClientConnection, mut bytes: &[u8]) -> Result<Vec<u8>, rustls::Error> {
    let mut plain = Vec::new();
    while !bytes.is_empty() {
        client.read_tls(&mut bytes).expect("from memory");
        client.process_new_packets()?;
        // `WouldBlock` is expected while the connection is open.
        let _ = client.reader().read_to_end(&mut plain);
    }
    Ok(plain)
}

/// Runs a handshake and sends `INPUT`, split by `cut`. Returns the plaintext, the layer and the client.
fn exchange(
    fixture: &Fixture,
    version: &'static SupportedProtocolVersion,
    cut: impl Fn(&[u8]) -> Vec<Vec<u8>>,
) -> (Vec<u8>, TlsLayer, ClientConnection) {
    let (mut layer, mut client) = (fixture.layer(), fixture.client(version, &[]));
    let (mut plain, mut secured) = (Vec::new(), 0);
    client.writer().write_all(INPUT).expect("it takes some before the handshake");
    for _ in 0..8 {
        let mut into = Unpacked::default();
        for part in cut(&client_output(&mut client)) {
            assert_eq!(feed(&mut layer, Nanos(1), &part, &mut into), Next::Peer, "{:?}", into.fault);
        }
        secured += usize::from(into.secured.is_some());
        plain.extend(into.plain);
        client_receive(&mut client, &into.answer).expect("the server speaks TLS");
    }
    assert!(secured == 1 && layer.is_open() && !client.is_handshaking());
    (plain, layer, client)
}

#[test]
fn input_is_decrypted_at_any_split() {
    let fixture = fixture(|_| {});
    for version in [&TLS13, &TLS12] {
        let longest = std::cell::Cell::new(0);
        let whole = |bytes: &[u8]| {
            longest.set(longest.get().max(bytes.len()));
            vec![bytes.to_vec()]
        };
        assert_eq!(exchange(&fixture, version, whole).0, INPUT);
        assert_eq!(
            exchange(&fixture, version, |bytes| bytes.iter().map(|&byte| vec![byte]).collect()).0,
            INPUT
        );
        for at in 1..longest.get() {
            let in_two = |bytes: &[u8]| {
                let (one, other) = bytes.split_at(at.min(bytes.len()));
                vec![one.to_vec(), other.to_vec()].into_iter().filter(|part| !part.is_empty()).collect()
            };
            assert_eq!(exchange(&fixture, version, in_two).0, INPUT, "cut at {at}");
        }
    }
}

fn whole(bytes: &[u8]) -> Vec<Vec<u8>> {
    if bytes.is_empty() { Vec::new() } else { vec![bytes.to_vec()] }
}

#[test]
fn records_of_any_length_arrive_in_both_directions_whatever_buffer_they_end_in() {
    let fixture = fixture(|_| {});
    for version in [&TLS13, &TLS12] {
        let (_, mut layer, mut client) = exchange(&fixture, version, whole);
        client.set_buffer_limit(None);
        let text: Vec<u8> = (0..200_000u32).map(|number| number as u8).collect();
        client.writer().write_all(&text).expect("there is no limit");
        let mut into = Unpacked::default();
        for part in client_output(&mut client).chunks(32 << 10) {
            assert_eq!(feed(&mut layer, Nanos(1), part, &mut into), Next::Peer);
        }
        assert!(into.plain == text);
        let parts: Vec<&[u8]> = vec![&text[..10], &text[10..300], &text[300..70_000], &text[70_000..]];
        let mut packed = Vec::new();
        layer.pack(&parts, &mut packed);
        assert!(client_receive(&mut client, &packed).expect("records") == text);
    }
}

#[test]
fn output_arrives_from_any_address_with_few_extra_records() {
    let (_, mut layer, mut client) = exchange(&fixture(|_| {}), &TLS13, whole);
    let text: Vec<u8> = (0..80_000u32).map(|number| (number % 251) as u8).collect();
    let page = text.as_ptr().align_offset(4096);
    for shift in (4096 - 100..4096 + 10).chain([0, 2000]) {
        let (part, mut packed) = (&text[page + shift..][..60_000], Vec::new());
        layer.pack(&[part], &mut packed);
        assert!(packed.len() <= part.len() + (4 + 4) * 22, "{shift}: {} bytes", packed.len());
        assert!(client_receive(&mut client, &packed).expect("records") == part, "{shift}");
    }
}

#[test]
fn a_short_record_precedes_a_long_one_that_would_be_copied_slowly() {
    let page = 7 << 12;
    assert_eq!(next_record_bytes(50_000, page, page), 64, "the plaintext would move by the record's head");
    assert_eq!(next_record_bytes(50_000, page + 900, page + 22), 64, "the record would move by 22 bytes");
    assert_eq!(next_record_bytes(50_000, page + 64, page + 86), 16 << 10);
    assert_eq!(next_record_bytes(1000, page, page), 1000);
}

#[test]
fn very_many_records_of_one_read_are_opened_in_turns_and_in_order() {
    let fixture = fixture(|_| {});
    for (version, read_bytes) in [&TLS13, &TLS12].into_iter().flat_map(|it| [(it, 3001), (it, usize::MAX)]) {
        let (_, mut layer, mut client) = exchange(&fixture, version, whole);
        let text: Vec<u8> = (0..1000u32).map(|number| number as u8).collect();
        text.chunks(1).for_each(|byte| client.writer().write_all(byte).expect("the connection is open"));
        client.send_close_notify();
        let (records, mut into) = (client_output(&mut client), Unpacked::default());
        // An outer layer may supply input before this one has caught up.
        let mut reads = records.chunks(read_bytes).map(<[u8]>::to_vec);
        loop {
            let before = into.plain.len();
            let next = layer.unpack(Nanos(1), &mut reads.next().unwrap_or_default(), &mut into);
            assert!(into.plain.len() - before <= 129);
            if next == Next::End {
                break;
            }
            assert!(into.plain.len() > before, "each turn makes progress");
            assert!(next == Next::Peer || layer.held_bytes() > 0, "deferred input is counted");
        }
        assert!(into.plain == text);
    }
}

#[test]
fn keys_may_change_in_a_record_that_is_cut_anywhere() {
    let fixture = fixture(|_| {});
    let (_, mut layer, mut client) = exchange(&fixture, &TLS13, whole);
    for at in 1..60 {
        client.refresh_traffic_keys().expect("TLS 1.3");
        client.writer().write_all(b"PING\r\n").expect("little");
        let bytes = client_output(&mut client);
        let mut into = Unpacked::default();
        let (one, other) = bytes.split_at(at.min(bytes.len() - 1));
        assert_eq!(feed(&mut layer, Nanos(1), one, &mut into), Next::Peer, "{:?}", into.fault);
        assert_eq!(feed(&mut layer, Nanos(1), other, &mut into), Next::Peer, "{:?}", into.fault);
        assert_eq!(into.plain, b"PING\r\n");
        let mut packed = into.answer;
        layer.pack(&[b"PONG\r\n"], &mut packed);
        assert_eq!(client_receive(&mut client, &packed).expect("records"), b"PONG\r\n");
    }
}

#[test]
fn non_tls_input_is_closed_silently() {
    let fixture = fixture(|_| {});
    let hello = client_output(&mut fixture.client(&TLS13, &[]));
    let injected = [b"CONNECT {}\r\n".to_vec(), hello].concat();
    for text in [&b"CONNECT {}\r\n"[..], b"GET / HTTP/1.1\r\n\r\n", &[0x80, 0x2e, 1, 0, 2], &injected] {
        let (mut layer, mut into) = (fixture.layer(), Unpacked::default());
        assert_eq!(feed(&mut layer, Nanos(1), text, &mut into), Next::Failure(CloseReason::Tls));
        layer.close(CloseReason::Tls, &mut into.answer);
        assert!(into.plain.is_empty() && into.answer.is_empty() && into.fault.is_some());
        assert!(!layer.is_open());
    }
}

#[test]
fn invalid_handshake_or_record_gets_an_alert() {
    let fixture = fixture(|_| {});
    // A handshake record with an invalid message type.
    let mut into = Unpacked::default();
    let mut layer = fixture.layer();
    let invalid = [0x16, 3, 1, 0, 5, 77, 0, 0, 1, 0];
    assert_eq!(feed(&mut layer, Nanos(1), &invalid, &mut into), Next::Failure(CloseReason::Tls));
    assert_eq!(into.answer[0], 0x15, "an alert");
    let (_, mut layer, mut client) = exchange(&fixture, &TLS13, whole);
    client.writer().write_all(b"PING\r\n").expect("little");
    let mut bytes = client_output(&mut client);
    *bytes.last_mut().expect("a record") ^= 1;
    let mut into = Unpacked::default();
    assert_eq!(feed(&mut layer, Nanos(1), &bytes, &mut into), Next::Failure(CloseReason::Tls));
    assert!(into.plain.is_empty());
    let alert = client_receive(&mut client, &into.answer).expect_err("an alert");
    assert_eq!(alert, rustls::Error::AlertReceived(rustls::AlertDescription::BadRecordMac));
}

#[test]
fn silent_or_slow_handshake_times_out() {
    let fixture = fixture(|_| {});
    let hello = client_output(&mut fixture.client(&TLS13, &[]));
    for bytes in [&[][..], &hello[..100]] {
        let (mut layer, mut into) = (fixture.layer(), Unpacked::default());
        if !bytes.is_empty() {
            assert_eq!(feed(&mut layer, Nanos(1), bytes, &mut into), Next::Peer);
        }
        assert_eq!(layer.deadline(), Some(Nanos(2 * SECOND)));
        let next = feed(&mut layer, Nanos(2 * SECOND), &[], &mut into);
        assert_eq!(next, Next::Failure(CloseReason::Tls));
    }
}

/// A publisher can be paused indefinitely, and buffers often end within a record.
#[test]
fn partial_record_uses_only_its_received_size_and_has_no_deadline() {
    let (_, mut layer, mut client) = exchange(&fixture(|_| {}), &TLS13, whole);
    client.writer().write_all(&[b'x'; 16 << 10]).expect("a record");
    let (record, mut into) = (client_output(&mut client), Unpacked::default());
    assert_eq!(feed(&mut layer, Nanos(1), &record[..7], &mut into), Next::Peer);
    assert!(layer.deadline().is_none() && (7..64).contains(&layer.held_bytes()));
    assert_eq!(feed(&mut layer, Nanos(99 * SECOND), &record[7..], &mut into), Next::Peer);
    assert_eq!((into.plain.len(), layer.held_bytes()), (16 << 10, 0));
}

#[test]
fn a_record_that_ends_a_large_read_gets_its_whole_buffer_at_once() {
    let (_, mut layer, mut client) = exchange(&fixture(|_| {}), &TLS13, whole);
    client.writer().write_all(&[b'x'; 32 << 10]).expect("two records");
    let (records, mut into) = (client_output(&mut client), Unpacked::default());
    for part in [&records[..20_000], &records[20_000..30_000]] {
        assert_eq!(feed(&mut layer, Nanos(1), part, &mut into), Next::Peer);
        assert_eq!(layer.held_bytes(), records.len() / 2);
    }
    assert_eq!(feed(&mut layer, Nanos(1), &records[30_000..], &mut into), Next::Peer);
    assert_eq!((into.plain.len(), layer.held_bytes()), (32 << 10, 0));
}

#[test]
fn plaintext_after_client_hello_is_never_delivered() {
    let fixture = fixture(|_| {});
    let as_a_record = [&[0x17, 3, 3, 0, INPUT.len() as u8], INPUT].concat();
    for (version, text) in [(&TLS13, INPUT), (&TLS12, INPUT), (&TLS13, &as_a_record), (&TLS12, &as_a_record)]
    {
        let (mut layer, mut client, mut into) =
            (fixture.layer(), fixture.client(version, &[]), Unpacked::default());
        feed(&mut layer, Nanos(1), &[&client_output(&mut client), text].concat(), &mut into);
        let _refused = client_receive(&mut client, &into.answer);
        feed(&mut layer, Nanos(1), &client_output(&mut client), &mut into);
        assert_eq!(feed(&mut layer, Nanos(2 * SECOND), &[], &mut into), Next::Failure(CloseReason::Tls));
        assert!(into.plain.is_empty() && into.secured.is_none());
    }
}

/// RUSTSEC-2024-0336.
#[test]
fn close_notify_during_the_handshake_does_not_open_the_layer() {
    let fixture = fixture(|_| {});
    for version in [&TLS13, &TLS12] {
        let (mut layer, mut into) = (fixture.layer(), Unpacked::default());
        feed(&mut layer, Nanos(1), &client_output(&mut fixture.client(version, &[])), &mut into);
        feed(&mut layer, Nanos(1), &[0x15, 3, 3, 0, 2, 1, 0], &mut into);
        assert!(!layer.is_open() && into.secured.is_none());
    }
}

/// NATS advisory 2026-01: resumed sessions skip certificate verification.
#[test]
fn session_resumption_is_disabled() {
    let fixture = fixture(|_| {});
    assert_eq!(exchange(&fixture, &TLS13, whole).2.tls13_tickets_received(), 0);
    let config = &fixture.acceptor.tls_config().config;
    assert!(
        !config.ticketer.enabled() && !config.session_storage.can_cache() && config.max_early_data_size == 0
    );
}

#[test]
fn optional_tls_accepts_both_kinds_of_client() {
    let fixture = fixture(|settings| settings.plain_allowed = true);
    let (mut layer, mut into) = (fixture.layer(), Unpacked::default());
    assert!(layer.is_open() && layer.deadline().is_none());
    assert_eq!(feed(&mut layer, Nanos(9 * SECOND), INPUT, &mut into), Next::Peer);
    assert_eq!(into.plain, INPUT);
    layer.pack(&[b"PONG", b"\r\n"], &mut into.answer);
    assert_eq!(into.answer, b"PONG\r\n");
    assert_eq!(exchange(&fixture, &TLS13, whole).0, INPUT);
}

#[test]
fn handshake_first_delays_info_until_the_fallback() {
    let always = fixture(|settings| settings.first = HandshakeFirst::Always);
    assert!(!always.layer().is_open());
    assert_eq!(exchange(&always, &TLS13, whole).0, INPUT);
    let auto = fixture(|settings| settings.first = HandshakeFirst::For(SECOND / 20));
    let (mut layer, mut into) = (auto.layer(), Unpacked::default());
    let deadline = layer.deadline().expect("it waits for a while");
    assert!(!layer.is_open() && deadline == Nanos(SECOND / 20));
    assert_eq!(feed(&mut layer, deadline, &[], &mut into), Next::Peer);
    assert!(layer.is_open() && layer.deadline() == Some(Nanos(deadline.0 + 2 * SECOND)));
}

#[test]
fn alpn_must_match_or_be_absent() {
    let fixture = fixture(|settings| *settings = settings.speaking("ringbolt/1"));
    for (protocols, fits) in [(&[][..], true), (&[&b"ringbolt/1"[..]], true), (&[&b"http/1.1"[..]], false)] {
        let mut client = fixture.client(&TLS13, protocols);
        let (mut layer, mut into) = (fixture.layer(), Unpacked::default());
        assert!(!layer.is_open(), "TLS comes first");
        let next = feed(&mut layer, Nanos(1), &client_output(&mut client), &mut into);
        assert_eq!(next == Next::Peer, fits, "{protocols:?}");
        assert_eq!(client_receive(&mut client, &into.answer).is_ok(), fits);
    }
}

#[test]
fn close_notify_works_in_both_directions() {
    let fixture = fixture(|_| {});
    let (_, mut layer, mut client) = exchange(&fixture, &TLS13, whole);
    client.writer().write_all(b"PUB a 0\r\n\r\n").expect("little");
    client.send_close_notify();
    let mut into = Unpacked::default();
    assert_eq!(feed(&mut layer, Nanos(1), &client_output(&mut client), &mut into), Next::End);
    assert_eq!(into.plain, b"PUB a 0\r\n\r\n");
    let mut last = Vec::new();
    layer.close(CloseReason::Client, &mut last);
    let mut rest = &last[..];
    client.read_tls(&mut rest).expect("from memory");
    assert!(client.process_new_packets().expect("an alert").peer_has_closed());
}

#[test]
fn throttled_client_gets_an_error() {
    let fixture = fixture(|settings| settings.handshakes_a_second_max = 1);
    let mut layer =
        (0..2).map(|_| fixture.layer()).max_by_key(|layer| layer.deadline().is_none()).expect("two");
    let mut out = Vec::new();
    assert!(layer.is_open());
    layer.pack(&[b"INFO {}\r\n"], &mut out);
    let next = layer.unpack(Nanos(5), &mut [], &mut Unpacked::default());
    assert_eq!(next, Next::Failure(CloseReason::ConnectionsMax));
    layer.close(CloseReason::ConnectionsMax, &mut out);
    assert_eq!(out, [b"INFO {}\r\n", THROTTLED].concat());
}

/// rustls joins fragments in place, which overwrites the second record's header.
#[test]
fn fragmented_handshake_message_is_buffered() {
    let fixture = fixture(|_| {});
    let (mut layer, mut client) = (fixture.layer(), fixture.client(&TLS12, &[]));
    let mut into = Unpacked::default();
    assert_eq!(feed(&mut layer, Nanos(1), &client_output(&mut client), &mut into), Next::Peer);
    let parts: [&[u8]; 3] = [
        b"\x16\x03\x03\x00\x08\x10\x00\xea\x60\x01\x02\x03\x04",
        b"\x16\x03\x03\x00\x08\x09\x09\x09\xff\xff\x09\x09\x09",
        b"\x16",
    ];
    for part in parts {
        assert_ne!(feed(&mut layer, Nanos(1), part, &mut into), Next::End);
    }
    assert!(into.plain.is_empty());
}

#[test]
fn data_from_an_unpinned_client_is_discarded() {
    let fixture = fixture(|settings| settings.pinned_keys = vec![[7; 32]]);
    let (mut layer, mut client) = (fixture.layer(), fixture.client(&TLS13, &[]));
    client.writer().write_all(INPUT).expect("it takes some before the handshake");
    let mut into = Unpacked::default();
    while !matches!(feed(&mut layer, Nanos(1), &client_output(&mut client), &mut into), Next::Failure(_)) {
        client_receive(&mut client, &std::mem::take(&mut into.answer)).expect("it goes on");
    }
    assert!(into.plain.is_empty(), "{:?}", into.plain);
}

/// The CRL revokes serial number 1 and not 2.
#[test]
fn only_revoked_certificates_are_rejected() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let ca =
        CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a certificate");
    let revoked = RevokedCertParams {
        serial_number: SerialNumber::from(1),
        revocation_time: date_time_ymd(2020, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    let list = CertificateRevocationListParams {
        this_update: date_time_ymd(2020, 1, 1),
        next_update: date_time_ymd(4000, 1, 1),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let list = list.signed_by(&ca).expect("a list").pem().expect("text");
    let [ca_file, crl_file] = ["ca.pem", "crl.pem"].map(|name| folder.path().join(name));
    std::fs::write(&ca_file, ca.pem()).expect("a file");
    std::fs::write(&crl_file, list).expect("a file");
    let fixture = fixture(|settings| {
        settings.clients = ClientCertificates::Verified;
        (settings.ca_file, settings.crl_file) = (Some(ca_file), Some(crl_file));
    });
    for (serial, comes_in) in [(2, true), (1, false)] {
        let mut params = CertificateParams::default();
        params.serial_number = Some(SerialNumber::from(serial));
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &ca).expect("a certificate");
        let own = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).expect("a key");
        let mut client = fixture.client_with(&TLS13, &[], Some((certificate.der().clone(), own)));
        let (mut layer, mut into) = (fixture.layer(), Unpacked::default());
        assert_eq!(feed(&mut layer, Nanos(1), &client_output(&mut client), &mut into), Next::Peer);
        client_receive(&mut client, &std::mem::take(&mut into.answer)).expect("its flight");
        let next = feed(&mut layer, Nanos(1), &client_output(&mut client), &mut into);
        assert_eq!(next == Next::Peer, comes_in, "{:?}", into.fault);
        assert_eq!(into.secured.is_some_and(|secured| secured.certificates.len() == 1), comes_in);
        if !comes_in {
            let alert = client_receive(&mut client, &into.answer).expect_err("an alert");
            assert_eq!(alert, rustls::Error::AlertReceived(rustls::AlertDescription::CertificateRevoked));
        }
    }
}

#[test]
fn throttled_client_gets_no_plaintext_with_handshake_first() {
    let fixture =
        fixture(|settings| (settings.handshakes_a_second_max, settings.first) = (1, HandshakeFirst::Always));
    let mut layer = (0..3).map(|_| fixture.layer()).min_by_key(TlsLayer::deadline).expect("three");
    let mut into = Unpacked::default();
    assert_eq!(layer.unpack(Nanos(0), &mut [], &mut into), Next::Failure(CloseReason::ConnectionsMax));
    layer.close(CloseReason::ConnectionsMax, &mut into.answer);
    assert!(!layer.is_open() && into.answer.is_empty());
}
