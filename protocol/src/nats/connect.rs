//! What a client says of itself: the options of `CONNECT`.

use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde_json::Value;
use std::borrow::Cow;
use std::fmt;

/// The options, with the values a client has that never sent any.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Connect {
    /// `+OK` for every operation.
    pub verbose: bool,
    /// Strict checks of subjects.
    pub pedantic: bool,
    /// Own messages come back to own subscriptions.
    pub echo: bool,
    pub headers: bool,
    /// A request that reaches nobody is answered by the server.
    pub no_responders: bool,
    pub tls_required: bool,
    /// 1: further `INFO` lines are understood.
    pub protocol: i64,
    pub name: String,
    pub lang: String,
    pub version: String,
    pub new_account: bool,
    /// Most clients have none, and there may be many clients.
    credentials: Option<Box<Credentials>>,
}

/// Who a client says it is, and how it proves that.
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

/// Secrets stay out of logs.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Credentials {
    /// Who it is by them, without what is secret.
    pub fn name(&self) -> &str {
        const PUBLIC_KEY_BYTES: usize = 56;
        let name = if self.nkey.is_empty() { &self.user } else { &self.nkey };
        // A seed or a JWT in the wrong field.
        let looks_secret = ["SU", "SA", "SO", "eyJ"].iter().any(|start| name.starts_with(start));
        if looks_secret && name.len() > PUBLIC_KEY_BYTES { "[REDACTED]" } else { name }
    }

    /// Whether they do not say who the client is.
    pub fn name_nobody(&self) -> bool {
        [&self.user, &self.pass, &self.auth_token, &self.nkey, &self.jwt].iter().all(|text| text.is_empty())
    }

    /// Whether who reads them can use them.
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

/// The options are not JSON, or one has a value of another kind than it should.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectError;

impl fmt::Display for ConnectError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the CONNECT options are not a valid JSON object")
    }
}

impl std::error::Error for ConnectError {}

impl Connect {
    /// Memory that its texts take.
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

    /// Takes over the options a client sends. Those it does not name stay, unknown ones are let be,
    /// names are matched whatever their case, and of two the later holds, as nats-server's decoder has it.
    /// After an error some may have been taken over.
    pub fn merge(&mut self, json: &[u8]) -> Result<(), ConnectError> {
        Connect::each_option(json, |name, value| self.set(name, value))
    }

    /// Hands out the options that are not null, in their order and by names in lower case, up to an error.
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

/// Hands options on as they are read.
struct Options<F>(F);

/// The name of an option, where it stands unless it has escapes.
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
