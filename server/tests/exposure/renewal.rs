//! Certificates and their lists change while the server runs.

use super::peers::{Authority, HELLO, UPGRADE, ask, drop_in, from, is_served, server};
use crate::clustering::support::private_host;
use crate::harness::server::{Server, await_some, scratch};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
    PKCS_RSA_SHA256, date_time_ymd,
};
use ringbolt_testkit::server_program;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::cipher_suite::{
    TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::version::TLS12;
use rustls::{ClientConfig, ClientConnection, NamedGroup, StreamOwned};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

#[test]
fn new_files_are_noticed_and_wrong_ones_change_nothing() {
    let authority = Authority::new();
    let server = server(&format!("{} --tls-watch 20ms", authority.flags()));
    let connect = |host| authority.secure(from(1, &server.nats), "ann", host);
    let mut first = connect("localhost");
    assert!(is_served(&mut first));
    let group = first.conn.negotiated_key_exchange_group().map(|group| group.name());
    assert_eq!(group, Some(NamedGroup::X25519MLKEM768));
    authority.write("localhost", "half a file");
    let metrics = || crate::harness::http::get(&server.admin, "/metrics").body;
    await_some("a failure", || (!metrics().contains("tls_watch_failures_total 0")).then_some(()));
    assert!(is_served(&mut connect("localhost")) && !is_served(&mut connect("renamed")));
    authority.issue_for_names("localhost", &["localhost", "renamed"]);
    await_some("the new certificate", || is_served(&mut connect("renamed")).then_some(()));
    assert!(is_served(&mut first));
}

#[test]
fn the_unix_socket_is_no_way_around_client_certificates() {
    let root = Authority::new();
    let start = |settings: &str| {
        root.write("toml", settings);
        let flags =
            format!("{} --config {} --log-file {}", root.flags(), root.path("toml"), root.path("log"));
        let mut command = Command::new("sh");
        command.args(["-c", r#"umask 0; exec "$0" "$@""#]).arg(server_program()).args(flags.split(' '));
        let folder = scratch();
        let socket = folder.path().join("socket");
        command.arg("--native-unix").arg(&socket);
        let server = Server::start_in(folder, command, &["--log", "info"]);
        (server, socket.metadata().expect("the socket").permissions().mode() & 0o777)
    };
    assert_eq!(start("tls_verify = 'yes'").1, 0o600);
    assert_eq!(start("tls_verify = 'yes'\nnative_unix_mode = '0660'").1, 0o660);
    let (server, mode) = start("");
    assert_eq!(mode, 0o777);
    root.write("toml", "tls_verify = 'yes'");
    server.signal("HUP");
    await_some("a refused reload", || root.read("log").find("native_unix_mode"));
}

#[test]
fn a_renewal_may_drop_a_name_but_not_be_for_another_host() {
    let root = Authority::new();
    root.issue_for_names("localhost", &["old", "localhost", "spare"]);
    let flags = format!("{} --tls-watch 20ms --log info --log-file {}", root.flags(), root.path("log"));
    let server = Server::start(&flags.split(' ').collect::<Vec<_>>());
    let serves = |host| is_served(&mut root.secure(from(1, &server.nats), "ann", host));
    root.issue_for_names("localhost", &["other", "localhost"]);
    await_some("a refusal", || root.read("log").find("is not valid for old"));
    server.signal("HUP");
    await_some("a refused reload", || root.read("log").find("Failed to reload server configuration"));
    assert!(serves("localhost"));
    root.issue_for_names("localhost", &["old", "localhost"]);
    await_some("the new certificate", || (!serves("spare")).then_some(()));
    assert!(serves("localhost"));
}

#[test]
fn files_that_are_out_of_date_do_not_replace_valid_ones() {
    let (root, ended) =
        (Authority::new(), |it: &mut CertificateParams| it.not_after = date_time_ymd(2001, 1, 1));
    let (below, old_root) = (Authority::under(Some(&root), ended), Authority::under(None, ended));
    root.issue_for_years("expired", "localhost", 2000..2001);
    root.issue_for_years("early", "localhost", 3000..3001);
    for (file, text, words) in [
        ("localhost", root.read("expired"), "expired on 2001-01-01"),
        ("localhost", root.read("early"), "is not valid before 3000-01-01"),
        ("localhost", below.read("localhost") + &below.read("ca"), "CN=below\" expired on 2001-01-01"),
        ("ca", old_root.read("ca"), "CN=ca\" expired on 2001-01-01"),
    ] {
        let (valid, log) = (root.read(file), root.path("log"));
        root.write("log", "");
        let flags = format!("{} --tls-verify yes --tls-watch 20ms --log info --log-file {log}", root.flags());
        let server = Server::start(&flags.split(' ').collect::<Vec<_>>());
        root.write(file, &text);
        await_some(words, || root.read("log").find(words));
        server.signal("HUP");
        await_some("a refused reload", || root.read("log").find("Failed to reload server configuration"));
        assert!(is_served(&mut root.secure(from(1, &server.nats), "ann", "localhost")), "{words}");
        root.write(file, &valid);
    }
}

#[test]
fn a_certificate_that_is_out_of_date_fails_the_checks_and_readiness_until_it_is_renewed() {
    let root = Authority::new();
    let own = root.path("localhost");
    let files = format!("tls {{ cert_file: {own:?}, key_file: {own:?} }}");
    root.write("listener.conf", &files);
    root.write("leaf.conf", &format!("leafnodes {{ remotes: [{{ url: \"tls://127.0.0.1:1\", {files} }}] }}"));
    let checks = [
        format!("check-config {}", root.flags()),
        format!("nats -t -c {}", root.path("listener.conf")),
        format!("nats -t -c {}", root.path("leaf.conf")),
    ];
    let run = |check: &str| Command::new(server_program()).args(check.split(' ')).output().expect("it runs");
    for (years, words) in [(2000..2001, "expired on 2001-01-01"), (3000..3001, "is not valid before 3000")] {
        root.issue_for_years("localhost", "localhost", years);
        for output in checks.iter().map(|check| run(check)) {
            let text = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && text.contains(words), "{output:?}");
        }
        let server = server(&format!("{} --tls-watch 20ms", root.flags()));
        let readiness = || crate::harness::http::get(&server.admin, "/readyz").body;
        assert_eq!(readiness(), "certificate out of date\n");
        root.issue("localhost", "localhost");
        await_some("readiness", || (readiness() == "ready\n").then_some(()));
        assert!(checks.iter().all(|check| run(check).status.success()));
    }
}

#[test]
fn a_certificate_that_expires_in_service_leaves_the_server_ready_also_after_a_reload() {
    let root = Authority::new();
    let flags = format!("{} --tls-watch 20ms --log info --log-file {}", root.flags(), root.path("log"));
    let server = Server::start(&flags.split(' ').collect::<Vec<_>>());
    // A renewal with an expired certificate is refused, so this one is repeated until it comes in time.
    let mut params = CertificateParams::new(["localhost".to_owned()]).expect("a name");
    await_some("a short renewal", || {
        params.not_after = (SystemTime::now() + Duration::from_secs(1)).into();
        root.sign("localhost", &params, &KeyPair::generate().expect("a key"));
        std::thread::sleep(Duration::from_millis(100));
        root.read("log").find("Reloaded: TLS files")
    });
    await_some("a reload after the expiry", || {
        root.write("ca", &root.read("ca"));
        std::thread::sleep(Duration::from_millis(100));
        root.read("log")
            .lines()
            .any(|line| line.contains("WARN") && line.contains("expired on"))
            .then_some(())
    });
    assert_eq!(crate::harness::http::get(&server.admin, "/readyz").body, "ready\n");
}

#[test]
fn the_log_and_the_metric_cover_intermediates_and_authorities() {
    type Change = fn(&mut CertificateParams);
    let (none, soon): (Change, Change) =
        (|_| {}, |it| it.not_after = (SystemTime::now() + Duration::from_secs(84 * 3600)).into());
    let unrelated = Authority::under(None, |it| {
        it.distinguished_name.push(DnType::CommonName, "unrelated");
        it.not_after = date_time_ymd(2001, 1, 1);
    });
    for (of_root, of_below, words) in
        [(none, soon, "CN=below\" expires in 3 days"), (soon, none, "CN=ca\" expires in 3 days")]
    {
        let root = Authority::under(None, of_root);
        let below = Authority::under(Some(&root), of_below);
        root.write("localhost", &(below.read("localhost") + &below.read("ca") + &unrelated.read("ca")));
        root.write("ca", &(root.read("ca") + &unrelated.read("ca")));
        let [own, ca, log] = ["localhost", "ca", "log"].map(|file| root.path(file));
        let tls = format!("tls {{ cert_file: {own:?}, key_file: {own:?}, ca_file: {ca:?} }}");
        let remote = format!("{{ url: \"tls://{}:7422\", {tls} }}", private_host(201));
        root.write("remote", &format!("leafnodes {{ remotes: [{remote}] }}"));
        for (flags, listener) in [(root.flags(), "nats"), (format!("-c {}", root.path("remote")), "leaf")] {
            root.write("log", "");
            let server = drop_in(&format!("{flags} -l {log}"));
            await_some(words, || root.read("log").find(words));
            let end = server
                .metric(&format!("ringbolt_tls_certificate_not_after_seconds{{listener=\"{listener}\""));
            let days = (end - UNIX_EPOCH.elapsed().expect("a clock").as_secs_f64()) / 86_400.0;
            assert!((3.0..4.0).contains(&days), "{listener}: {words}: {days}");
        }
    }
}

#[test]
fn who_is_revoked_is_cut_and_all_others_stay() {
    let authority = Authority::new();
    authority.revoke("nobody");
    let list = authority.path("crl");
    let server =
        server(&format!("{} --tls-verify yes --tls-watch off --tls-crl-file {list}", authority.flags()));
    let connect = |own, address| authority.secure(from(1, address), own, "localhost");
    let [mut ann, mut bob] = ["ann", "bob"].map(|own| connect(own, &server.nats));
    let mut in_a_browser = connect("bob", &server.websocket);
    assert!(is_served(&mut ann) && is_served(&mut bob));
    assert!(ask(&mut in_a_browser, format!("{UPGRADE}\r\n"), "}").contains("INFO"));
    // It is accepted under the old list.
    let mut hesitant = connect("bob", &server.nats);
    authority.revoke("bob");
    server.signal("HUP");
    assert_eq!([ask(&mut bob, "", ""), ask(&mut in_a_browser, "", "")], ["", ""]);
    assert!(!is_served(&mut hesitant) && !is_served(&mut connect("bob", &server.nats)));
    assert!(is_served(&mut ann) && is_served(&mut connect("ann", &server.nats)));
}

#[test]
fn a_client_is_shown_the_certificate_of_the_name_that_it_asks_for() {
    let authority = Authority::new();
    let both = format!("{},{}", authority.path("localhost"), authority.path("bob"));
    let server = server(&format!("--tls-cert-file {both} --tls-key-file {both} --tls-handshake-first auto"));
    let answers = |host| {
        let mut stream = authority.secure(from(1, &server.websocket), "ann", host);
        ask(&mut stream, format!("{UPGRADE}\r\n"), "}").contains("INFO")
    };
    assert_eq!(["localhost", "bob", "ann"].map(answers), [true, true, false]);
}

#[test]
fn a_client_is_shown_a_certificate_whose_signatures_it_can_check() {
    let authority = Authority::new();
    authority.certify("rsa", "localhost", &KeyPair::generate_for(&PKCS_RSA_SHA256).expect("a key"));
    let both = format!("{},{}", authority.path("localhost"), authority.path("rsa"));
    let server = server(&format!("--tls-cert-file {both} --tls-key-file {both} --tls-handshake-first yes"));
    for suite in [TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256] {
        let provider = CryptoProvider { cipher_suites: vec![suite], ..default_provider() };
        let config = ClientConfig::builder_with_provider(provider.into()).with_protocol_versions(&[&TLS12]);
        let config = config.expect("its version").with_root_certificates(authority.roots());
        let name = "localhost".try_into().expect("a name");
        let client = ClientConnection::new(config.with_no_client_auth().into(), name).expect("a client");
        assert!(is_served(&mut StreamOwned::new(client, from(1, &server.nats))), "{suite:?}");
    }
}

/// A server of one file, and what has it read another and waits for these words. `OWN` stands for its files.
fn changing<'f>(files: &'f Authority, first: &str) -> (Server, impl Fn(&Server, &str, &str) + use<'f>) {
    let [file, log, own, ca] = ["nats.conf", "log", "localhost", "ca"].map(|name| files.path(name));
    let own = format!("cert_file: {own:?}, key_file: {own:?}, ca_file: {ca:?}");
    files.write("nats.conf", &first.replace("OWN", &own));
    let server = drop_in(&format!("-c {file} -l {log} -trusted_addresses 127.0.0.1"));
    (server, move |server: &Server, next: &str, words: &str| {
        files.write("nats.conf", &next.replace("OWN", &own));
        server.signal("HUP");
        await_some(words, || std::fs::read_to_string(&log).ok().filter(|log| log.contains(words)));
    })
}

/// The listener would stay as it is, and its users would be gone.
#[test]
fn what_only_a_restart_could_make_safe_is_not_reloaded() {
    let websocket = "websocket { listen: \"127.0.0.1:-1\", no_tls: true, authorization { token: t } }";
    for (first, next) in [
        ("authorization { token: t }", "tls { OWN, verify: true }"),
        (websocket, "debug: false"),
        ("tls { OWN, verify: true }", "tls { OWN, verify_and_map: true }"),
        ("jetstream { STORE }", "jetstream { STORE, key: secret }"),
        ("jetstream { STORE, sync_interval: '2m' }", "jetstream { STORE }"),
    ] {
        let files = Authority::new();
        let store = format!("store_dir: {:?}", files.path("store"));
        let (server, reload) = changing(&files, &first.replace("STORE", &store));
        reload(&server, &next.replace("STORE", &store), "requires a restart");
    }
}

#[test]
fn nobody_slips_in_between_passwords_and_certificates() {
    let files = Authority::new();
    let first = "tls { OWN }\nallow_non_tls: true\nauthorization { token: t, timeout: 60 }";
    let (server, reload) = changing(&files, first);
    let [mut silent, mut plain, secured] = [(); 3].map(|()| {
        let mut stream = from(2, &server.nats);
        ask(&mut stream, "", "\r\n");
        stream
    });
    let mut secured = files.secure(secured, "ann", "localhost");
    secured.flush().and(plain.write_all(b"C")).expect("both are taken");
    reload(&server, "tls { OWN, verify: true }", "Reloaded server");
    assert!(!is_served(&mut secured) && !is_served(&mut silent));
    assert_eq!(ask(&mut plain, &HELLO[1..], "PONG"), "");
}

#[test]
fn a_new_password_is_no_guess_of_those_who_had_the_old_one() {
    let files = Authority::new();
    let (server, reload) = changing(&files, "authorization { token: old }");
    let login = |token: &str| {
        let mut stream = from(2, &server.nats);
        assert!(ask(&mut stream, format!("CONNECT {{\"auth_token\":{token:?}}}\r\n"), "+OK").contains("+OK"));
        stream
    };
    let mut fleet = [(); 30].map(|()| login("old"));
    reload(&server, "authorization { token: new }", "Reloaded server");
    assert!(fleet.iter_mut().all(|stream| ask(stream, "", "").contains("Authorization Violation")));
    login("new");
}

#[test]
fn who_is_signed_by_a_revoked_authority_is_revoked() {
    let root = Authority::new();
    let below = Authority::under(Some(&root), |_| {});
    root.write("ann", &(below.read("ann") + &below.read("ca")));
    let revoke = |name| {
        root.revoke(name);
        below.revoke("nobody");
        root.write("both", &(root.read("crl") + &below.read("crl")));
    };
    revoke("nobody");
    let flags = format!("--tls-verify yes --tls-watch 20ms --tls-crl-file {}", root.path("both"));
    let server = server(&format!("{flags} {}", root.flags()));
    let connect = |own| root.secure(from(1, &server.nats), own, "localhost");
    let mut ann = connect("ann");
    assert!(is_served(&mut ann));
    revoke("below");
    assert_eq!(ask(&mut ann, "", ""), "");
    assert!(!is_served(&mut connect("ann")) && is_served(&mut connect("bob")));
}

/// As with nats-server. The first client is signed by the root, the second by an authority below it.
#[test]
fn an_authority_is_held_to_what_it_says_of_itself() {
    type Change = fn(&mut CertificateParams);
    let (none, signs_nothing): (Change, Change) =
        (|_| {}, |it| it.key_usages = vec![KeyUsagePurpose::CrlSign]);
    let rows: [(Change, Change, [bool; 2]); 7] = [
        (none, none, [true, true]),
        (none, signs_nothing, [true, false]),
        (|it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), none, [true, false]),
        (signs_nothing, none, [false; 2]),
        (|it| it.is_ca = IsCa::ExplicitNoCa, none, [false; 2]),
        (|it| it.not_after = date_time_ymd(2020, 1, 1), none, [false; 2]),
        (|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth], none, [false; 2]),
    ];
    for (row, (of_root, of_below, [first, second])) in rows.into_iter().enumerate() {
        let (root, namesake) = (Authority::under(None, of_root), Authority::new());
        let below = Authority::under(Some(&root), of_below);
        root.write("bob", &(below.read("bob") + &below.read("ca")));
        root.write("other", &namesake.read("ann"));
        root.write("ca", &(root.read("ca") + &namesake.read("ca")));
        let server = server(&format!("--shards 1 --tls-verify yes {}", root.flags()));
        let enters = |own| is_served(&mut root.secure(from(1, &server.nats), own, "localhost"));
        assert_eq!(["ann", "bob", "other"].map(enters), [first, second, true], "{row}");
    }
}
