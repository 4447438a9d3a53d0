//! Who a connection is, as the log names it: in the form of nats-server's.

use super::Shard;
use crate::auth::Credential;
use crate::base::ids::ConnectionId;
use crate::clients::Client;
use crate::clients::nats::NatsClient;
use crate::clients::sender::{Sender, Stage};
use crate::monitoring::incidents::quoted;

impl Shard {
    /// Whether it has neither left nor been sent away.
    pub fn is_open(&self, id: ConnectionId) -> bool {
        self.members.bus.outlets.delivery.is_open(id)
    }

    /// Whether it is past its handshake, and has said who it is where it must.
    pub fn is_admitted(&self, id: ConnectionId) -> bool {
        let sender = self.members.clients.get(id).map(Client::sender);
        sender.is_some_and(|sender| sender.stage == Stage::Ready && !sender.awaits_tls())
    }

    /// Whether credentials of it are being checked.
    pub fn is_authenticating(&self, id: ConnectionId) -> bool {
        self.members.clients.get(id).is_some_and(|client| client.sender().principal.attempt.is_some())
    }

    /// Whether it was sent away for nothing that it has tried.
    pub fn is_dismissed(&self, id: ConnectionId) -> bool {
        self.members.clients.get(id).is_some_and(|client| client.sender().principal.is_dismissed)
    }

    /// Its address and number, what it calls itself, and its account and user as far as they are known:
    /// `192.0.2.1:4711 - cid:5 - "v2.1:python3:orders" - "$G/user:joe"`.
    pub fn who(&self, id: ConnectionId) -> String {
        let Some(client) = self.members.clients.get(id) else {
            return "a connection that is gone".to_owned();
        };
        let peer = client.sender().peer.map_or_else(|| "unix".to_owned(), |peer| peer.to_string());
        let sender = client.sender();
        let (number, called) = match client {
            Client::Native(_) => (format!("native:{}.{}", self.id(), id.slot), None),
            Client::Nats(client) => (format!("cid:{}", sender.number), called(client)),
        };
        let names =
            [called, self.user_of(sender)].into_iter().flatten().filter(|_| sender.stage == Stage::Ready);
        let names: String = names.map(|name| format!(" - {}", quoted(name.as_bytes()))).collect();
        format!("{peer} - {number}{names}")
    }

    fn user_of(&self, sender: &Sender) -> Option<String> {
        let access = self.members.bus.accounts.access();
        let account = &access.account(sender.account.0)?.name;
        if let Some(grant) = sender.principal.grant() {
            return Some(format!("{account}/jwt:{}", grant.user));
        }
        let user = access.user(sender.principal.user?)?;
        Some(match user.credential {
            Credential::Password(_) => format!("{account}/user:{}", user.name),
            Credential::Nkey => format!("{account}/nkey:{}", user.name),
            Credential::Token(_) => format!("{account}/token"),
        })
    }
}

/// Version, language and name of a client's program, of those that it said.
fn called(client: &NatsClient) -> Option<String> {
    let options = &client.options;
    let version = Some(&options.version).filter(|version| !version.is_empty());
    let version = version.map(|version| format!("v{version}"));
    let all = version.iter().chain([&options.lang, &options.name]).filter(|text| !text.is_empty());
    let all: Vec<&str> = all.map(String::as_str).collect();
    (!all.is_empty()).then(|| all.join(":"))
}
