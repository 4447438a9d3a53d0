//! Builds the API audit advisory. The requester's shard does it, because only that shard knows the client
//! and sees both the request and the response. Nothing is kept unless the advisory has a subscriber.

use super::envelope::publisher_of;
use crate::base::ids::Nanos;
use crate::base::timestamp;
use crate::bus::Bus;
use crate::clients::{Client, Clients};
use crate::event::turn::Turn;
use ringbolt_streams::{Address, Asker, Incoming, NativeBody};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

pub const AUDIT_SUBJECT: &str = "$JS.EVENT.ADVISORY.API";
/// Beyond these limits a request is published without its response.
const WAITING_BYTES_MAX: usize = 2 << 20;
const WAIT_NANOS: u64 = 30_000_000_000;
const ENTRY_BYTES: usize = 2 << 10;
/// Of the requests with one reply subject, so many are compared with a response.
const COMPARED_MAX: usize = 8;

/// A client's slot and generation, and a reply subject.
type Inbox = (u32, u32, String);

fn inbox(asker: Asker, reply: &str) -> Inbox {
    (asker.slot, asker.generation, reply.to_owned())
}

#[derive(Debug)]
pub struct Audit {
    pub account: String,
    pub advisory: Value,
    /// The type of the response.
    kind: &'static str,
    inbox: Inbox,
    until: Nanos,
    bytes: usize,
}

impl Audit {
    pub fn new(
        (incoming, kind): (&Incoming<'_>, &'static str),
        clients: &Clients,
        bus: &Bus,
        turn: &mut Turn<'_>,
    ) -> Audit {
        let native = NativeBody::read(incoming.payload).map(|body| body.to_json().to_string());
        let advisory = without_empty(json!({
            "type": "io.nats.jetstream.advisory.v1.api_audit",
            "id": format!("{:016X}{:06X}", turn.random.number(), turn.random.below(1 << 24)),
            "timestamp": timestamp::text(bus.identity.unix_epoch_nanos + turn.now.0),
            "server": bus.identity.server_name,
            "domain": bus.stream_hooks.as_ref().map(|hooks| &hooks.domain),
            "client": describe(incoming, clients, bus),
            "subject": incoming.subject,
            "request": native.unwrap_or_else(|| String::from_utf8_lossy(incoming.payload).into()),
        }));
        let request_bytes = advisory["request"].as_str().map_or(0, str::len);
        Audit {
            account: incoming.account.to_owned(),
            advisory,
            kind,
            inbox: inbox(incoming.asker, incoming.reply),
            until: Nanos(turn.now.0 + WAIT_NANOS),
            bytes: ENTRY_BYTES + incoming.subject.len() + 2 * incoming.reply.len() + request_bytes,
        }
    }
}

fn without_empty(mut object: Value) -> Value {
    if let Value::Object(members) = &mut object {
        members.retain(|_, value| !value.is_null() && value != "");
    }
    object
}

/// Of a client in another account, only that account's name is revealed.
fn describe(incoming: &Incoming<'_>, clients: &Clients, bus: &Bus) -> Value {
    let Some(client) = clients.get(publisher_of(incoming.asker).connection) else { return json!({}) };
    let sender = client.sender();
    let (kind, [name, lang, version]) = match client {
        Client::Nats(own) => ("nats", [&*own.options.name, &own.options.lang, &own.options.version]),
        Client::Native(own) => ("native", [&*own.handshake.name, &own.handshake.library, ""]),
        Client::Mqtt(own) => ("mqtt", [&*own.client_id, "", ""]),
        Client::Link(link) => return json!({ "acc": incoming.account, "server": &*link.info.server_name }),
    };
    let account = bus.accounts.access().account(sender.account.0).map(|account| account.name.as_str());
    if account != Some(incoming.account) {
        return json!({ "acc": account });
    }
    without_empty(json!({
        "start": timestamp::text(bus.identity.unix_epoch_nanos + sender.opened_at.0),
        "host": sender.peer.map(|peer| peer.ip()), "id": sender.number, "acc": account,
        "user": sender.user_name(bus), "name": name, "lang": lang, "ver": version,
        "server": bus.identity.server_name, "kind": "Client", "client_type": kind,
    }))
}

/// Requests that wait for their responses.
#[derive(Debug, Default)]
pub struct Audits {
    by_age: BTreeMap<u64, Audit>,
    by_inbox: BTreeSet<(Inbox, u64)>,
    bytes: usize,
}

impl Audits {
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub fn due(&self) -> Option<Nanos> {
        self.by_age.first_key_value().map(|(_, audit)| audit.until)
    }

    pub fn insert(&mut self, audit: Audit) {
        let number = self.by_age.last_key_value().map_or(0, |(last, _)| last + 1);
        self.bytes += audit.bytes;
        self.by_inbox.insert((audit.inbox.clone(), number));
        self.by_age.insert(number, audit);
    }

    fn remove(&mut self, number: u64) -> Option<Audit> {
        let audit = self.by_age.remove(&number)?;
        self.bytes -= audit.bytes;
        self.by_inbox.remove(&(audit.inbox.clone(), number));
        Some(audit)
    }

    /// Takes a request that may wait no longer.
    pub fn pop_overdue(&mut self, now: Nanos) -> Option<Audit> {
        let (&number, oldest) = self.by_age.first_key_value()?;
        (oldest.until <= now || self.bytes > WAITING_BYTES_MAX).then(|| self.remove(number))?
    }

    /// Takes the request that a response answers. A successful get is not audited: it holds a message.
    pub fn answered(&mut self, to: Address<'_>, response: &[u8], is_error: bool) -> Option<Audit> {
        let inbox = inbox(to.asker?, to.subject);
        let numbers = self.by_inbox.range((inbox.clone(), 0)..=(inbox, u64::MAX)).map(|own| own.1);
        let response = String::from_utf8_lossy(response);
        let number = numbers
            .take(COMPARED_MAX)
            .find(|number| response.contains(&format!(".{}_response\"", self.by_age[number].kind)))?;
        let mut audit = self.remove(number).filter(|audit| is_error || audit.kind != "stream_msg_get")?;
        audit.advisory["response"] = response.into();
        Some(audit)
    }
}
