//! The options that a client sends in `CONNECT`.

use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde_json::Value;
use std::borrow::Cow;
use std::fmt;

/// A client's options. The defaults are those of a client that has not sent `CONNECT`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Connect {
    /// The server acknowledges every operation with `+OK`.
    pub verbose: bool,
    /// The server checks subjects strictly.
    pub pedantic: bool,
    /// The client receives its own messages on matching subscriptions.
    pub echo: bool,
    /// The client supports `HPUB` and `HMSG`.
    pub headers: bool,
    /// The server replies with status 503 to a request that has no subscribers.
    pub no_responders: bool,
    pub tls_required: bool,
    /// 1 if the client accepts `INFO` updates after the first one.
    pub protocol: i64,
    pub name: String,
    pub lang: String,
    pub version: String,
    pub new_account: bool,
    /// Boxed to keep connections small, because most clients send no credentials.
    credentials: Option<Box<Credentials>>,
}

/// The identity that a client claims, and its proof. Unused fields are empty.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Credentials {
    pub user: String,
    pub pass: String,
    pub auth_token: String,
    pub nkey: String,
    pub sig: String,
    pub jwt: String,
    pub account: String,
}

/// Omits the secrets, so that they stay out of logs.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Credentials {
    /// The nkey or else the user name, for logs. A value that looks like a secret is redacted.
    pub fn name(&self) -> &str {
        const PUBLIC_KEY_BYTES: usize = 56;
        let name = if self.nkey.is_empty() { &self.user } else { &self.nkey };
        // The client may have put a seed or a JWT in the wrong field.
        let looks_secret = ["SU", "SA", "SO", "eyJ"].iter().any(|start| name.starts_with(start));
        if looks_secret && name.len() > PUBLIC_KEY_BYTES { "[REDACTED]" } else { name }
    }

    /// Whether the client sent no user, password, token, nkey or JWT.
    pub fn name_nobody(&self) -> bool {
        [&self.user, &self.pass, &self.auth_token, &self.nkey, &self.jwt].iter().all(|text| text.is_empty())
    }

    /// Whether an eavesdropper could reuse them: they include a password, a token, or a JWT without a
    /// signature.
    pub fn are_replayable(&self) -> bool {
        !self.pass.is_empty() || !self.auth_token.is_empty() || !self.jwt.is_empty() && self.sig.is_empty()
    }

    fn own_bytes(&self) -> usize {
        let Credentials { user, pass, auth_token, nkey, sig, jwt, account } = self;
        let texts = [user, pass, auth_token, nkey, sig, jwt, account].map(String::capacity);
        size_of::<Credentials>() + texts.into_iter().sum::<usize>()
    }
}

impl Default for Connect {
    fn default() -> Connect {
        let none = String::new;
        Connect {
            verbose: true,
            pedantic: true,
            echo: true,
            headers: false,
            no_responders: false,
            tls_required: false,
            protocol: 0,
            name: none(),
            lang: none(),
            version: none(),
            new_account: false,
            credentials: None,
        }
    }
}

/// The options are not a JSON object, or an option has the wrong type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectError;

impl fmt::Display for ConnectError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the CONNECT options are not a valid JSON object")
    }
}

impl std::error::Error for ConnectError {}

impl Connect {
    /// The heap memory of the strings and credentials.
    pub fn own_bytes(&self) -> usize {
        let texts = self.name.capacity() + self.lang.capacity() + self.version.capacity();
        texts + self.credentials.as_deref().map_or(0, Credentials::own_bytes)
    }

    pub fn credentials(&self) -> &Credentials {
        const NONE: &Credentials = &Credentials {
            user: String::new(),
            pass: String::new(),
            auth_token: String::new(),
            nkey: String::new(),
            sig: String::new(),
            jwt: String::new(),
            account: String::new(),
        };
        self.credentials.as_deref().unwrap_or(NONE)
    }

    pub fn set_credentials(&mut self, credentials: Credentials) {
        self.credentials = (credentials != Credentials::default()).then(|| Box::new(credentials));
    }

    /// Applies the options in a `CONNECT`. After an error, some of them may have been applied.
    ///
    /// As in nats-server, absent options keep their values, unknown ones are ignored, names are
    /// case-insensitive, and the last duplicate wins.
    pub fn merge(&mut self, json: &[u8]) -> Result<(), ConnectError> {
        Connect::each_option(json, |name, value| self.set(name, value))
    }

    /// Calls `take` for each option that is not null, in order, with its name in lower case. Stops at the
    /// first error.
    pub fn each_option(
        json: &[u8],
        take: impl FnMut(&str, Value) -> Result<(), ConnectError>,
    ) -> Result<(), ConnectError> {
        let mut text = serde_json::Deserializer::from_slice(json);
        text.deserialize_any(Options(take)).and_then(|()| text.end()).map_err(|_| ConnectError)
    }

    fn set(&mut self, name: &str, value: Value) -> Result<(), ConnectError> {
        if let Some(place) = self.flag(name) {
            *place = value.as_bool().ok_or(ConnectError)?;
        } else if let Some(place) = self.text(name) {
            *place = text_of(value)?;
        } else if name == "protocol" {
            self.protocol = value.as_i64().ok_or(ConnectError)?;
        } else if Credentials::default().text(name).is_some() {
            let text = text_of(value)?;
            if !text.is_empty() || self.credentials.is_some() {
                *self.credentials.get_or_insert_default().text(name).ok_or(ConnectError)? = text;
            }
        }
        Ok(())
    }

    fn flag(&mut self, name: &str) -> Option<&mut bool> {
        Some(match name {
            "verbose" => &mut self.verbose,
            "pedantic" => &mut self.pedantic,
            "echo" => &mut self.echo,
            "headers" => &mut self.headers,
            "no_responders" => &mut self.no_responders,
            "tls_required" => &mut self.tls_required,
            "new_account" => &mut self.new_account,
            _ => return None,
        })
    }

    fn text(&mut self, name: &str) -> Option<&mut String> {
        Some(match name {
            "name" => &mut self.name,
            "lang" => &mut self.lang,
            "version" => &mut self.version,
            _ => return None,
        })
    }
}

impl Credentials {
    fn text(&mut self, name: &str) -> Option<&mut String> {
        Some(match name {
            "user" => &mut self.user,
            "pass" => &mut self.pass,
            "auth_token" => &mut self.auth_token,
            "nkey" => &mut self.nkey,
            "sig" => &mut self.sig,
            "jwt" => &mut self.jwt,
            "account" => &mut self.account,
            _ => return None,
        })
    }
}

fn text_of(value: Value) -> Result<String, ConnectError> {
    if let Value::String(text) = value { Ok(text) } else { Err(ConnectError) }
}

/// Passes each option to a closure as it is parsed.
struct Options<F>(F);

/// The name of an option. It borrows from the input unless it contains escapes.
#[derive(serde::Deserialize)]
struct Name<'j>(#[serde(borrow)] Cow<'j, str>);

impl<'j, F: FnMut(&str, Value) -> Result<(), ConnectError>> Visitor<'j> for Options<F> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object, or null")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_map<A: MapAccess<'j>>(mut self, mut options: A) -> Result<(), A::Error> {
        while let Some((Name(mut name), value)) = options.next_entry::<Name<'j>, Value>()? {
            if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
                name.to_mut().make_ascii_lowercase();
            }
            if !value.is_null() {
                (self.0)(&name, value).map_err(A::Error::custom)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_not_named_stay_and_unknown_ones_are_let_be() {
        let mut options = Connect::default();
        assert!(options.verbose && options.pedantic && options.echo);
        let first = br#"{"Verbose":false,"lang":"rust","protocol":1,"more":[1,{}],"user":null}"#;
        assert_eq!(options.merge(first), Ok(()));
        assert!(!options.verbose && options.pedantic && options.echo);
        assert_eq!((options.lang.as_str(), options.protocol), ("rust", 1));
        assert_eq!(options.merge(br#"{"echo":false}"#), Ok(()));
        assert!(!options.echo && options.lang == "rust");
    }

    #[test]
    fn of_two_options_with_one_name_the_later_holds_however_they_are_spelled() {
        let mut options = Connect::default();
        let twice = br#"{"name":"a","NAME":"b","user":"c","\u0075ser":"d","echo":false,"echo":null}"#;
        assert_eq!((options.merge(twice), options.merge(b"null")), (Ok(()), Ok(())));
        assert_eq!((&*options.name, &*options.credentials().user, options.echo), ("b", "d", false));
        assert_eq!(options.merge(br#"{"echo":1,"echo":true}"#), Err(ConnectError));
    }

    #[test]
    fn what_is_not_an_object_of_the_right_kinds_is_refused() {
        for wrong in
            ["", "{", "[]", "1", "{} {}", r#"{"verbose":"no"}"#, r#"{"name":1}"#, r#"{"protocol":1.5}"#]
        {
            assert_eq!(Connect::default().merge(wrong.as_bytes()), Err(ConnectError), "{wrong}");
        }
    }
}
