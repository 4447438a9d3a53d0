//! Keeps an account from refusing a request that an exporting account, or a server beyond a link, answers.
//!
//! Every account listens under `$JS`, so a request that is imported without `to` arrives in several accounts.

use super::envelope::{Output, publisher_of};
use super::host::ShardHost;
use crate::auth::LinkKind;
use crate::base::ids::AccountId;
use crate::base::reserved::ACKNOWLEDGEMENTS;
use crate::budget::steps::steps_of_rules;
use crate::message::Publication;
use ringbolt_protocol::headers;
use ringbolt_streams::Streams;

impl ShardHost<'_, '_> {
    /// Whether this account could only refuse a request that another account answers. `published` is the
    /// subject before its domain was removed.
    #[inline(never)]
    pub fn is_for_another_account(
        &mut self,
        (published, subject): (&str, &str),
        Publication { account, publisher, .. }: &Publication<'_>,
        streams: &Streams,
    ) -> bool {
        let accounts = &self.bus.accounts;
        let serves = |id: AccountId| {
            let own = accounts.access().account(id.0);
            own.is_some_and(|own| own.streams.is_some() && streams.has_target(&own.name, subject))
        };
        if serves(*account) {
            return false;
        }
        let mut exporters = |from| {
            self.turn.charge(steps_of_rules(accounts.imports.of(from).len(), published.len()));
            let services = accounts.imports.of(from).iter().filter(|link| link.kind == LinkKind::Service);
            services.filter_map(|link| Some((AccountId(link.to), link.map(published)?))).collect::<Vec<_>>()
        };
        if exporters(*account).iter().any(|(exporter, _)| exporter != account) {
            return true;
        }
        let Some(origin) = self.clients.get(publisher.connection).map(|client| client.sender().account)
        else {
            return false;
        };
        let mut reached = exporters(origin);
        reached.retain(|(_, there)| there == published);
        // If no account serves the request, the first exporter refuses it.
        reached.iter().position(|(exporter, _)| exporter == account).is_some_and(|place| {
            place > 0 || serves(origin) || reached.iter().any(|&(exporter, _)| serves(exporter))
        })
    }

    /// Whether a request that found no consumer here is an acknowledgement for one beyond a leaf link.
    pub fn may_be_answered_elsewhere(&mut self, Output { to, message, .. }: &Output<'_>) -> bool {
        let asked =
            headers::find(message.whole, "Nats-Subject").filter(|asked| asked.starts_with(ACKNOWLEDGEMENTS));
        let account = self.state.accounts.get(to.account).copied();
        let Some((asked, account)) = asked.and_then(|asked| str::from_utf8(asked).ok()).zip(account) else {
            return false;
        };
        to.asker.is_some_and(|asker| self.bus.sinks.links.directory.contains_key(&publisher_of(asker)))
            || self.match_subject(account, asked) && !self.state.match_set.peers.is_empty()
    }
}
