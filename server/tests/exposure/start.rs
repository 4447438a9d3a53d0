//! What starts beyond loopback, and what does not. Nothing listens there: settings are only checked.

use super::peers::{Authority, program};
use crate::checks::nats_blocks;
use crate::identity::wire::Place;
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

const USERS: &str = "authorization { users: [{ user: app, password: secret }] }";

/// Checks settings, with the users in `conf`. If they are refused, each set of advised lines must cure them.
#[track_caller]
fn assert_advice(users: &str, settings: &str, advised: &[&str]) {
    let (files, place) = (Authority::new(), Place::with(users));
    let check = |lines: &str| {
        let access = if users.is_empty() { "" } else { "access_file = 'conf'" };
        let text = format!("{access}\n{lines}\n{settings}").replace("<ca>", &files.path("ca"));
        let own = files.path("localhost");
        place.write("toml", &text.replace("<certificate>", &own).replace("<key>", &own));
        place.run("check-config --config toml")
    };
    let (is_valid, said) = check("");
    let lines = said.split('\n').map(|line| line.strip_prefix("    ").unwrap_or("|"));
    let joined = Vec::from_iter(lines).join("\n");
    let cures = Vec::from_iter(joined.split('|').map(str::trim).filter(|cure| !cure.is_empty()));
    let keys = Vec::from_iter(cures.iter().map(|cure| cure.split(' ').next().expect("a key")));
    assert_eq!((is_valid, &keys[..]), (advised.is_empty(), advised), "{settings}: {said}");
    for cure in cures.into_iter().filter(|cure| !settings.contains(cure.split(' ').next().expect("a key"))) {
        assert!(!cure.contains("<a new secret>") || !check(cure).0, "the placeholder is no password");
        let (is_valid, said) = check(&cure.replace("<a new secret>", "secret"));
        assert!(is_valid, "{settings} with {cure}: {said}");
    }
}

#[test]
fn links_need_a_login_on_loopback_once_clients_do() {
    let tls = "tls_cert_file = '<certificate>'\ntls_key_file = '<key>'\ntls_ca_file = '<ca>'";
    let with_guest = &format!("{USERS}\nno_auth_user: app");
    for users in [USERS, with_guest] {
        assert_advice(users, "cluster = '127.0.0.1:6222'", &["cluster_user", "open"]);
        assert_advice(users, "gateway = '127.0.0.1:7222'\ncluster_name = 'a'", &["gateway_user", "open"]);
        assert_advice(users, "leaf = '127.0.0.1:7422'", &[]);
        assert_advice(users, &format!("cluster = '127.0.0.1:6222'\n{tls}"), &[]);
    }
    assert_advice("", "cluster = '127.0.0.1:6222'", &[]);
    for link in ["cluster", "leaf"] {
        let settings = format!("{link} = '127.0.0.1:1'\ntls_{link} = 'off'\ntls_verify = 'yes'\n{tls}");
        assert_advice("", &settings, &[&format!("{link}_user"), "open"]);
    }
    let (is_valid, said) =
        Place::with(USERS).run("check-config --access-file conf --leaf 127.0.0.1:1 --leaf-user a");
    assert!(!is_valid && said.contains("leaf_password = "), "a name is no secret: {said}");
}

#[test]
fn a_ca_that_signs_clients_is_no_proof_of_a_node() {
    let table = "cert_file = '<certificate>'\nkey_file = '<key>'\nca_file = '<ca>'";
    for clients in ["mqtt", "leaf"] {
        let settings = format!(
            "cluster = '127.0.0.1:1'\n{clients} = '127.0.0.1:2'\n[cluster_tls]\n{table}\n\
             [{clients}_tls]\n{table}\nverify = 'yes'"
        );
        assert_advice(USERS, &settings, &["cluster_user"]);
    }
    let files = Authority::new();
    let flags =
        format!("{} --cluster 127.0.0.1:1 --tls-admin required --admin-readers localhost", files.flags());
    let (is_valid, said) = Place::with("").run(&format!("check-config {flags}"));
    assert!(!is_valid && said.contains("lists its name localhost"), "{said}");
}

#[test]
fn passwords_need_tls_on_every_listener_for_other_hosts() {
    let both = &["tls_cert_file", "auth_plaintext"];
    let keyed =
        &format!("authorization {{ users: [{{ nkey: {} }}] }}", nkeys::KeyPair::new_user().public_key());
    for listener in ["nats", "mqtt", "websocket", "leaf"] {
        assert_advice(USERS, &format!("{listener} = '0.0.0.0:1'"), both);
        assert_advice(USERS, &format!("{listener} = '127.0.0.1:1'"), &[]);
        assert_advice(keyed, &format!("{listener} = '0.0.0.0:1'"), &[]);
    }
    let node = "nats = '0.0.0.0:1'\ncluster = '127.0.0.1:2'\ncluster_user = 'r'\ncluster_password = 'p'";
    assert_advice(USERS, node, both);
    assert_advice("authorization { token: secret }", "nats = '0.0.0.0:1'\nopen = 'yes'", both);
    assert_advice(USERS, "proxy_trusted = '127.0.0.1'\nproxy_protocol = 'nats'", both);
    let optional = "tls_cert_file = '<certificate>'\ntls_key_file = '<key>'\ntls_nats = 'optional'";
    assert_advice(USERS, &format!("nats = '0.0.0.0:1'\n{optional}"), &["tls_nats", "auth_plaintext"]);
}

#[test]
fn a_nats_conf_keeps_its_open_routes_and_clear_passwords() {
    for own in ["", "ringbolt { open: no }"] {
        let place = Place::with(&format!("{USERS}\ncluster {{ listen: '127.0.0.1:6222' }}\n{own}"));
        place.must("nats -t -c conf");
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
