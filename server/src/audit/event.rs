//! The events of the audit log.

use crate::auth::omit_empty;
use ringbolt_shard::CloseReason;
use ringbolt_shard::auth::{Method, Protocol};
use ringbolt_shard::control::ConnectionEvent;
use ringbolt_shard::internal::timestamp;
use ringbolt_shard::monitoring::connections::ConnectionReport;
use serde_json::{Value, json};
use std::net::IpAddr;

const TEXT_BYTES_MAX: usize = 256;

#[derive(Clone, Debug)]
pub struct Event {
    /// The event type, without the prefix `dev.ringbolt.audit.`.
    pub kind: &'static str,
    pub data: Value,
    /// Set if clients control how often the event occurs, in which case it is coalesced. The inner value is
    /// the client's address, if it has one.
    pub stranger: Option<Option<IpAddr>>,
}

impl Event {
    /// An event caused by the server or an administrator. It is never coalesced.
    pub fn new(kind: &'static str, mut data: Value) -> Event {
        omit_empty(&mut data);
        shorten(&mut data);
        Event { kind, data, stranger: None }
    }

    /// An event caused by the client at `address`.
    pub fn by(address: Option<IpAddr>, kind: &'static str, mut data: Value) -> Event {
        data["address"] = json!(address);
        Event { stranger: Some(address), ..Event::new(kind, data) }
    }

    /// Converts a connection event. Returns `None` if it does not concern identity, permissions or limits.
    pub fn of(client: &ConnectionReport, happening: &ConnectionEvent) -> Option<Event> {
        use CloseReason::{AccountExpired, Disowned, Expired, Kicked, Revoked};
        let (kind, mut data) = match happening {
            ConnectionEvent::Admitted if client.method == Method::Anonymous && client.user.is_empty() => {
                return None;
            }
            ConnectionEvent::Admitted => ("auth.ok", json!({})),
            ConnectionEvent::Renewed => ("auth.renewed", json!({})),
            ConnectionEvent::Refused(denial) => {
                ("auth.failed", json!({ "why": denial.why, "user": denial.user }))
            }
            ConnectionEvent::Denied(action, subject) => {
                ("access.denied", json!({ "action": action, "subject": subject }))
            }
            ConnectionEvent::Limited(scope) => {
                ("limit.reached", json!({ "why": format!("{scope} rate limit exceeded") }))
            }
            ConnectionEvent::Closed(Expired | AccountExpired) => ("auth.expired", json!({})),
            ConnectionEvent::Closed(Revoked | Disowned) => ("auth.revoked", json!({})),
            ConnectionEvent::Closed(Kicked) => ("connection.kicked", json!({})),
            ConnectionEvent::Closed(_) => return None,
        };
        if data["user"].is_null() {
            data["user"] = json!(client.user);
        }
        (data["account"], data["method"], data["issuer"]) =
            (json!(client.account), json!(client.method), json!(client.issuer));
        let tls = client.secured.as_ref();
        let dialect = match client.protocol() {
            Protocol::Mqtt => "mqtt",
            Protocol::Nats => "nats",
            Protocol::Native => "native",
        };
        data[CONNECTION] = json!({
            "cid": client.number, "port": client.peer.map(|peer| peer.port()), "name": client.name,
            "dialect": dialect,
            "transport": format!("{:?}", client.transport).to_lowercase(),
            "expires": client.expires.map(timestamp::text), "tls": tls.map(|tls| &tls.version),
            "spki_sha256": tls.and_then(|tls| tls.certificates.first()).map(|own| &own.spki_sha256),
        });
        Some(Event::by(client.peer.map(|peer| peer.ip()), kind, data))
    }

    /// A copy without the details of the connection, so that events of different connections compare equal.
    pub fn in_general(&self) -> Event {
        let mut general = self.clone();
        general.data.as_object_mut().expect("it has members").remove(CONNECTION);
        general
    }
}

const CONNECTION: &str = "connection";

fn shorten(value: &mut Value) {
    match value {
        Value::String(text) => text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX)),
        Value::Object(members) => members.values_mut().for_each(shorten),
        _ => {}
    }
}
