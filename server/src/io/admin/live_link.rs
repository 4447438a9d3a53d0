//! The link that opens the live page as an administrator, with the token that the server has made.
//!
//! The token stands in the fragment, which a browser sends to no server or proxy. Only a terminal and the
//! local socket get the link.

use super::authorization::{Caller, LIVE_PAGE};
use super::state::{AdminState, JSON, Response, TEXT};
use crate::config::Listener;
use serde_json::json;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

/// `address` is where the admin listener is bound.
pub fn live_link(state: &AdminState, mut address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    // A certificate is for a name, and so is a listener that other hosts use.
    let has_tls = state.acceptors().tls_config(Listener::Admin).is_some();
    let name = state.info.hosts.configured_name().filter(|_| has_tls || state.info.is_exposed);
    let host = name.map_or_else(|| address.to_string(), |name| format!("{name}:{}", address.port()));
    let (scheme, base) = (if has_tls { "https" } else { "http" }, &state.info.base_path);
    format!("{scheme}://{host}{base}{LIVE_PAGE}#token={}", state.admission().own_token.0)
}

/// A token or a certificate must not yield a credential that outlasts it.
pub(super) fn answer(state: &AdminState, address: SocketAddr, caller: Caller) -> Response {
    match caller {
        Caller::Administrator => (200, JSON, json!({ "url": live_link(state, address) }).to_string()),
        Caller::Remote(_) => {
            (403, TEXT, "run the command on the server's host as root or as the server's user\n".to_owned())
        }
    }
}
