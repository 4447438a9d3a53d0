//! Fills empty credentials in a NATS client's `CONNECT` from its cookies.

use crate::config::Cookies;
use ringbolt_protocol::websocket::upgrade::Request;
use ringbolt_shard::Nanos;
use serde_json::{Map, Value};

const VERB: &[u8] = b"CONNECT ";
const LINE_END: &[u8] = b"\r\n";

/// Holds the cookie values until the client's first line is complete.
pub(super) struct CookieCredentials {
    fields: Vec<(&'static str, String)>,
    line: Vec<u8>,
    /// The deadline for the first line, once it has started.
    pub until: Option<Nanos>,
    /// A longer first line is passed on unchanged, and the core rejects it.
    line_bytes_max: usize,
}

/// Secrets stay out of logs.
impl std::fmt::Debug for CookieCredentials {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Claims")
    }
}

impl CookieCredentials {
    pub fn held_bytes(&self) -> usize {
        self.line.capacity() + self.fields.iter().map(|(_, value)| value.len()).sum::<usize>()
    }

    /// `arguments_bytes_max` is the core's limit on a control line, without its verb.
    pub fn new(
        cookies: &Cookies,
        request: &Request<'_>,
        arguments_bytes_max: usize,
    ) -> Option<Box<CookieCredentials>> {
        let line_bytes_max = VERB.len() + arguments_bytes_max + LINE_END.len();
        let names = [
            ("user", &cookies.user),
            ("pass", &cookies.password),
            ("auth_token", &cookies.token),
            ("jwt", &cookies.jwt),
        ];
        let fields = names.into_iter().filter_map(|(field, name)| {
            let value = request.cookie(name.as_deref()?)?;
            Some((field, value.to_owned()))
        });
        let fields: Vec<_> = fields.collect();
        (!fields.is_empty())
            .then(|| Box::new(CookieCredentials { fields, line: Vec::new(), until: None, line_bytes_max }))
    }

    /// Takes the client's next bytes. `until` is the deadline if the first line starts now. Returns true once
    /// that line has been passed on.
    pub fn feed(&mut self, until: Nanos, bytes: &[u8], into: &mut Vec<u8>) -> bool {
        let end = bytes.iter().position(|&byte| byte == b'\n').map(|index| index + 1);
        let (line, behind) = bytes.split_at(end.unwrap_or(bytes.len()));
        self.line.extend_from_slice(line);
        if end.is_none() && self.line.len() <= self.line_bytes_max {
            self.until = self.until.or((!self.line.is_empty()).then_some(until));
            return false;
        }
        match self.filled() {
            Some(options) => {
                into.extend_from_slice(VERB);
                into.extend_from_slice(options.to_string().as_bytes());
                into.extend_from_slice(LINE_END);
            }
            None => into.extend_from_slice(&self.line),
        }
        into.extend_from_slice(behind);
        true
    }

    /// The completed options, if the first line is a valid `CONNECT`.
    fn filled(&self) -> Option<Value> {
        let (verb, options) = self.line.split_at_checked(VERB.len())?;
        if !verb.eq_ignore_ascii_case(VERB) {
            return None;
        }
        let mut options: Map<String, Value> = serde_json::from_slice(options).ok()?;
        for (field, value) in &self.fields {
            let is_set = |(name, value): (&String, &Value)| {
                let is_empty = value.is_null() || value.as_str() == Some("");
                name.eq_ignore_ascii_case(field) && !is_empty
            };
            if !options.iter().any(is_set) {
                options.retain(|name, _| !name.eq_ignore_ascii_case(field));
                options.insert((*field).to_owned(), value.clone().into());
            }
        }
        Some(Value::Object(options))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE_BYTES_MAX: usize = 4096;

    fn rewrite(pieces: &[&str]) -> (String, bool) {
        let cookies = Cookies {
            jwt: None,
            user: Some("who".to_owned()),
            password: Some("secret".to_owned()),
            token: Some("none".to_owned()),
        };
        let head = "GET / HTTP/1.1\r\nCookie: who=ann; secret=s3cret\r\n\r\n";
        let request = Request::parse(head.as_bytes()).expect("a request");
        let mut credentials =
            CookieCredentials::new(&cookies, &request, LINE_BYTES_MAX).expect("it has cookies");
        let mut plain = Vec::new();
        let mut done = false;
        for piece in pieces {
            assert!(!done, "nothing is left to be done");
            done = credentials.feed(Nanos(1), piece.as_bytes(), &mut plain);
        }
        (String::from_utf8(plain).expect("text"), done)
    }

    #[test]
    fn cookies_fill_only_empty_credentials() {
        let filled = "CONNECT {\"pass\":\"s3cret\",\"user\":\"ann\",\"verbose\":false}\r\nPING\r\n";
        for pieces in [
            &["CONNECT {\"verbose\":false}\r\nPING\r\n"][..],
            &["CONNECT {\"verb", "ose\":false,\"user\":\"\"}\r", "\nPING\r\n"],
        ] {
            assert_eq!(rewrite(pieces), (filled.to_owned(), true));
        }
        let own = "connect {\"user\":\"bob\",\"pass\":\"b\"}\r\n";
        assert!(rewrite(&[own]).0.contains("\"user\":\"bob\"") && rewrite(&[own]).0.contains("\"b\""));
        for as_it_is in ["PING\r\n", "CONNECT nonsense\r\n", "\n"] {
            assert_eq!(rewrite(&[as_it_is]), (as_it_is.to_owned(), true));
        }
        assert_eq!(rewrite(&["CONNECT {"]), (String::new(), false));
    }

    #[test]
    fn no_more_is_kept_than_a_line_may_have() {
        let begun = format!("CONNECT {{{}", " ".repeat(2 * LINE_BYTES_MAX));
        let (kept, longer) = begun.split_at(VERB.len() + LINE_BYTES_MAX + LINE_END.len());
        assert_eq!(rewrite(&[kept]), (String::new(), false));
        assert_eq!(rewrite(&[kept, longer]), (begun.clone(), true));
    }
}
