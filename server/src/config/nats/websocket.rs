//! `websocket { … }`: where browsers connect, and whose pages may.

use super::context::{Context, asks_for_nothing, join};
use super::language::{Entry, Node, Value};
use crate::config::Cookies;
use ringbolt_protocol::websocket::origin::Origin;
use std::fmt::Write;

/// What of the section has no setting of its own.
#[derive(Clone, Default, Debug)]
pub struct WebSocketExtras {
    pub cookies: Cookies,
    /// Lines of the answer to a request, each with its end.
    pub headers: String,
}

/// Headers that the answer has anyway.
const HEADERS_TAKEN: [&str; 5] = ["host", "content-length", "connection", "upgrade", "nats-no-masking"];

pub(super) fn websocket(section: &Entry, context: &mut Context<'_>) -> WebSocketExtras {
    let mut extras = WebSocketExtras::default();
    if context.is_let_be(&section.key) || asks_for_nothing(section) {
        return extras;
    }
    let (mut host, mut port, mut no_tls, mut has_tls) = (None, None, false, false);
    let mut origins = Vec::new();
    for entry in context.block(&section.node) {
        let node = &entry.node;
        match entry.key.to_ascii_lowercase().as_str() {
            "listen" => context.address(node, &mut host, &mut port),
            "port" => port = Some(context.number(node)),
            "host" | "net" => host = context.text(node),
            "advertise" => context.text_to("websocket_advertise", entry),
            "no_tls" => no_tls = context.flag(node),
            "tls" => {
                has_tls = true;
                context.unsupported(entry);
            }
            "same_origin" if context.flag(node) => origins.push("same".to_owned()),
            "same_origin" => {}
            "allowed_origins" | "allowed_origin" | "allow_origins" | "allow_origin" | "origins"
            | "origin" => {
                origins.extend(sites(node, context));
            }
            "handshake_timeout" => {
                let nanos = context.seconds(node);
                if nanos > 0 {
                    context.set("websocket_handshake_timeout", format!("{nanos}ns"), entry);
                }
            }
            "compress" | "compression" => {
                if context.flag(node) && !context.is_let_be(&entry.key) {
                    context.note(node, "is not supported yet: messages are not compressed");
                }
            }
            "user_cookie" => extras.cookies.user = cookie(node, context),
            "pass_cookie" => extras.cookies.password = cookie(node, context),
            "token_cookie" => extras.cookies.token = cookie(node, context),
            "headers" => extras.headers = headers(node, context),
            "jwt_cookie" | "authorization" | "authentication" | "no_auth_user" | "ping_interval" => {
                context.unsupported(entry);
            }
            _ => context.unknown(entry),
        }
    }
    // Without a port nothing of it counts.
    let Some(port) = port.filter(|&port| port != 0) else { return WebSocketExtras::default() };
    if !no_tls && !has_tls {
        context
            .wrong(&section.place, "websocket requires TLS configuration: or write no_tls: true".to_owned());
    }
    context.set("websocket", join(&host.unwrap_or_default(), port), section);
    if !origins.is_empty() {
        context.set("websocket_origins", origins.join(","), section);
    }
    extras
}

fn cookie(node: &Node, context: &mut Context<'_>) -> Option<String> {
    context.text(node).filter(|name| !name.is_empty())
}

fn sites(node: &Node, context: &mut Context<'_>) -> Vec<String> {
    let nodes = match &node.value {
        Value::List(nodes) => nodes.as_slice(),
        _ => std::slice::from_ref(node),
    };
    let mut sites = Vec::new();
    for node in nodes {
        let Some(text) = context.text(node) else { continue };
        match Origin::parse(&text) {
            Some(site) => sites.push(site.to_string()),
            None => context.wrong(&node.place, format!("'{text}' is no site: write https://example.org")),
        }
    }
    sites
}

fn headers(node: &Node, context: &mut Context<'_>) -> String {
    let mut lines = String::new();
    for entry in context.block(node) {
        let Some(value) = context.text(&entry.node) else { continue };
        let name = entry.key.to_ascii_lowercase();
        let is_taken = HEADERS_TAKEN.contains(&&*name) || name.starts_with("sec-websocket-");
        let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
        if is_taken || !name.bytes().all(is_token) {
            context.wrong(&entry.place, format!("{} is no header to be added", entry.key));
        } else if value.chars().any(char::is_control) {
            context.wrong(&entry.place, format!("{} takes text on one line", entry.key));
        } else {
            let _infallible = write!(lines, "{}: {value}\r\n", entry.key);
        }
    }
    lines
}
