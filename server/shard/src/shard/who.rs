//! Who a connection is, as the log names it: in the form of nats-server's.

use super::Shard;
use crate::access::Credential;
use crate::clients::Client;
use crate::clients::nats::NatsClient;
use crate::clients::sender::Stage;
use crate::identity::ConnectionId;
use crate::incidents::quoted;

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

    /// Whether settings have changed what it may, and it has not passed that: it is closed for no guess.
    pub fn has_new_rights(&self, id: ConnectionId) -> bool {
        matches!(self.members.clients.get(id), Some(Client::Nats(client)) if client.has_new_rights())
    }

    /// Its address and number, what it calls itself, and its account and user as far as they are known:
    /// `192.0.2.1:4711 - cid:5 - "v2.1:python3:orders" - "$G/user:joe"`.
    pub fn who(&self, id: ConnectionId) -> String {
        let Some(client) = self.members.clients.get(id) else {
            return "a connection that is gone".to_owned();
        };
        let peer = client.sender().peer.map_or_else(|| "unix".to_owned(), |peer| peer.to_string());
        match client {
            Client::Native(_) => format!("{peer} - native:{}.{}", self.id(), id.slot),
            Client::Nats(client) => {
                let known = client.sender.stage == Stage::Ready;
                let names = [called(client), self.user_of(client)];
                let names = names.into_iter().flatten().filter(|_| known);
                let names: String = names.map(|name| format!(" - {}", quoted(name.as_bytes()))).collect();
                format!("{peer} - cid:{}{names}", client.number)
            }
        }
    }

    fn user_of(&self, client: &NatsClient) -> Option<String> {
        let access = self.members.bus.accounts.access();
        let user = access.user(client.user()?)?;
        let account = &access.account(client.sender.account.0)?.name;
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
