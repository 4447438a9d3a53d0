//! What starts beyond loopback, and what does not. Nothing listens there: settings are only checked.

use super::peers::{Authority, program};
use crate::checks::nats_blocks;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;
use ringbolt_server::config::nats::{ThisProcess, flags, sources};
use ringbolt_server::config::{Config, Exposure, Listener, Sources};
use ringbolt_server::io::tls::LoadedTls;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;

#[test]
fn nothing_is_open_to_other_hosts_unless_that_is_said_aloud() {
    let files = Authority::new();
    let (tls, token, short) = (files.flags(), files.path("token"), files.path("short"));
    files.write("token", &"t".repeat(32));
    files.write("short", "secret");
    let mutual = format!("{} --tls-verify yes", tls.replace("first yes", "first no"));
    for (flags, told) in [
        ("--native 0.0.0.0:1", "native: 0.0.0.0:1 would be open to anyone"),
        ("--nats [::]:1", "set open = yes"),
        ("--websocket 192.0.2.1:1", "set open = yes"),
        ("--nats [::1]:1 --native 127.0.0.2:2", "is valid"),
        ("--nats 0.0.0.0:1 --open yes", "is valid\nper-address limits are on"),
        ("--nats 0.0.0.0:1 --open yes --trusted-addresses *", "is valid\nper-address limits are off"),
        (&format!("--nats 0.0.0.0:1 {tls}"), "would be open"),
        (&format!("--nats 0.0.0.0:1 --native 0.0.0.0:2 --websocket 0.0.0.0:3 {mutual}"), "is valid"),
        (&format!("--nats 0.0.0.0:1 {mutual} --tls-nats optional"), "would be open"),
        (&format!("--native 0.0.0.0:1 {mutual} --tls-native off"), "would be open"),
        (&format!("--websocket 0.0.0.0:1 {mutual} --tls-websocket off"), "would be open"),
        (&format!("--admin 0.0.0.0:1 {mutual} --tls-admin required --open yes"), "set admin_token_file"),
        (&format!("--admin 0.0.0.0:1 --admin-token-file {token}"), "is valid"),
        (&format!("--admin-token-file {short}"), "22 or more ASCII"),
        ("--proxy-protocol nats", "list the proxies"),
        ("--proxy-trusted 10.0.0.0/33", "is not a network"),
        (&format!("{tls} --tls-crl-file a"), "has no effect"),
        ("--tls-admin required", "needs a server certificate"),
        ("--tls-cert-file , --tls-key-file ,", "needs a server certificate"),
    ] {
        let output =
            program().env_clear().arg("check-config").args(flags.split(' ')).output().expect("it runs");
        let said = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        assert!(
            said.contains(told) && output.status.success() == told.contains("is valid"),
            "{flags}: {said}"
        );
    }
}

#[test]
fn in_the_place_of_nats_server_what_is_unsafe_is_known_and_nobody_is_limited() {
    let (open, clear) = (Exposure::Open, Exposure::Clear);
    for (line, unsafe_ones) in [
        ("-a 127.0.0.1 -m 1", &[][..]),
        ("-m 1", &[(Listener::Nats, open), (Listener::Admin, open)]),
        ("-auth t -native 0.0.0.0:1", &[(Listener::Native, clear), (Listener::Nats, clear)]),
        ("-auth t -tlscert c -tlskey k", &[]),
    ] {
        let flags = flags::parse(line.split(' ').map(str::to_owned)).expect("flags");
        let (sources, options, _) = sources(&flags, &ThisProcess);
        let mut config = Config::from_sources(&sources).expect("settings");
        options.complete(&mut config);
        let found: Vec<_> =
            config.exposures(&config).into_iter().map(|(which, _, how)| (which, how)).collect();
        assert!(found == unsafe_ones && config.security.gate.trusted.is_everyone(), "{line}: {found:?}");
    }
}

/// RUSTSEC-2026-0104.
#[test]
fn a_list_of_revocations_that_is_damaged_anywhere_ends_no_server() {
    let files = Authority::new();
    files.revoke("bob");
    let [own, ca, list] = ["localhost", "ca", "crl"].map(|name| files.path(name));
    let text = format!(
        "native = 'off'\ntls_verify = 'yes'\ntls_cert_file = {own:?}\ntls_key_file = {own:?}\n\
         tls_ca_file = {ca:?}\ntls_crl_file = {list:?}"
    );
    let mut sources = Sources::defaults();
    sources.add_toml(&text, "a.toml".as_ref()).expect("TOML");
    let config = Config::from_sources(&sources).expect("settings");
    let whole = CertificateRevocationListDer::from_pem_file(&list).expect("a list");
    let is_refused = |&(place, byte): &(usize, u8)| {
        let damaged = STANDARD.encode([&whole[..place], &[byte], &whole[place + 1..]].concat());
        files.write("crl", &format!("-----BEGIN X509 CRL-----\n{damaged}\n-----END X509 CRL-----\n"));
        LoadedTls::load(&config.tls).is_err()
    };
    let damages = (0..whole.len()).flat_map(|place| [0, 1, 0x80, 0xff].map(|byte| (place, byte)));
    assert!((100..4 * whole.len()).contains(&damages.filter(is_refused).count()));
}

#[test]
fn blocks_that_ask_for_tls_get_it_or_are_refused() {
    assert!(nats_blocks::check(b"\0no_tls: true") && nats_blocks::check(b"\0\x81\x82"));
    for wrong in
        ["", "cert_file: \"\", key_file: \"\"\0no_tls: true", "\0tls { cert_file: \",\", key_file: \",\" }"]
    {
        assert!(!nats_blocks::check(wrong.as_bytes()), "{wrong}");
    }
}

proptest! {
    #[test]
    fn any_blocks_are_read_or_refused(tls in [135..150u8, 164..182], websocket in [150..164u8, 164..182]) {
        nats_blocks::check(&[&tls[..], b"\0\x81\x82", &websocket].concat());
    }
}
