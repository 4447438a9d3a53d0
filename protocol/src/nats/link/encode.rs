//! Encodes operations for a peer. Each field must be empty or satisfy [`super::is_word`].

use super::{Connect, Framing, GatewayCommand, Head, Info, InfoExtension, Interest};
use crate::decimal;
use crate::nats::encode::CRLF;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;

/// The largest weight that has no more digits than parsers accept.
const WEIGHT_MAX: u32 = 999_999_999;

/// Appends the line of a message. The payload and a line end follow.
#[inline]
pub fn message_line(out: &mut Vec<u8>, framing: Framing, head: &Head<'_>, payload_bytes: usize) {
    message_line_start(out, framing, head);
    decimal::put(out, payload_bytes as u64);
    out.extend_from_slice(CRLF);
}

/// Appends the line of a message up to its total size.
#[inline]
pub fn message_line_start(out: &mut Vec<u8>, framing: Framing, head: &Head<'_>) {
    let has_origin = framing != Framing::Leaf && !head.origin.is_empty();
    out.extend_from_slice(match framing {
        _ if has_origin => b"LMSG ",
        _ if head.header_bytes > 0 => b"HMSG ",
        Framing::Leaf => b"LMSG ",
        Framing::Route { .. } => b"RMSG ",
    });
    if has_origin {
        argument(out, head.origin);
    }
    if framing.names_account() {
        argument(out, head.account);
    }
    argument(out, head.subject);
    if !head.queues.is_empty() {
        out.extend_from_slice(if head.reply.is_empty() { b"| " } else { b"+ " });
    }
    argument(out, head.reply);
    argument(out, head.queues);
    if has_origin || head.header_bytes > 0 {
        decimal::put(out, head.header_bytes as u64);
        out.push(b' ');
    }
}

/// Appends `RS+` or `LS+`, or for a weight of 0, `RS-` or `LS-`.
pub fn interest(out: &mut Vec<u8>, framing: Framing, interest: &Interest<'_>) {
    let begins = interest.weight > 0;
    out.extend_from_slice(if framing == Framing::Leaf || !interest.origin.is_empty() {
        b"LS"
    } else {
        b"RS"
    });
    out.extend_from_slice(if begins { b"+ " } else { b"- " });
    if matches!(framing, Framing::Route { unsubscribes_by_origin, .. } if begins || unsubscribes_by_origin) {
        argument(out, interest.origin);
    }
    if framing.names_account() {
        argument(out, interest.account);
    }
    argument(out, interest.pattern);
    argument(out, interest.queue);
    if begins && !interest.queue.is_empty() {
        decimal::put(out, interest.weight.min(WEIGHT_MAX).into());
    } else {
        out.pop();
    }
    out.extend_from_slice(CRLF);
}

pub fn info(out: &mut Vec<u8>, info: &Info) {
    json_line(out, b"INFO ", info);
}

pub fn extended_info(out: &mut Vec<u8>, info: &Info, extension: &InfoExtension) {
    #[derive(serde::Serialize)]
    struct Extended<'a> {
        #[serde(flatten)]
        info: &'a Info,
        #[serde(flatten)]
        extension: &'a InfoExtension,
    }
    json_line(out, b"INFO ", &Extended { info, extension });
}

/// Appends the commands that must precede an account's first interest on a gateway of this cluster. Without
/// them, nats-server ignores interest outside queue groups.
pub fn interest_only_mode(out: &mut Vec<u8>, cluster: &str, account: &str) {
    let info = Info { gateway: cluster.to_owned(), ..Info::default() };
    for command in [GatewayCommand::BeginInterest, GatewayCommand::EndInterest] {
        let extension = InfoExtension {
            gateway_cmd: command as u8,
            gateway_cmd_payload: BASE64_STANDARD.encode(account),
            ..InfoExtension::default()
        };
        extended_info(out, &info, &extension);
    }
}

pub fn connect(out: &mut Vec<u8>, connect: &Connect) {
    json_line(out, b"CONNECT ", connect);
}

/// Appends the `INFO` that a member of a cluster sends to its clients.
pub fn client_info(out: &mut Vec<u8>, info: &crate::nats::Info<'_>, cluster: &str) {
    #[derive(serde::Serialize)]
    struct Clustered<'a> {
        #[serde(flatten)]
        info: &'a crate::nats::Info<'a>,
        #[serde(skip_serializing_if = "str::is_empty")]
        cluster: &'a str,
    }
    json_line(out, b"INFO ", &Clustered { info, cluster });
}

/// Appends an `INFO` that also names the client's account. `is_first` marks the one after the first `PONG`.
pub fn account_info(
    out: &mut Vec<u8>,
    info: &crate::nats::Info<'_>,
    cluster: &str,
    (account, is_system): (&str, bool),
    is_first: bool,
) {
    #[derive(serde::Serialize)]
    struct WithAccount<'a> {
        #[serde(flatten)]
        info: &'a crate::nats::Info<'a>,
        #[serde(skip_serializing_if = "str::is_empty")]
        cluster: &'a str,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        connect_info: bool,
        remote_account: &'a str,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        acc_is_sys: bool,
    }
    let fields =
        WithAccount { info, cluster, connect_info: is_first, remote_account: account, acc_is_sys: is_system };
    json_line(out, b"INFO ", &fields);
}

fn json_line(out: &mut Vec<u8>, verb: &[u8], value: &impl serde::Serialize) {
    out.extend_from_slice(verb);
    serde_json::to_writer(&mut *out, value).expect("writing to a vector cannot fail");
    out.extend_from_slice(CRLF);
}

#[inline(always)]
fn argument(out: &mut Vec<u8>, text: &[u8]) {
    if !text.is_empty() {
        out.extend_from_slice(text);
        out.push(b' ');
    }
}
