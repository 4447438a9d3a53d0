//! The JetStream requests that arrive in the system account.

use super::host::ShardHost;
use crate::bus::system_requests;
use crate::control::Service;
use crate::message::Publication;
use ringbolt_protocol::headers::{self, REQUEST_INFO};

const PURGE: &str = "$JS.API.ACCOUNT.PURGE.";
const OPERATIONS: [&str; 2] = ["$JS.API.SERVER.REMOVE", "$JS.API.META.LEADER.STEPDOWN"];

impl ShardHost<'_, '_> {
    /// Passes an operator's request to the control plane, which audits it. Returns false if the request is
    /// for the engine.
    pub fn takes_system_request(&mut self, subject: &str, publication: &Publication<'_>) -> bool {
        let (Publication { account, publisher, reply, .. }, links) = (*publication, &self.bus.sinks.links);
        let system = self.bus.accounts.access().system_account;
        if system.map_or(links.name_of(account) != "$SYS", |system| system != account.0) {
            return false;
        }
        let (block, payload) = publication.parts();
        if headers::find(block, REQUEST_INFO).is_some() {
            // Another account asks. nats-server sends each client's request both here and in its own account.
            return links.directory.get(&publisher).is_some_and(|link| !link.is_leaf() && !link.is_ringbolt);
        }
        let (asker, subject_bytes) = ((publisher.connection, account), subject.as_bytes());
        let is_purge = subject.strip_prefix(PURGE).is_some_and(|account| !account.contains('.'));
        system.is_some()
            && (is_purge || links.channels.node.is_some() && OPERATIONS.contains(&subject))
            && self.clients.get(publisher.connection).is_some_and(|client| client.sender().is_in(account))
            && system_requests::submit_to(
                Service::Server,
                self.bus,
                asker,
                (subject_bytes, reply),
                payload,
                self.turn,
            )
    }
}
