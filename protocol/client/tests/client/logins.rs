//! Credentials, permissions, TLS and the errors of a first connection.

use crate::support::*;
use ringbolt_client::*;
use rustix::process::Signal;
use std::path::Path;

fn write(directory: &Path, name: &str, text: &str) -> String {
    std::fs::write(directory.join(name), text).unwrap();
    directory.join(name).display().to_string()
}

fn saved_on_windows(text: &str) -> String {
    format!("\u{feff}{}", text.replace('\n', "\r\n"))
}

#[test]
fn passwords_tokens_and_nkeys_log_in_and_permissions_are_reported() {
    let (files, key) = (tempfile::tempdir().unwrap(), nkeys::KeyPair::new_user());
    let access = |allowed: &str| {
        let ann =
            format!("user: ann, password: \"p@ss\", permissions: {{ publish: a, subscribe: {allowed} }}");
        let users = format!("authorization {{ users: [{{ {ann} }}, {{ nkey: {} }}] }}", key.public_key());
        write(files.path(), "access.conf", &users)
    };
    let server = start(&["--access-file", &access("a")]);
    options().nkey(key.seed().unwrap()).connect_blocking(&server.native).unwrap();
    for wrong in [options(), options().user_and_password("ann", "no").retry_on_initial_connect()] {
        assert!(matches!(wrong.connect_blocking(&server.native), Err(Error::Unauthorized(_))));
    }
    let client = client_of(&format!("ringbolt://ann:p%40ss@{}", server.native));
    assert!(!format!("{client:?}").contains("ss@"));
    assert!(client.request("a", "").error().to_string().contains("cannot receive replies on _INBOX."));
    client.flush().done();
    let subscriber = client.subscribe("a").done();
    client.publish_batch("b", ["1", "2", "3"]).done();
    let refusals = [client.flush().error(), client.subscribe("b").error()];
    access("other");
    signal(&server, Signal::HUP);
    for error in refusals.into_iter().chain([async { subscriber.next().await.unwrap() }.error()]) {
        assert!(matches!(error, Error::Refused { code: RefusalCode::NotPermitted, .. }), "{error}");
    }

    let server =
        start(&["--access-file", &write(files.path(), "token.conf", "authorization { token: abc }")]);
    options().token("abc").connect_blocking(&server.native).unwrap();
}

#[test]
fn credentials_file_is_read_again_before_it_expires() {
    let files = tempfile::tempdir().unwrap();
    let keys = |arguments: &str| {
        let mut command = std::process::Command::new(ringbolt_testkit::server_program());
        let output = command.current_dir(&files).arg("keys").args(arguments.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let path = |name: &str| files.path().join("realm").join(name);
    keys("init realm");
    keys("user realm lasting --bearer");
    let server = start(&["--access-file", path("access.conf").to_str().unwrap()]);
    let lasting = saved_on_windows(&std::fs::read_to_string(path("lasting.creds")).unwrap());
    options().jwt(Credentials::parse(&lasting).unwrap().jwt, "").connect_blocking(&server.native).unwrap();
    // A stalled machine can miss the expiry, so each attempt allows more time.
    let is_renewed_in_place = |seconds: u32| {
        keys(&format!("user realm u{seconds} --expires {seconds}s"));
        let file = path(&format!("u{seconds}.creds"));
        options().credentials_file(&file).connect_blocking(&server.native).is_ok_and(|client| {
            assert_ne!(client.server_info().unwrap().expires_unix_millis, 0);
            std::fs::write(&file, &lasting).unwrap();
            eventually(|| client.server_info().unwrap().expires_unix_millis == 0 && client.is_connected());
            client.statistics().connects == 1
        })
    };
    assert!([2, 6, 30].into_iter().any(is_renewed_in_place));
}

#[test]
fn tls_verifies_both_sides_and_carries_large_messages() {
    let files = tempfile::tempdir().unwrap();
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = write(files.path(), "cert.pem", &own.cert.pem());
    let key = write(files.path(), "key.pem", &own.signing_key.serialize_pem());
    let root = write(files.path(), "root.pem", &saved_on_windows(&own.cert.pem()));
    let identity = ["--tls-cert-file", &certificate, "--tls-key-file", &key, "--native", "127.0.0.1:0"];
    let server = start(&[&identity[..], &["--tls-ca-file", &certificate, "--tls-verify", "yes"]].concat());
    let named = server.native.replace("127.0.0.1", "localhost");
    let anonymous = options().add_root_certificates(&root);
    let mutual = anonymous.clone().add_client_certificate(&certificate, &key);
    for (options, expected) in [
        (options(), "TLS"),
        (options().require_tls(true), "UnknownIssuer"),
        (anonymous, "cannot connect to tls://localhost"),
        (mutual.clone().tls_server_name("other"), "not valid for name"),
        (options().add_root_certificates(&key), "key.pem: no PEM certificate"),
    ] {
        let error = options.connect_blocking(&named).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let client = mutual.connect_blocking(&named).unwrap();
    assert_eq!(client.server_info().unwrap().transport, Transport::Tls);
    let subscriber = client.subscribe("data").done();
    client.publish_batch("data", (0..12).map(|number| numbered(number, 1_000_000))).done();
    assert!((0..12).all(|number| next(&subscriber).payload == numbered(number, 1_000_000)));
    client.close().done();
}

#[test]
fn first_connection_tries_each_address_and_explains_failures() {
    let server = start(&[]);
    let missing = format!("{}.missing", addresses(&server)[2]);
    assert_eq!(
        client_of(&format!("{missing}, {}", server.native)).server_info().unwrap().address,
        server.native
    );
    for (address, expected) in [
        (&*missing, "socket.missing: No such file"),
        (&server.nats, "this is a NATS port"),
        ("", "no server address"),
        ("host:99999", "the port must be"),
        ("nats://ann:secret@host", "native listener"),
    ] {
        let error = Connection::connect(address, options()).err().unwrap().to_string();
        assert!(error.contains(expected) && !error.contains("secret"), "{error}");
    }
}
