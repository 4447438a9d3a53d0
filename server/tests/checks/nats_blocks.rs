//! What holds of any blocks `tls` and `websocket` of a nats.conf.

use ringbolt_server::config::nats::flags::Flags;
use ringbolt_server::config::nats::{Surroundings, sources};
use ringbolt_server::config::settings::Setting;
use ringbolt_server::config::{Config, Listener, Origin};
use std::io;
use std::path::Path;

/// What bytes from 128 on stand for.
const WORDS: &str = "\
    tls {|tls { cert_file: c, key_file: k\n|}\n|authorization {|headers {|certs: [{|}]\n|cert_file: |\
    key_file: |ca_file: |verify: |verify_and_map: |verify_cert_and_check_known_urls: |insecure: |timeout: |\
    cipher_suites: |curve_preferences: |min_version: |pinned_certs: |connection_rate_limit: |\
    handshake_first: |ocsp_peer: |port: |advertise: |no_tls: |same_origin: |allowed_origins: |\
    handshake_timeout: |compression: |user_cookie: |jwt_cookie: |no_auth_user: |ping_interval: |user: |\
    password: |token: |true\n|false\n|auto\n|0\n|-1\n|0.5\n|18446744073\n|9223372036854775807\n|\"1.3\"\n|\
    \"2s\"\n|\"\"\n|[]\n|[X25519]\n|ann\n|\"https://a:1\"\n|\"a\\r\\nb\"\n|\"a,b\"\n|\",\"\n";

struct File(String);

impl Surroundings for File {
    fn file(&self, path: &Path) -> io::Result<String> {
        (path == "nats.conf").then(|| self.0.clone()).ok_or(io::ErrorKind::NotFound.into())
    }

    fn variable(&self, _: &str) -> Option<String> {
        None
    }
}

/// A zero stands between what is in the two blocks. Returns whether the file is valid.
pub fn check(input: &[u8]) -> bool {
    let words: Vec<&str> = WORDS.split('|').collect();
    let word = |&byte: &u8| match byte.checked_sub(128) {
        Some(number) => words[usize::from(number) % words.len()].to_owned(),
        None => char::from(byte).to_string(),
    };
    let mut blocks =
        input.splitn(2, |&byte| byte == 0).map(|block| block.iter().map(word).collect::<String>());
    let [tls, websocket] = [(); 2].map(|()| blocks.next().unwrap_or_default());
    let text =
        format!("tls {{ cert_file: c, key_file: k\n{tls}\n}}\nwebsocket {{ port: 8080\n{websocket}\n}}\n");
    let flags = Flags { config: Some("nats.conf".into()), ..Flags::default() };
    let (mut sources, options, errors) = sources(&flags, &File(text.clone()));
    // No name is looked up.
    for key in Listener::ALL.map(Listener::key) {
        if sources.value(key) != Some("off") {
            sources.set(Setting::find(key).expect("a setting"), "127.0.0.1:0".to_owned(), Origin::Default);
        }
    }
    let (Ok(mut config), []) = (Config::from_sources(&sources), &errors[..]) else { return false };
    options.complete(&mut config);
    assert!(config.tls.contains_key(&Listener::Nats), "TLS was asked for:\n{text}");
    if let Some(websocket) = &config.websocket {
        assert!(websocket.rules.secured || text.to_lowercase().contains("no_tls"), "{text}");
        let is_header = |line: &str| line.find(": ").is_some_and(|at| at > 0) && !line.contains(['\r', '\n']);
        assert!(websocket.rules.headers.split_terminator("\r\n").all(is_header), "{text}");
    }
    true
}
