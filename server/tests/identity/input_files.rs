//! Configuration, certificate and token files as editors and tools write them, and misplaced stores.

use super::mint::{Creds, Operator};
use super::wire::{Nats, Place, REFUSED, TOKEN, admin, reload, serve};
use crate::exposure::peers::{Authority, from, is_served};
use crate::harness::cluster::Kind;
use crate::harness::server::{Server, await_some, program};
use nkeys::KeyPair;
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, date_time_ymd};
use ringbolt_needs::on_both_servers;
use serde_json::json;
use std::fs;
use std::os::unix::fs::PermissionsExt;

pub const USERS: &str = "authorization {\n user: a\n password: a\n}\n";

fn as_windows_saves(text: &str) -> String {
    format!("\u{feff}{}", text.replace('\n', "\r\n"))
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[track_caller]
pub fn assert_refused(place: &Place, command: &str, message: &str) {
    let (succeeded, output) = place.run(command);
    assert!(!succeeded && output.contains(message), "{command}: expected '{message}' in: {output}");
}

/// Starts `nats` mode with the file `conf`.
pub fn start_as_nats(place: &Place, flags: &str) -> Server {
    let flags: Vec<&str> = "-shards 1 -c conf".split(' ').chain(flags.split_whitespace()).collect();
    Server::start_as_nats(Place::with("").0, place.within(program()), &flags)
}

#[test]
fn nul_bytes_are_refused_in_every_kind_of_file() {
    let place = Place::with("include bad");
    place.write("operator.conf", "operator: bad\nresolver: MEMORY");
    for (bytes, message) in [
        (format!("# users\n\0\n{USERS}").as_bytes(), "line 2 contains a NUL byte"),
        (&utf16(USERS), "line 1 contains a NUL byte"),
    ] {
        fs::write(place.0.path().join("bad"), bytes).expect("writes");
        for command in [
            "nats -t -c bad",
            "nats -t -c conf",
            "nats -t -c operator.conf",
            "check-config --config bad",
            "check-config --access-file bad",
            "check-config --admin-token-file bad",
            "check-config --tls-cert-file bad --tls-key-file bad",
            "keys show bad",
        ] {
            assert_refused(&place, command, message);
        }
    }
}

#[test]
fn latin_1_is_allowed_only_in_comments_of_a_nats_conf() {
    let place = Place::with("");
    fs::write(place.0.path().join("comment"), b"# caf\xe9\nport: 1").expect("writes");
    fs::write(place.0.path().join("value"), b"\nauthorization { token: 'caf\xe9' }").expect("writes");
    place.must("nats -t -c comment");
    assert_refused(&place, "nats -t -c value", "value:2: this line is not UTF-8");
    assert_refused(&place, "check-config --admin-token-file value", "value: line 2 is not valid text");
}

#[test]
fn byte_order_marks_and_crlf_read_like_clean_files() {
    let place = Place::with("");
    let digests = [str::to_owned, as_windows_saves].map(|save| {
        place.write("conf", &save("include users\n"));
        place.write("users", &save(USERS));
        place.write("joined", &(save("include conf\n") + &save("server_metadata { a: (\nb\n)\n}\n")));
        place.must("nats -t -c joined")
    });
    assert_eq!(digests[0], digests[1]);
    fs::write(place.0.path().join("users"), utf16(&as_windows_saves(USERS))).expect("writes");
    assert_eq!(place.must("nats -t -c joined"), digests[0]);
    place.must("keys new audit key");
    place.write("key", &as_windows_saves(&place.read("key")));
    place.write("first", &place.read("key"));
    let mut server = place.start("--audit-file audit --audit-key-file key");
    Nats::named(&server, "a");
    place.write("token", &as_windows_saves(&format!("{TOKEN}\n")));
    reload(&server);
    place.write("users", &format!("\0{USERS}"));
    assert!(admin(&server, "POST /reload", TOKEN).contains("NUL byte"));
    assert_eq!(Nats::knock(1, &server, |_| json!({})).ask(""), REFUSED);
    server.signal("TERM");
    server.await_exit();
    place.write("audit", &place.read("audit").replace('\n', "\r\n"));
    place.must("audit verify --key first audit");
}

#[test]
fn toml_accepts_booleans_floats_and_kubernetes_sizes() {
    let place = Place::with(
        "open = true\nstreams_strict = 'Off'\nadmin = false\ntls_watch = false\ntls_native = false\n\
         tls_min_version = 1.3\nmemory_bytes_max = '1.5 GiB'\nwork_bytes_max = '1Gi'\nname = 'on'",
    );
    let settings = place.must("print-config --shards 1 --config conf");
    for (key, value) in [("open", "yes"), ("streams_strict", "no"), ("admin", "off"), ("name", "on")] {
        assert!(settings.contains(&format!("\n{key} = \"{value}\"")), "{key}: {settings}");
    }
    for (line, message) in [
        ("log_file = true", "boolean"),
        ("admin = true", "boolean"),
        ("name = 1.10", "float"),
        ("open\u{a0}= true", "U+00A0"),
    ] {
        assert_refused(&Place::with(line), "check-config --config conf", message);
    }
}

#[on_both_servers]
fn a_user_jwt_may_end_in_a_newline(kind: Kind) {
    let (operator, account) = (Operator::new(), KeyPair::new_account());
    let (server, _place) =
        serve(kind, &operator.file(&json!({}), "MEMORY", &[operator.account(&account, &json!({}))]));
    for (ending, is_admitted) in [("\n", true), ("\r\n", true), ("\nx", false)] {
        let mut creds = Creds::plain(&account);
        creds.jwt += ending;
        assert_eq!(Nats::with(&server, &creds).is_ok(), is_admitted, "{ending:?}");
    }
}

#[test]
fn pem_blocks_are_read_however_they_are_joined() {
    let root = Authority::new();
    let intermediate = Authority::under(Some(&root), |_| {});
    let chain = intermediate.read("localhost") + &intermediate.read("ca");
    for text in [
        chain.replace("-\n-", "--"),
        chain.replace('\n', "\n  "),
        chain.replace('\n', " "),
        as_windows_saves(&intermediate.read("localhost")) + &as_windows_saves(&intermediate.read("ca")),
    ] {
        root.write("localhost", &text);
        let server = crate::exposure::peers::server(&root.flags());
        assert!(is_served(&mut root.secure(from(1, &server.nats), "ann", "localhost")), "{text}");
    }
}

#[test]
fn no_pem_block_is_skipped_silently() {
    let (files, place) = (Authority::new(), Place::with(USERS));
    let (own, ca) = (files.read("localhost"), files.read("ca"));
    let lines: Vec<&str> = ca.split_inclusive('\n').collect();
    for (dropped, message) in
        [(0, "no BEGIN line"), (2, "line 1 is damaged"), (lines.len() - 1, "no END line")]
    {
        files.write("localhost", &(ca.replace(lines[dropped], "") + &own));
        assert_refused(&place, &format!("check-config {}", files.flags()), message);
    }
    files.write("localhost", &own.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY"));
    assert_refused(&place, &format!("check-config {}", files.flags()), "key is encrypted");
    files.write("localhost", &own);
    files.write("ca", &format!("# {}", lines.join("# ")));
    assert_refused(&place, &format!("check-config --tls-verify yes {}", files.flags()), "no PEM block");
    files.revoke("bob");
    files.write("ca", &(files.read("crl") + &ca));
    assert_refused(&place, &format!("check-config --tls-verify yes {}", files.flags()), "would be admitted");
    let _server = place.start(&files.flags());
    await_some("a warning", || place.read("log").find("X509 CRL block at line 1 is ignored"));
}

#[test]
fn a_self_signed_client_certificate_in_the_ca_file_is_admitted_while_valid() {
    let (files, place) = (Authority::new(), Place::with(""));
    let self_signed = |name: &str, change: fn(&mut CertificateParams)| {
        let (mut params, key) = (CertificateParams::default(), rcgen::KeyPair::generate().expect("a key"));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let certificate = params.self_signed(&key).expect("a certificate").pem();
        files.write(name, &format!("{certificate}{}", key.serialize_pem()));
        certificate
    };
    let listed = [
        self_signed("good", |_| {}),
        self_signed("expired", |params| params.not_after = date_time_ymd(2001, 1, 1)),
        self_signed("server", |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        }),
    ];
    self_signed("unlisted", |_| {});
    files.write("ca", &listed.concat());
    for (name, message) in [
        ("expired", "has expired: renew it".to_owned()),
        ("server", "extendedKeyUsage=clientAuth".to_owned()),
        ("unlisted", format!("CA:FALSE, or add it to {}", files.path("ca"))),
        ("ann", format!("is not signed by a valid CA in {}", files.path("ca"))),
    ] {
        let server = start_as_nats(&place, &format!("-l log -tlsverify {}", files.flags()));
        let is_admitted = |name| is_served(&mut files.secure(from(1, &server.nats), name, "localhost"));
        assert!(is_admitted("good") && !is_admitted(name), "{name}");
        await_some(&message, || place.read("log").find(&message));
    }
}

fn create_stream(place: &Place, flags: &str) {
    let server = start_as_nats(place, flags);
    let created = Nats::named(&server, "a").request("$JS.API.STREAM.CREATE.S", r#"{"name":"S"}"#).json();
    assert_eq!(created["config"]["name"], "S", "{created}");
}

#[test]
fn a_store_one_jetstream_level_away_is_served() {
    for (written, started) in [
        ("-js -sd x", "-js -sd x/jetstream"),
        ("-js -sd x", "-streams_directory x"),
        ("-streams_directory x", "-js -sd x"),
    ] {
        let place = Place::with(USERS);
        create_stream(&place, written);
        let server = start_as_nats(&place, started);
        let names = Nats::named(&server, "a").request("$JS.API.STREAM.NAMES", "").json();
        assert_eq!(names["streams"], json!(["S"]), "{written}, then {started}");
    }
}

#[test]
fn inaccessible_store_files_are_reported_as_permission_denied() {
    let place = Place::with(USERS);
    create_stream(&place, "-streams_directory x");
    let start = "nats -a 127.0.0.1 -p -1 -shards 1 -streams_directory x";
    for (mode, arguments) in
        [(0o000, "streams check x"), (0o000, "streams repair x"), (0o000, start), (0o444, start)]
    {
        for file in place.0.path().join("x").read_dir().expect("the store").flatten() {
            fs::set_permissions(file.path(), fs::Permissions::from_mode(mode)).expect("chmod");
        }
        let mut command = place.within(std::process::Command::new("timeout"));
        command.arg("30");
        if rustix::process::geteuid().is_root() {
            command.args(["setpriv", "--bounding-set=-dac_override,-dac_read_search"]);
        }
        let output =
            command.arg(program().get_program()).args(arguments.split(' ')).output().expect("it runs");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(1) && errors.contains("permission denied for uid"),
            "{output:?}"
        );
    }
}
