//! Sends the JetStream requests of an account without streams to the servers that have them.

use crate::accounts::imports::Hop;
use crate::base::ids::AccountId;
use crate::bus::Bus;
use crate::cluster::link::JETSTREAM_PREFIXES;
use crate::event::turn::Turn;
use crate::message::Publication;
use ringbolt_protocol::subject::Subject;

const API: &str = "$JS.API.";

/// The requests that nats-server serves in the client's account.
const DIRECT: [&str; 2] = ["CONSUMER.MSG.NEXT.", "DIRECT.GET."];

impl Bus {
    /// The account in which a cluster of nats-servers serves its JetStream API.
    pub(super) fn api_account(&self) -> Option<AccountId> {
        let links = &self.sinks.links;
        let account =
            self.accounts.access().system_account.map(AccountId).or(links.numbers.get("$SYS").copied());
        let has_peers = links.settings.routes.is_some() || links.settings.gateways.is_some();
        account.filter(|_| has_peers && self.stream_hooks.is_none())
    }

    /// Where a client's message goes in place of its subject: to the account's default domain, or to the
    /// system account of nats-server peers.
    pub fn jetstream_detour(
        &mut self,
        account: AccountId,
        subject: &[u8],
        reply: Option<&[u8]>,
    ) -> Option<Hop> {
        let valid = Subject::relaxed(subject).ok()?;
        let (subject, own) = (valid.as_str(), self.accounts.access().account(account.0)?);
        let has_streams = self.stream_hooks.is_some() && own.streams.is_some();
        if has_streams || !JETSTREAM_PREFIXES.iter().any(|prefix| subject.starts_with(prefix)) {
            return None;
        }
        if let Some(domain) =
            self.sinks.links.settings.default_domain(&own.name).filter(|name| !name.is_empty())
        {
            let rest = subject.strip_prefix(API).unwrap_or(subject);
            return Some(Hop::first(account, &format!("$JS.{domain}.API.{rest}"), reply));
        }
        subject.strip_prefix(API).filter(|rest| !DIRECT.iter().any(|prefix| rest.starts_with(prefix)))?;
        let system = self.api_account()?;
        let namespace = self.accounts.namespace(system);
        let id = namespace.subjects.resolve(valid);
        namespace
            .match_set(id)
            .2
            .peers
            .all()
            .iter()
            .find(|peer| !peer.link.is_leaf() && !peer.link.is_ringbolt)?;
        self.accounts.imports.api_request(Hop::first(account, subject, reply))
    }

    /// Returns whether anyone took the message.
    pub fn take_detour(&mut self, hop: Hop, publication: &Publication<'_>, turn: &mut Turn<'_>) -> bool {
        self.publish_across_accounts(vec![hop], publication, None, turn)
    }
}
