//! Replaces secrets with digests before they reach a file. Equal secrets get equal digests, so comparisons
//! have the same result in a replay.

use ringbolt_protocol::nats::Connect;
use serde_json::Value;
use std::hash::{BuildHasher, RandomState};

/// The options of `CONNECT` that are secret.
pub const SECRETS: &[&str] = &["pass", "auth_token", "sig", "proxy_sig", "jwt"];
/// The other options that the server reads.
const HEEDED: &[&str] = &[
    "verbose",
    "pedantic",
    "echo",
    "headers",
    "no_responders",
    "tls_required",
    "protocol",
    "name",
    "lang",
    "version",
    "new_account",
    "user",
    "nkey",
    "account",
];

/// Computes digests with a random key that is never written anywhere.
#[derive(Debug, Default)]
pub struct Secrets(RandomState);

impl Secrets {
    /// The digest of a secret. An empty secret stays empty, because its absence also affects a login.
    pub fn hide(&self, secret: &str) -> String {
        if secret.is_empty() { String::new() } else { format!("{:016x}", self.0.hash_one(secret)) }
    }

    /// Returns `CONNECT` options that have the same effect, without secrets or options that the server
    /// ignores. The result is padded to at least the original length, so that a line over the limit stays
    /// over it.
    pub fn hide_options(&self, json: &[u8]) -> Vec<u8> {
        let mut options = Vec::new();
        let read = Connect::each_option(json, |name, value| {
            let value = match value {
                Value::String(secret) if SECRETS.contains(&name) => Value::String(self.hide(&secret)),
                // The value has the wrong type. The replacement has a wrong type too, so it is also rejected.
                _ if SECRETS.contains(&name) => Value::Bool(false),
                value if HEEDED.contains(&name) => value,
                _ => return Ok(()),
            };
            options.push(format!("\"{name}\":{value}"));
            Ok(())
        });
        // If the input was invalid, omit the closing brace so that parsing fails after the same options.
        let end = if read.is_ok() { "}" } else { "" };
        let mut hidden = format!("{{{}{end}", options.join(",")).into_bytes();
        hidden.resize(hidden.len().max(json.len()), b' ');
        hidden
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(json: &[u8]) -> Option<Connect> {
        let mut options = Connect::default();
        options.merge(json).is_ok().then_some(options)
    }

    #[test]
    fn options_without_secrets_have_the_same_effect() {
        let secrets = Secrets::default();
        let (pass, token) = (secrets.hide("s3cret"), secrets.hide("t0ken"));
        for (json, expected) in [
            (
                r#"{"user":"ann","pass":"s3cret","x":"s3cret", "echo":false}"#,
                format!(r#"{{"user":"ann","pass":"{pass}","echo":false}}"#),
            ),
            (r#"{"PASS":"s3cret","pass":""}"#, format!(r#"{{"PASS":"{pass}","pass":""}}"#)),
            (r#"{"auth_token":"t0ken","nkey":"U"}"#, format!(r#"{{"auth_token":"{token}","nkey":"U"}}"#)),
            (r#"{"pass":["s3cret"]}"#, r#"{"pass":false}"#.to_owned()),
            (r#"{"pass":"s3cret""#, "[]".to_owned()),
            (r#"{"user":"a","USER":"b"}"#, r#"{"user":"b"}"#.to_owned()),
            (r#"{"pass":"s3cret","pass":null}"#, format!(r#"{{"pass":"{pass}"}}"#)),
            (r#"{"echo":1,"echo":true}"#, "[]".to_owned()),
            ("null", "null".to_owned()),
            ("\"s3cret\"", "[]".to_owned()),
        ] {
            let hidden = secrets.hide_options(json.as_bytes());
            assert_eq!(merged(&hidden), merged(expected.as_bytes()), "{json}");
            assert_eq!(merged(&hidden).is_some(), merged(json.as_bytes()).is_some(), "{json}");
            assert!(!hidden.windows(6).any(|part| part == b"s3cret"), "{json}");
            assert!(hidden.len() >= json.len());
        }
    }

    #[test]
    fn digests_are_equal_where_secrets_are_and_only_under_one_key() {
        let secrets = Secrets::default();
        assert_eq!(secrets.hide("a"), secrets.hide("a"));
        assert_ne!(secrets.hide("a"), secrets.hide("b"));
        assert_ne!(secrets.hide("a"), Secrets::default().hide("a"));
        assert_eq!(secrets.hide(""), "");
    }
}
