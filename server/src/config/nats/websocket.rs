//! `websocket { … }`: the listener for browsers, and the origins that may connect.

use super::context::{Context, asks_for_nothing, join};
use super::language::{Entry, Node, Value};
use super::listener_users::{ListenerUsers, some_text, time_to};
use super::tls;
use crate::config::{self, Cookies};
use ringbolt_protocol::websocket::origin::Origin;
use std::fmt::Write;

/// The options of the section that have no ringbolt setting.
#[derive(Clone, Default, Debug)]
pub struct WebSocketExtras {
    pub cookies: Cookies,
    /// Extra header lines for the upgrade response, each with its line ending.
    pub headers: String,
    /// The settings from the section's own `tls` block.
    pub tls: Vec<(&'static str, String, config::Origin)>,
    pub(super) users: ListenerUsers,
}

/// Headers that the server sets in the response itself.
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
                extras.tls = tls::apart(entry, context);
            }
            "same_origin" if context.flag(node) => origins.push("same".to_owned()),
            "same_origin" => {}
            "allowed_origins" | "allowed_origin" | "allow_origins" | "allow_origin" | "origins"
            | "origin" => {
                origins.extend(sites(node, context));
            }
            "handshake_timeout" => time_to("websocket_handshake_timeout", entry, context),
            "ping_interval" => time_to("websocket_ping_interval", entry, context),
            "compress" | "compression" => {
                let word = if context.flag(node) { "yes" } else { "no" };
                context.set("websocket_compression", word.to_owned(), entry);
            }
            "user_cookie" => extras.cookies.user = some_text(node, context),
            "pass_cookie" => extras.cookies.password = some_text(node, context),
            "token_cookie" => extras.cookies.token = some_text(node, context),
            "headers" => extras.headers = headers(node, context),
            "jwt_cookie" => {
                extras.cookies.jwt = some_text(node, context);
                context.jwt_cookie = extras.cookies.jwt.as_ref().map(|_| entry.place.clone());
            }
            key if extras.users.entry(key, entry, "websocket_hello_timeout", context) => {}
            _ => context.unknown(entry),
        }
    }
    // Without a port, the whole section has no effect.
    let Some(port) = port.filter(|&port| port != 0) else { return WebSocketExtras::default() };
    if !no_tls && !has_tls {
        context.wrong(
            &section.place,
            "websocket requires TLS configuration: add tls, or no_tls: true".to_owned(),
        );
    }
    // This block has its own TLS settings and never uses those of the client port.
    context.set("tls_websocket", "off".to_owned(), section);
    context.set("websocket", join(&host.unwrap_or_default(), port), section);
    if !origins.is_empty() {
        context.set("websocket_origins", origins.join(","), section);
    }
    extras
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
            None => {
                context.wrong(&node.place, format!("'{text}' is not an origin: write https://example.org"));
            }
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
        if is_taken || name.is_empty() || !name.bytes().all(is_token) {
            context.wrong(
                &entry.place,
                format!("{} is a reserved or invalid header name: remove it", entry.key),
            );
        } else if value.chars().any(char::is_control) {
            context.wrong(&entry.place, format!("{} takes text on one line", entry.key));
        } else {
            let _infallible = write!(lines, "{}: {value}\r\n", entry.key);
        }
    }
    lines
}
