//! `tls { … }`: the TLS config of client connections.

use super::context::Context;
use super::language::{Entry, Node, Value};
use crate::config::Origin;

/// nats-server allows authentication one second on top of the handshake timeout.
const ADMISSION_EXTRA_NANOS: u64 = 1_000_000_000;
const TIMEOUT_NANOS: u64 = 2_000_000_000;

/// Reads `tls` or `allow_non_tls`.
pub(super) fn entry(entry: &Entry, context: &mut Context<'_>) {
    if entry.key.eq_ignore_ascii_case("tls") {
        if !context.is_let_be(&entry.key) {
            tls(entry, context.flags.tls_cert.is_some(), context);
        }
    } else if context.flag(&entry.node) {
        context.set("tls_nats", "optional".to_owned(), entry);
    }
}

/// Returns the settings of a nested `tls` block, without changing those of the client listener.
pub(super) fn apart(entry: &Entry, context: &mut Context<'_>) -> Vec<(&'static str, String, Origin)> {
    let others = std::mem::take(&mut context.settings);
    tls(entry, false, context);
    std::mem::replace(&mut context.settings, others)
}

/// The block of a leaf remote, which needs no certificate.
pub(super) fn of_remote(entry: &Entry, context: &mut Context<'_>) {
    tls(entry, true, context);
}

/// `has_certificate` is true if the flags supply one.
fn tls(entry: &Entry, has_certificate: bool, context: &mut Context<'_>) {
    let mut pairs = Vec::new();
    let (mut certificate, mut key) = (None, None);
    let mut timeout_nanos = TIMEOUT_NANOS;
    for entry in context.block(&entry.node) {
        let node = &entry.node;
        match entry.key.to_ascii_lowercase().as_str() {
            "cert_file" => certificate = context.text(node),
            "key_file" => key = context.text(node),
            "certs" | "certificates" => pairs = certificates(node, context),
            "ca_file" => context.text_to("tls_ca_file", entry),
            // These options concern outgoing connections, or have no effect in ringbolt.
            "insecure" | "allow_insecure_cipher_suites" => drop(context.flag(node)),
            "cipher_suites" => list_to("tls_cipher_suites", entry, context),
            "curve_preferences" => list_to("tls_curves", entry, context),
            "min_version" => match context.text(node).as_deref() {
                Some(version @ ("1.2" | "1.3")) => context.set("tls_min_version", version.to_owned(), entry),
                Some(_) => context.refuse(node, "takes \"1.2\" or \"1.3\""),
                None => {}
            },
            "pinned_certs" => list_to("tls_pinned_keys", entry, context),
            "timeout" => {
                let nanos = context.seconds(node);
                if nanos > 0 {
                    timeout_nanos = nanos;
                    context.set("tls_timeout", format!("{nanos}ns"), entry);
                }
            }
            "connection_rate_limit" => {
                let most = context.number(node).max(0);
                context.set("tls_handshakes_per_second_max", most.to_string(), entry);
            }
            "handshake_first" | "first" | "immediate" => handshake_first(entry, context),
            "ocsp_peer" => context.unsupported(entry),
            _ => verify(entry, context),
        }
    }
    match (certificate, key) {
        (Some(certificate), Some(key)) if pairs.is_empty() => pairs.push((certificate, key)),
        (None, None) => {}
        (Some(_), Some(_)) => context.refuse(&entry.node, "has both cert_file and certs: remove one"),
        (Some(_), None) => context.refuse(&entry.node, "has a cert_file and no key_file"),
        (None, Some(_)) => context.refuse(&entry.node, "has a key_file and no cert_file"),
    }
    if pairs.is_empty() {
        if !has_certificate {
            context.refuse(&entry.node, "needs a cert_file and a key_file");
        }
        return;
    }
    let (certificates, keys): (Vec<String>, Vec<String>) = pairs.into_iter().unzip();
    context.set("tls_cert_file", certificates.join(","), entry);
    context.set("tls_key_file", keys.join(","), entry);
    // The timeout in `authorization` takes precedence, wherever it appears.
    let nanos = timeout_nanos.saturating_add(ADMISSION_EXTRA_NANOS);
    context.set_below("hello_timeout", format!("{nanos}ns"), entry);
}

/// Reads the requirements for client certificates.
fn verify(entry: &Entry, context: &mut Context<'_>) {
    let node = &entry.node;
    match entry.key.to_ascii_lowercase().as_str() {
        "verify" => {
            if context.flag(node) && !context.says("tls_verify") {
                context.set("tls_verify", "yes".to_owned(), entry);
            }
        }
        "verify_and_map" => {
            if context.flag(node) {
                context.set("tls_verify", "map".to_owned(), entry);
            }
        }
        "verify_cert_and_check_known_urls" => {
            if context.flag(node) {
                context.refuse(node, "is for routes and gateways, not for clients");
            }
        }
        _ => context.unknown(entry),
    }
}

/// `[{cert_file: …, key_file: …}, …]`
fn certificates(node: &Node, context: &mut Context<'_>) -> Vec<(String, String)> {
    let Value::List(nodes) = &node.value else {
        context.refuse(node, "takes a list of blocks");
        return Vec::new();
    };
    let mut pairs = Vec::new();
    for node in nodes {
        let (mut certificate, mut key) = (None, None);
        for entry in context.block(node) {
            match entry.key.to_ascii_lowercase().as_str() {
                "cert_file" => certificate = context.text(&entry.node),
                "key_file" => key = context.text(&entry.node),
                _ => context.unknown(entry),
            }
        }
        match certificate.zip(key) {
            Some(pair) => pairs.push(pair),
            None => context.refuse(node, "needs a cert_file and a key_file in each entry"),
        }
    }
    pairs
}

fn handshake_first(entry: &Entry, context: &mut Context<'_>) {
    let word = match &entry.node.value {
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::Text(text) => match text.to_ascii_lowercase().as_str() {
            "true" | "on" | "yes" => "yes".to_owned(),
            "false" | "off" | "no" => "no".to_owned(),
            "auto" | "auto_fallback" => "auto".to_owned(),
            _ => format!("{}ns", context.seconds(&entry.node)),
        },
        _ => return context.refuse(&entry.node, "takes true, false, auto or a time like \"300ms\""),
    };
    context.set("tls_handshake_first", word, entry);
}

/// Reads a list of texts that must not be empty.
fn list_to(key: &'static str, entry: &Entry, context: &mut Context<'_>) {
    let Value::List(nodes) = &entry.node.value else {
        return context.refuse(&entry.node, "takes a list");
    };
    let texts: Vec<String> = nodes.iter().filter_map(|node| context.text(node)).collect();
    if texts.is_empty() {
        return context.refuse(&entry.node, "is an empty list: leave it out");
    }
    context.set(key, texts.join(","), entry);
}
