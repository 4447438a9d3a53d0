//! Whatever a peer sends, and however it is cut, the layer makes the same of it.

use super::layer::{THROTTLED, TlsLayer};
use super::protection::Protection;
use super::terms::Terms;
use crate::config::{ClientCertificates, HandshakeFirst, TlsSettings, TlsVersion};
use crate::io::layer::{Layer, Next, Unpacked};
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
const WORDS: &[u8] = b"CONNECT {}\r\nPING\r\n";

/// A server's terms, and what its clients trust.
struct Setting {
    protection: Arc<Protection>,
    roots: RootCertStore,
    _folder: tempfile::TempDir,
}

fn setting(change: impl FnOnce(&mut TlsSettings)) -> Setting {
    let folder = tempfile::tempdir().expect("a folder");
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed(vec!["localhost".to_owned()]).expect("a certificate");
    let [certificate, key] = ["a.pem", "a.key"].map(|name| folder.path().join(name));
    std::fs::write(&certificate, cert.pem()).expect("a file");
    std::fs::write(&key, signing_key.serialize_pem()).expect("a file");
    let mut settings = TlsSettings {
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
    let protection = Arc::new(Protection::new(Terms::load(&settings).expect("terms")));
    Setting { protection, roots, _folder: folder }
}

fn read(path: &Path) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(path).expect("a certificate")
}

impl Setting {
    fn layer(&self) -> TlsLayer {
        TlsLayer::new(Arc::clone(&self.protection), Nanos(0))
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

/// The layer gets some bytes, and the turns that it asks for. Returns what it waits for then.
fn hear(layer: &mut TlsLayer, now: Nanos, bytes: &[u8], into: &mut Unpacked) -> Next {
    let mut next = layer.unpack(now, &mut bytes.to_vec(), into);
    while matches!(next, Next::Turn | Next::HeavyTurn) {
        next = layer.unpack(now, &mut [], into);
    }
    next
}

/// What the client wants to send.
fn said(client: &mut ClientConnection) -> Vec<u8> {
    let mut bytes = Vec::new();
    while client.wants_write() {
        client.write_tls(&mut bytes).expect("a vector takes everything");
    }
    bytes
}

/// The client reads all there is. Returns what the server said.
fn told(client: &mut ClientConnection, mut bytes: &[u8]) -> Result<Vec<u8>, rustls::Error> {
    let mut plain = Vec::new();
    while !bytes.is_empty() {
        client.read_tls(&mut bytes).expect("from memory");
        client.process_new_packets()?;
        // Without an end there is no more than what came.
        let _ = client.reader().read_to_end(&mut plain);
    }
    Ok(plain)
}

/// A handshake, and some words of the client, with its bytes cut by `cut`. Returns what the shard gets, the
/// layer and the client.
fn talk(
    setting: &Setting,
    version: &'static SupportedProtocolVersion,
    cut: impl Fn(&[u8]) -> Vec<Vec<u8>>,
) -> (Vec<u8>, TlsLayer, ClientConnection) {
    let (mut layer, mut client) = (setting.layer(), setting.client(version, &[]));
    let (mut plain, mut secured) = (Vec::new(), 0);
    client.writer().write_all(WORDS).expect("it takes some before the handshake");
    for _ in 0..8 {
        let mut into = Unpacked::default();
        for part in cut(&said(&mut client)) {
            assert_eq!(hear(&mut layer, Nanos(1), &part, &mut into), Next::Peer, "{:?}", into.fault);
        }
        secured += usize::from(into.secured.is_some());
        plain.extend(into.plain);
        told(&mut client, &into.answer).expect("the server speaks TLS");
    }
    assert!(secured == 1 && layer.is_open() && !client.is_handshaking());
    (plain, layer, client)
}

#[test]
fn a_client_is_heard_wherever_its_bytes_are_cut() {
    let setting = setting(|_| {});
    for version in [&TLS13, &TLS12] {
        let longest = std::cell::Cell::new(0);
        let whole = |bytes: &[u8]| {
            longest.set(longest.get().max(bytes.len()));
            vec![bytes.to_vec()]
        };
        assert_eq!(talk(&setting, version, whole).0, WORDS);
        assert_eq!(talk(&setting, version, |bytes| bytes.iter().map(|&byte| vec![byte]).collect()).0, WORDS);
        for at in 1..longest.get() {
            let in_two = |bytes: &[u8]| {
                let (one, other) = bytes.split_at(at.min(bytes.len()));
                vec![one.to_vec(), other.to_vec()].into_iter().filter(|part| !part.is_empty()).collect()
            };
            assert_eq!(talk(&setting, version, in_two).0, WORDS, "cut at {at}");
        }
    }
}

fn whole(bytes: &[u8]) -> Vec<Vec<u8>> {
    if bytes.is_empty() { Vec::new() } else { vec![bytes.to_vec()] }
}

#[test]
fn records_of_any_length_arrive_in_both_directions_whatever_buffer_they_end_in() {
    let setting = setting(|_| {});
    for version in [&TLS13, &TLS12] {
        let (_, mut layer, mut client) = talk(&setting, version, whole);
        client.set_buffer_limit(None);
        let words: Vec<u8> = (0..200_000u32).map(|number| number as u8).collect();
        client.writer().write_all(&words).expect("there is no limit");
        let mut into = Unpacked::default();
        for part in said(&mut client).chunks(32 << 10) {
            assert_eq!(hear(&mut layer, Nanos(1), part, &mut into), Next::Peer);
        }
        assert!(into.plain == words);
        let parts: Vec<&[u8]> = vec![&words[..10], &words[10..300], &words[300..70_000], &words[70_000..]];
        let mut packed = Vec::new();
        layer.pack(&parts, &mut packed);
        assert!(told(&mut client, &packed).expect("records") == words);
    }
}

#[test]
fn very_many_records_of_one_read_are_opened_in_turns_and_in_order() {
    let setting = setting(|_| {});
    for (version, read_bytes) in [&TLS13, &TLS12].into_iter().flat_map(|it| [(it, 3001), (it, usize::MAX)]) {
        let (_, mut layer, mut client) = talk(&setting, version, whole);
        let words: Vec<u8> = (0..1000u32).map(|number| number as u8).collect();
        words.chunks(1).for_each(|byte| client.writer().write_all(byte).expect("it is open"));
        client.send_close_notify();
        let (records, mut into) = (said(&mut client), Unpacked::default());
        // A layer around it may feed it before it has caught up.
        let mut reads = records.chunks(read_bytes).map(<[u8]>::to_vec);
        loop {
            let before = into.plain.len();
            let next = layer.unpack(Nanos(1), &mut reads.next().unwrap_or_default(), &mut into);
            assert!(into.plain.len() - before <= 129);
            if next == Next::End {
                break;
            }
            assert!(into.plain.len() > before, "each turn goes on");
            assert!(next == Next::Peer || layer.held_bytes() > 0, "what waits is counted");
        }
        assert!(into.plain == words);
    }
}

#[test]
fn keys_may_change_in_a_record_that_is_cut_anywhere() {
    let setting = setting(|_| {});
    let (_, mut layer, mut client) = talk(&setting, &TLS13, whole);
    for at in 1..60 {
        client.refresh_traffic_keys().expect("TLS 1.3");
        client.writer().write_all(b"PING\r\n").expect("little");
        let bytes = said(&mut client);
        let mut into = Unpacked::default();
        let (one, other) = bytes.split_at(at.min(bytes.len() - 1));
        assert_eq!(hear(&mut layer, Nanos(1), one, &mut into), Next::Peer, "{:?}", into.fault);
        assert_eq!(hear(&mut layer, Nanos(1), other, &mut into), Next::Peer, "{:?}", into.fault);
        assert_eq!(into.plain, b"PING\r\n");
        let mut packed = into.answer;
        layer.pack(&[b"PONG\r\n"], &mut packed);
        assert_eq!(told(&mut client, &packed).expect("records"), b"PONG\r\n");
    }
}

#[test]
fn what_is_no_tls_is_closed_without_a_word_and_never_heard() {
    let setting = setting(|_| {});
    let hello = said(&mut setting.client(&TLS13, &[]));
    let injected = [b"CONNECT {}\r\n".to_vec(), hello].concat();
    for words in [&b"CONNECT {}\r\n"[..], b"GET / HTTP/1.1\r\n\r\n", &[0x80, 0x2e, 1, 0, 2], &injected] {
        let (mut layer, mut into) = (setting.layer(), Unpacked::default());
        assert_eq!(hear(&mut layer, Nanos(1), words, &mut into), Next::Failure(CloseReason::Tls));
        layer.close(CloseReason::Tls, &mut into.answer);
        assert!(into.plain.is_empty() && into.answer.is_empty() && into.fault.is_some());
        assert!(!layer.is_open());
    }
}

#[test]
fn a_peer_whose_handshake_or_record_is_wrong_is_told_by_an_alert() {
    let setting = setting(|_| {});
    // A record of a handshake whose message is none.
    let mut into = Unpacked::default();
    let mut layer = setting.layer();
    let wrong = [0x16, 3, 1, 0, 5, 77, 0, 0, 1, 0];
    assert_eq!(hear(&mut layer, Nanos(1), &wrong, &mut into), Next::Failure(CloseReason::Tls));
    assert_eq!(into.answer[0], 0x15, "an alert");
    let (_, mut layer, mut client) = talk(&setting, &TLS13, whole);
    client.writer().write_all(b"PING\r\n").expect("little");
    let mut bytes = said(&mut client);
    *bytes.last_mut().expect("a record") ^= 1;
    let mut into = Unpacked::default();
    assert_eq!(hear(&mut layer, Nanos(1), &bytes, &mut into), Next::Failure(CloseReason::Tls));
    assert!(into.plain.is_empty());
    let alert = told(&mut client, &into.answer).expect_err("an alert");
    assert_eq!(alert, rustls::Error::AlertReceived(rustls::AlertDescription::BadRecordMac));
}

#[test]
fn whoever_is_silent_or_slow_is_closed_in_time() {
    let setting = setting(|_| {});
    let hello = said(&mut setting.client(&TLS13, &[]));
    for bytes in [&[][..], &hello[..100]] {
        let (mut layer, mut into) = (setting.layer(), Unpacked::default());
        if !bytes.is_empty() {
            assert_eq!(hear(&mut layer, Nanos(1), bytes, &mut into), Next::Peer);
        }
        assert_eq!(layer.deadline(), Some(Nanos(2 * SECOND)));
        let next = hear(&mut layer, Nanos(2 * SECOND), &[], &mut into);
        assert_eq!(next, Next::Failure(CloseReason::Tls));
    }
}

/// The shard may hold a publisher back for as long as it likes, and every other buffer ends within a record.
#[test]
fn a_record_that_is_cut_takes_what_came_of_it_and_may_wait() {
    let (_, mut layer, mut client) = talk(&setting(|_| {}), &TLS13, whole);
    client.writer().write_all(&[b'x'; 16 << 10]).expect("a record");
    let (record, mut into) = (said(&mut client), Unpacked::default());
    assert_eq!(hear(&mut layer, Nanos(1), &record[..7], &mut into), Next::Peer);
    assert!(layer.deadline().is_none() && (7..64).contains(&layer.held_bytes()));
    assert_eq!(hear(&mut layer, Nanos(99 * SECOND), &record[7..], &mut into), Next::Peer);
    assert_eq!((into.plain.len(), layer.held_bytes()), (16 << 10, 0));
}

#[test]
fn words_in_clear_behind_a_client_hello_are_never_heard() {
    let setting = setting(|_| {});
    let as_a_record = [&[0x17, 3, 3, 0, WORDS.len() as u8], WORDS].concat();
    for (version, words) in [(&TLS13, WORDS), (&TLS12, WORDS), (&TLS13, &as_a_record), (&TLS12, &as_a_record)]
    {
        let (mut layer, mut client, mut into) =
            (setting.layer(), setting.client(version, &[]), Unpacked::default());
        hear(&mut layer, Nanos(1), &[&said(&mut client), words].concat(), &mut into);
        let _refused = told(&mut client, &into.answer);
        hear(&mut layer, Nanos(1), &said(&mut client), &mut into);
        assert_eq!(hear(&mut layer, Nanos(2 * SECOND), &[], &mut into), Next::Failure(CloseReason::Tls));
        assert!(into.plain.is_empty() && into.secured.is_none());
    }
}

/// RUSTSEC-2024-0336.
#[test]
fn who_says_goodbye_within_its_handshake_is_never_taken_for_secured() {
    let setting = setting(|_| {});
    for version in [&TLS13, &TLS12] {
        let (mut layer, mut into) = (setting.layer(), Unpacked::default());
        hear(&mut layer, Nanos(1), &said(&mut setting.client(version, &[])), &mut into);
        hear(&mut layer, Nanos(1), &[0x15, 3, 3, 0, 2, 1, 0], &mut into);
        assert!(!layer.is_open() && into.secured.is_none());
    }
}

/// NATS advisory 2026-01: a session that is taken up again is not verified again.
#[test]
fn no_session_can_be_taken_up_again() {
    let setting = setting(|_| {});
    assert_eq!(talk(&setting, &TLS13, whole).2.tls13_tickets_received(), 0);
    let config = &setting.protection.terms().config;
    assert!(
        !config.ticketer.enabled() && !config.session_storage.can_cache() && config.max_early_data_size == 0
    );
}

#[test]
fn a_client_that_may_do_without_is_heard_either_way() {
    let setting = setting(|settings| settings.plain_allowed = true);
    let (mut layer, mut into) = (setting.layer(), Unpacked::default());
    assert!(layer.is_open() && layer.deadline().is_none());
    assert_eq!(hear(&mut layer, Nanos(9 * SECOND), WORDS, &mut into), Next::Peer);
    assert_eq!(into.plain, WORDS);
    layer.pack(&[b"PONG", b"\r\n"], &mut into.answer);
    assert_eq!(into.answer, b"PONG\r\n");
    assert_eq!(talk(&setting, &TLS13, whole).0, WORDS);
}

#[test]
fn who_begins_with_the_handshake_is_told_nothing_before_and_others_in_time() {
    let always = setting(|settings| settings.first = HandshakeFirst::Always);
    assert!(!always.layer().is_open());
    assert_eq!(talk(&always, &TLS13, whole).0, WORDS);
    let auto = setting(|settings| settings.first = HandshakeFirst::For(SECOND / 20));
    let (mut layer, mut into) = (auto.layer(), Unpacked::default());
    let deadline = layer.deadline().expect("it waits for a while");
    assert!(!layer.is_open() && deadline == Nanos(SECOND / 20));
    assert_eq!(hear(&mut layer, deadline, &[], &mut into), Next::Peer);
    assert!(layer.is_open() && layer.deadline() == Some(Nanos(deadline.0 + 2 * SECOND)));
}

#[test]
fn a_native_client_speaks_its_own_protocol_inside_or_says_nothing_of_it() {
    let setting = setting(|settings| *settings = settings.speaking("ringbolt/1"));
    for (protocols, fits) in [(&[][..], true), (&[&b"ringbolt/1"[..]], true), (&[&b"http/1.1"[..]], false)] {
        let mut client = setting.client(&TLS13, protocols);
        let (mut layer, mut into) = (setting.layer(), Unpacked::default());
        assert!(!layer.is_open(), "TLS comes first");
        let next = hear(&mut layer, Nanos(1), &said(&mut client), &mut into);
        assert_eq!(next == Next::Peer, fits, "{protocols:?}");
        assert_eq!(told(&mut client, &into.answer).is_ok(), fits);
    }
}

#[test]
fn both_sides_say_when_they_end() {
    let setting = setting(|_| {});
    let (_, mut layer, mut client) = talk(&setting, &TLS13, whole);
    client.writer().write_all(b"PUB a 0\r\n\r\n").expect("little");
    client.send_close_notify();
    let mut into = Unpacked::default();
    assert_eq!(hear(&mut layer, Nanos(1), &said(&mut client), &mut into), Next::End);
    assert_eq!(into.plain, b"PUB a 0\r\n\r\n");
    let mut last = Vec::new();
    layer.close(CloseReason::Client, &mut last);
    let mut rest = &last[..];
    client.read_tls(&mut rest).expect("from memory");
    assert!(client.process_new_packets().expect("an alert").peer_has_closed());
}

#[test]
fn who_comes_too_often_reads_why() {
    let setting = setting(|settings| settings.handshakes_a_second_max = 1);
    let mut layer =
        (0..2).map(|_| setting.layer()).max_by_key(|layer| layer.deadline().is_none()).expect("two");
    let mut out = Vec::new();
    assert!(layer.is_open());
    layer.pack(&[b"INFO {}\r\n"], &mut out);
    let next = layer.unpack(Nanos(5), &mut [], &mut Unpacked::default());
    assert_eq!(next, Next::Failure(CloseReason::ConnectionsMax));
    layer.close(CloseReason::ConnectionsMax, &mut out);
    assert_eq!(out, [b"INFO {}\r\n", THROTTLED].concat());
}

/// rustls puts the parts together where they lie, and so over the head of the second record.
#[test]
fn a_message_in_two_records_is_waited_for_whatever_it_says() {
    let setting = setting(|_| {});
    let (mut layer, mut client) = (setting.layer(), setting.client(&TLS12, &[]));
    let mut into = Unpacked::default();
    assert_eq!(hear(&mut layer, Nanos(1), &said(&mut client), &mut into), Next::Peer);
    let parts: [&[u8]; 3] = [
        b"\x16\x03\x03\x00\x08\x10\x00\xea\x60\x01\x02\x03\x04",
        b"\x16\x03\x03\x00\x08\x09\x09\x09\xff\xff\x09\x09\x09",
        b"\x16",
    ];
    for part in parts {
        assert_ne!(hear(&mut layer, Nanos(1), part, &mut into), Next::End);
    }
    assert!(into.plain.is_empty());
}

#[test]
fn who_is_not_pinned_has_said_nothing_also_in_its_last_flight() {
    let setting = setting(|settings| settings.pinned_keys = vec![[7; 32]]);
    let (mut layer, mut client) = (setting.layer(), setting.client(&TLS13, &[]));
    client.writer().write_all(WORDS).expect("it takes some before the handshake");
    let mut into = Unpacked::default();
    while !matches!(hear(&mut layer, Nanos(1), &said(&mut client), &mut into), Next::Failure(_)) {
        told(&mut client, &std::mem::take(&mut into.answer)).expect("it goes on");
    }
    assert!(into.plain.is_empty(), "{:?}", into.plain);
}

/// A client of the second certificate, and one of the first, which the list says is revoked.
#[test]
fn a_revoked_certificate_does_not_come_in_and_others_do() {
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
    let setting = setting(|settings| {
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
        let mut client = setting.client_with(&TLS13, &[], Some((certificate.der().clone(), own)));
        let (mut layer, mut into) = (setting.layer(), Unpacked::default());
        assert_eq!(hear(&mut layer, Nanos(1), &said(&mut client), &mut into), Next::Peer);
        told(&mut client, &std::mem::take(&mut into.answer)).expect("its flight");
        let next = hear(&mut layer, Nanos(1), &said(&mut client), &mut into);
        assert_eq!(next == Next::Peer, comes_in, "{:?}", into.fault);
        assert_eq!(into.secured.is_some_and(|secured| secured.certificates.len() == 1), comes_in);
        if !comes_in {
            let alert = told(&mut client, &into.answer).expect_err("an alert");
            assert_eq!(alert, rustls::Error::AlertReceived(rustls::AlertDescription::CertificateRevoked));
        }
    }
}

#[test]
fn who_comes_too_often_reads_nothing_in_clear_where_the_handshake_is_first() {
    let setting =
        setting(|settings| (settings.handshakes_a_second_max, settings.first) = (1, HandshakeFirst::Always));
    let mut layer = (0..3).map(|_| setting.layer()).min_by_key(TlsLayer::deadline).expect("three");
    let mut into = Unpacked::default();
    assert_eq!(layer.unpack(Nanos(0), &mut [], &mut into), Next::Failure(CloseReason::ConnectionsMax));
    layer.close(CloseReason::ConnectionsMax, &mut into.answer);
    assert!(!layer.is_open() && into.answer.is_empty());
}
