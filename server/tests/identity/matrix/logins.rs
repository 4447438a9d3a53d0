//! The credentials that are tried on every listener, and the secrets behind them.

use crate::exposure::peers::Authority;
use crate::identity::callout;
use crate::identity::mint::{Creds, Operator, sign};
use crate::identity::wire::TOKEN;
use nkeys::KeyPair;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The certificate of the user `site`, and one from the same CA that names no user.
pub const SITE: &str = "site";
pub const STRANGER: &str = "stranger";

#[derive(Clone)]
pub struct Login {
    pub name: &'static str,
    /// Empty for none.
    pub certificate: &'static str,
    options: Value,
    signer: Option<KeyPair>,
}

impl Login {
    /// The credentials as members of `CONNECT`.
    pub fn options(&self, challenge: &[u8]) -> Value {
        let mut options = self.options.clone();
        if let Some(signer) = &self.signer {
            options["sig"] = json!(sign(signer, challenge));
        }
        options
    }

    pub fn has_key(&self) -> bool {
        self.signer.is_some() || !self.options["nkey"].is_null()
    }

    pub fn with_certificate(&self, certificate: &'static str) -> Login {
        Login { certificate, ..self.clone() }
    }
}

pub struct Secrets {
    pub logins: Vec<Login>,
    /// By the name of the client certificate.
    pub tls: BTreeMap<&'static str, Arc<ClientConfig>>,
    pub callout_issuer: KeyPair,
    pub files: Authority,
    placeholders: Vec<(&'static str, String)>,
}

impl Secrets {
    pub fn new() -> Secrets {
        let files = Authority::new();
        for name in [SITE, STRANGER] {
            files.issue(name, name);
        }
        files.write("token", TOKEN);
        let (operator, account, key) = (Operator::new(), KeyPair::new_account(), KeyPair::new_user());
        let (hash, callout_issuer) = (bcrypt::hash("secret", 4).expect("a hash"), KeyPair::new_account());
        let (own, ca) = (files.path("localhost"), files.path("ca"));
        let tls = |options: &str| {
            format!(
                "tls {{ cert_file: {own:?}, key_file: {own:?}, ca_file: {ca:?}, timeout: 20\n{options} }}"
            )
        };
        let streams = json!({ "limits": { "disk_storage": -1, "streams": -1, "consumer": -1 } });
        let placeholders = vec![
            ("<tls>", tls("")),
            ("<verify>", tls("verify: true")),
            ("<map>", tls("verify_and_map: true")),
            ("<own>", format!("{own:?}")),
            ("<ca>", format!("{ca:?}")),
            ("<pam>", "user: pam, pass: secret".to_owned()),
            ("<lee>", "user: lee, pass: other".to_owned()),
            ("<nkey>", format!("nkey: {}", key.public_key())),
            ("<hash>", format!("{hash:?}")),
            ("<operator>", operator.file(&json!({}), "MEMORY", &[operator.account(&account, &streams)])),
            ("<callout>", callout::file(&callout_issuer, "")),
        ];
        let logins = [secret_logins(&hash), signed_logins(&key, &account), certificate_logins(&key)].concat();
        let tls = ["", SITE, STRANGER].map(|name| (name, client_config(&files, name))).into();
        Secrets { logins, tls, callout_issuer, files, placeholders }
    }

    /// Replaces the placeholders in a configuration.
    pub fn expand(&self, text: &str) -> String {
        self.placeholders.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    }
}

pub fn login(name: &'static str, options: Value) -> Login {
    Login { name, certificate: "", options, signer: None }
}

pub fn signed(name: &'static str, options: Value, signer: &KeyPair) -> Login {
    Login { signer: Some(signer.clone()), ..login(name, options) }
}

fn secret_logins(hash: &str) -> Vec<Login> {
    vec![
        login("absent", json!({})),
        login("empty", json!({ "user": "", "pass": "", "auth_token": "" })),
        login("pam", json!({ "user": "pam", "pass": "secret" })),
        login("pam-wrong", json!({ "user": "pam", "pass": "other" })),
        login("pam-empty", json!({ "user": "pam", "pass": "" })),
        login("pam-hash", json!({ "user": "pam", "pass": hash })),
        login("password-alone", json!({ "pass": "secret" })),
        login("lee", json!({ "user": "lee", "pass": "other" })),
        login("site-name", json!({ "user": SITE })),
        login("token", json!({ "auth_token": "secret" })),
        login("admin-token", json!({ "auth_token": TOKEN })),
    ]
}

fn signed_logins(key: &KeyPair, account: &KeyPair) -> Vec<Login> {
    let (nkey, other) = (json!({ "nkey": key.public_key() }), KeyPair::new_user());
    let (user, untrusted) = (Creds::plain(account), Creds::plain(&KeyPair::new_account()));
    let leaf = Creds::new(account, &json!({ "allowed_connection_types": ["LEAFNODE"] }));
    let bearer = |types: &[&str]| {
        let claims = json!({ "bearer_token": true, "allowed_connection_types": types });
        json!({ "jwt": Creds::new(account, &claims).jwt })
    };
    vec![
        signed("nkey", nkey.clone(), key),
        signed("nkey-wrong", nkey.clone(), &other),
        login("nkey-unsigned", nkey),
        signed("jwt", json!({ "jwt": user.jwt }), &user.key),
        signed("jwt-leaf", json!({ "jwt": leaf.jwt }), &leaf.key),
        signed("jwt-untrusted", json!({ "jwt": untrusted.jwt }), &untrusted.key),
        login("jwt-unsigned", json!({ "jwt": user.jwt })),
        login("bearer", bearer(&["STANDARD", "WEBSOCKET"])),
        login("bearer-mqtt", bearer(&["MQTT"])),
        login("bearer-mqtt-ws", bearer(&["MQTT_WS"])),
    ]
}

fn certificate_logins(key: &KeyPair) -> Vec<Login> {
    let nkey = json!({ "nkey": key.public_key() });
    vec![
        login("site", json!({})).with_certificate(SITE),
        login("site+nkey-unsigned", nkey.clone()).with_certificate(SITE),
        login("stranger", json!({})).with_certificate(STRANGER),
        login("stranger+site-name", json!({ "user": SITE })).with_certificate(STRANGER),
        login("stranger+pam", json!({ "user": "pam", "pass": "secret" })).with_certificate(STRANGER),
        signed("stranger+nkey", nkey, key).with_certificate(STRANGER),
    ]
}

pub fn client_config(files: &Authority, certificate: &str) -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(files.roots());
    let mut config = if certificate.is_empty() {
        builder.with_no_client_auth()
    } else {
        let path = files.path(certificate);
        let chain = CertificateDer::pem_file_iter(&path).expect("a file").flatten().collect();
        let key = PrivateKeyDer::from_pem_file(&path).expect("a key");
        builder.with_client_auth_cert(chain, key).expect("the key matches")
    };
    config.resumption = Resumption::disabled();
    Arc::new(config)
}
