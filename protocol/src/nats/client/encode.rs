//! Encodes the operations that a NATS client sends. Each function appends to `out`, and leaves it unchanged
//! on an error.

use crate::decimal;
use crate::nats::Connect;
use crate::nats::connect::Credentials;
use crate::nats::encode::message_line_end;
use crate::swar::first_blank;
use serde_json::json;
use std::fmt;

pub use crate::nats::encode::{CRLF, PING, PONG};

/// An argument is empty, or contains a space or control character that could change the meaning of the line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InvalidArgument {
    name: &'static str,
}

impl fmt::Display for InvalidArgument {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the {} must not be empty or contain spaces or control characters", self.name)
    }
}

impl std::error::Error for InvalidArgument {}

#[inline]
fn check(name: &'static str, argument: Option<&[u8]>) -> Result<(), InvalidArgument> {
    match argument {
        Some(text) if text.is_empty() || first_blank(text).is_some() => Err(InvalidArgument { name }),
        _ => Ok(()),
    }
}

/// Appends `CONNECT`. Empty strings are omitted.
pub fn connect(out: &mut Vec<u8>, options: &Connect) {
    let mut object = json!({
        "verbose": options.verbose,
        "pedantic": options.pedantic,
        "echo": options.echo,
        "headers": options.headers,
        "no_responders": options.no_responders,
        "tls_required": options.tls_required,
        "protocol": options.protocol,
    });
    if options.new_account {
        object["new_account"] = json!(true);
    }
    let Credentials { user, pass, auth_token, nkey, sig, jwt, account } = options.credentials();
    let texts = [
        ("name", &options.name),
        ("lang", &options.lang),
        ("version", &options.version),
        ("user", user),
        ("pass", pass),
        ("auth_token", auth_token),
        ("nkey", nkey),
        ("sig", sig),
        ("jwt", jwt),
        ("account", account),
    ];
    for (key, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
        object[key] = json!(text);
    }
    out.extend_from_slice(format!("CONNECT {object}\r\n").as_bytes());
}

/// Appends `PUB`, or `HPUB` if there are `headers`: a complete block from `NATS/1.0` to the empty line.
#[inline]
pub fn publish(
    out: &mut Vec<u8>,
    subject: &[u8],
    reply: Option<&[u8]>,
    headers: &[u8],
    payload: &[u8],
) -> Result<(), InvalidArgument> {
    check("subject", Some(subject))?;
    check("reply subject", reply)?;
    publish_head_unchecked(out, subject, reply, headers, payload.len());
    out.extend_from_slice(payload);
    out.extend_from_slice(CRLF);
    Ok(())
}

/// Appends the control line and headers of a publish. The caller appends the payload and [`CRLF`].
///
/// Unlike [`publish`], this does not check the subjects. Do not pass it untrusted ones.
#[inline]
pub fn publish_head_unchecked(
    out: &mut Vec<u8>,
    subject: &[u8],
    reply: Option<&[u8]>,
    headers: &[u8],
    payload_bytes: usize,
) {
    out.extend_from_slice(if headers.is_empty() { b"PUB " } else { b"HPUB " });
    out.extend_from_slice(subject);
    out.push(b' ');
    message_line_end(out, reply, headers.len(), headers.len() + payload_bytes);
    out.extend_from_slice(headers);
}

/// Appends `SUB`.
pub fn subscribe(
    out: &mut Vec<u8>,
    pattern: &[u8],
    group: Option<&[u8]>,
    sid: &[u8],
) -> Result<(), InvalidArgument> {
    check("subject", Some(pattern))?;
    check("queue group", group)?;
    check("subscription ID", Some(sid))?;
    out.extend_from_slice(b"SUB");
    for argument in [Some(pattern), group, Some(sid)].into_iter().flatten() {
        out.push(b' ');
        out.extend_from_slice(argument);
    }
    out.extend_from_slice(CRLF);
    Ok(())
}

/// Appends `UNSUB`. With `deliveries_max`, the subscription ends once it has received that many messages in
/// total. Servers unsubscribe immediately if the number is 0 or has more than nine digits.
pub fn unsubscribe(
    out: &mut Vec<u8>,
    sid: &[u8],
    deliveries_max: Option<u64>,
) -> Result<(), InvalidArgument> {
    check("subscription ID", Some(sid))?;
    out.extend_from_slice(b"UNSUB ");
    out.extend_from_slice(sid);
    if let Some(count) = deliveries_max {
        out.push(b' ');
        decimal::put(out, count);
    }
    out.extend_from_slice(CRLF);
    Ok(())
}
