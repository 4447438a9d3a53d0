//! Queries about a connection's login state and its name in the log.

use super::Shard;
use crate::auth::Credential;
use crate::base::ids::ConnectionId;
use crate::clients::Client;
use crate::clients::nats::NatsClient;
use crate::clients::sender::{Sender, Stage};
use crate::monitoring::incidents::quoted;

impl Shard {
    /// Whether the connection exists and is not closing.
    pub fn is_open(&self, id: ConnectionId) -> bool {
        self.state.bus.sinks.delivery.is_open(id)
    }

    /// Whether the connection has completed any required TLS handshake and login.
    pub fn is_admitted(&self, id: ConnectionId) -> bool {
        let sender = self.state.clients.get(id).map(Client::sender);
        sender.is_some_and(|sender| sender.stage == Stage::Ready && !sender.awaits_tls())
    }

    /// Whether the connection's credentials are being verified.
    pub fn is_authenticating(&self, id: ConnectionId) -> bool {
        self.state.clients.get(id).is_some_and(|client| client.sender().principal.pending_auth.is_some())
    }

    /// Whether the server withdrew the connection's access, as opposed to refusing a login.
    pub fn is_dismissed(&self, id: ConnectionId) -> bool {
        self.state.clients.get(id).is_some_and(|client| client.sender().principal.is_dismissed)
    }

    /// Whether the connection carries the frames of clustered streams in place of NATS operations.
    #[doc(hidden)]
    pub fn is_channel(&self, id: ConnectionId) -> bool {
        matches!(self.state.clients.get(id), Some(Client::Link(link)) if link.is_channel())
    }

    /// The connection's name in the log, in the format of nats-server:
    ///
    /// `192.0.2.1:4711 - cid:5 - "v2.1:python3:orders" - "$G/user:joe"`
    pub fn who(&self, id: ConnectionId) -> String {
        let Some(client) = self.state.clients.get(id) else {
            return "closed connection".to_owned();
        };
        let peer = client.sender().peer.map_or_else(|| "unix".to_owned(), |peer| peer.to_string());
        let sender = client.sender();
        let (number, called) = match client {
            Client::Native(_) => (format!("native:{}.{}", self.id(), id.slot), None),
            Client::Nats(client) => (format!("cid:{}", sender.number), called(client)),
            Client::Mqtt(client) => (format!("mid:{}", sender.number), Some(client.client_id.to_string())),
            Client::Link(link) => return link.who(),
        };
        let names =
            [called, self.user_of(sender)].into_iter().flatten().filter(|_| sender.stage == Stage::Ready);
        let names: String = names.map(|name| format!(" - {}", quoted(name.as_bytes()))).collect();
        format!("{peer} - {number}{names}")
    }

    fn user_of(&self, sender: &Sender) -> Option<String> {
        let access = self.state.bus.accounts.access();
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

/// The version, language and name that the client reported.
fn called(client: &NatsClient) -> Option<String> {
    let options = &client.options;
    let version = Some(&options.version).filter(|version| !version.is_empty());
    let version = version.map(|version| format!("v{version}"));
    let all = version.iter().chain([&options.lang, &options.name]).filter(|text| !text.is_empty());
    let all: Vec<&str> = all.map(String::as_str).collect();
    (!all.is_empty()).then(|| all.join(":"))
}
