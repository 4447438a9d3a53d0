//! Account resolvers and OIDC providers, played by HTTP servers on loopback.

use super::mint::{Creds, Operator, now};
use super::wire::{Nats, Place};
use crate::exposure::peers::{Authority, ask};
use crate::harness::server::{Server, await_some, program};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use nkeys::KeyPair;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::Arc;

fn listen() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    (listener, port)
}

fn respond(mut stream: impl Read + Write, body: &str) {
    ask(&mut stream, "", "\r\n\r\n");
    let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
    stream.write_all((head + body).as_bytes()).expect("writes");
}

fn start(place: &Place, variable: &str, value: &str) -> Server {
    let mut command = place.within(program());
    command.env(variable, value).env_remove("NO_PROXY").env_remove("no_proxy");
    Server::start_in(Place::with("").0, command, &["--access-file", "conf", "--log-file", "log"])
}

/// A signing key and the JWKS that publishes it.
fn provider_key() -> (EncodingKey, String) {
    let key = EncodingKey::from_ec_der(
        &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key").serialize_der(),
    );
    let jwk = Jwk::from_encoding_key(&key, Algorithm::ES256).expect("a JWK");
    (key, json!({ "keys": [jwk] }).to_string())
}

fn oidc_place(jwks: &str, claim: &str) -> Place {
    let roles = "roles { orders {} }";
    Place::with(&format!("oidc {{ issuer: i, audience: a, jwks: '{jwks}', claim: {claim}, {roles} }}"))
}

fn log_in(server: &Server, key: &EncodingKey, value: &str) -> Option<Nats> {
    let claims =
        json!({ "iss": "i", "aud": "a", "exp": now() + 999, "sub": value, "scope": value, "scp": value });
    let token = jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, key).expect("a token");
    Nats::knock(1, server, |_| json!({ "auth_token": token + "\n" })).admitted().ok()
}

#[test]
fn an_http_resolver_is_not_reached_through_https_proxy() {
    let ((resolver, port), (_silent_proxy, proxy_port)) = (listen(), listen());
    let (operator, account) = (Operator::new(), KeyPair::new_account());
    let jwt = operator.account(&account, &json!({}));
    std::thread::spawn(move || resolver.incoming().flatten().for_each(|stream| respond(stream, &jwt)));
    let place = Place::with(&operator.file(&json!({}), &format!("URL(http://127.0.0.1:{port}/)"), &[]));
    let server = start(&place, "HTTPS_PROXY", &format!("http://127.0.0.1:{proxy_port}"));
    assert_eq!(Nats::with(&server, &Creds::plain(&account)).err(), None);
}

#[test]
fn only_scope_claims_are_space_separated_lists() {
    let (key, jwks) = provider_key();
    for (claim, is_list) in [("scope", true), ("scp", true), ("sub", false)] {
        let place = oidc_place("jwks", claim);
        place.write("jwks", &format!("\u{feff}{jwks}\r\n"));
        let server = place.start("");
        await_some("the keys", || log_in(&server, &key, "orders"));
        assert_eq!(log_in(&server, &key, "openid orders").is_some(), is_list, "{claim}");
        assert!(log_in(&server, &key, "openid preorders").is_none(), "{claim}");
    }
}

#[test]
fn the_first_login_with_a_new_key_of_the_provider_waits_for_it() {
    let (first, jwks) = provider_key();
    let place = oidc_place("jwks", "sub");
    place.write("jwks", &jwks);
    let (server, mut keys) = (place.start(""), jwks.parse::<serde_json::Value>().expect("JSON"));
    await_some("the keys", || log_in(&server, &first, "orders"));
    for _ in 0..2 {
        let (next, jwks) = provider_key();
        assert!(log_in(&server, &next, "orders").is_none(), "the provider does not have this key");
        let added = jwks.parse::<serde_json::Value>().expect("JSON")["keys"][0].take();
        keys["keys"].as_array_mut().expect("keys").push(added);
        place.write("jwks", &keys.to_string());
        assert!(log_in(&server, &next, "orders").is_some());
    }
    assert!(log_in(&server, &first, "orders").is_some());
}

#[test]
fn an_empty_jwks_reply_keeps_the_previous_keys() {
    let ((key, mut jwks), (provider, port), files) = (provider_key(), listen(), Authority::new());
    let chain = vec![CertificateDer::from_pem_file(files.path("localhost")).expect("a certificate")];
    let tls = ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(files.path("localhost")).expect("a key"));
    let tls = Arc::new(tls.expect("the key matches"));
    std::thread::spawn(move || {
        for stream in provider.incoming().flatten() {
            respond(StreamOwned::new(ServerConnection::new(Arc::clone(&tls)).expect("TLS"), stream), &jwks);
            jwks = json!({ "keys": [] }).to_string();
        }
    });
    let place = oidc_place(&format!("https://localhost:{port}/"), "sub");
    let server = start(&place, "SSL_CERT_FILE", &files.path("ca"));
    await_some("the keys", || log_in(&server, &key, "orders"));
    assert!(log_in(&server, &key, "other").is_none(), "a refused login triggers another fetch");
    await_some("the empty reply", || place.read("log").find("returned no signing key"));
    assert!(log_in(&server, &key, "orders").is_some());
}
