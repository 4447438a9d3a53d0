//! Keeps an account from refusing a request that an exporting account, or a server beyond a link, answers.
//!
//! Every account listens under `$JS`, so a request that is imported without `to` arrives in several accounts.

use super::envelope::{Output, publisher_of};
use super::host::ShardHost;
use crate::auth::LinkKind;
use crate::base::ids::AccountId;
use crate::base::reserved::ACKNOWLEDGEMENTS;
use crate::budget::steps::steps_of_rules;
use crate::bus::stream_blocks::asker_of;
use crate::message::Publication;
use ringbolt_protocol::headers;
use ringbolt_streams::{Address, Asker, Content, Host, Outgoing, Streams, response_kind};

impl ShardHost<'_, '_> {
    /// Whether the engine must not see a request, because this account uses the API of another. If that
    /// account does not get the request either, the requester is sent status 503. `published` is the subject
    /// before its domain was removed.
    #[inline(never)]
    pub fn is_for_another_account(
        &mut self,
        (published, subject): (&str, &str),
        publication: &Publication<'_>,
        streams: &Streams,
    ) -> bool {
        if self.is_answered_by_exporter((published, subject), publication, streams) {
            return true;
        }
        let is_unserved = self.has_only_imported_api(publication.account) && response_kind(subject).is_some();
        if is_unserved {
            self.report_no_responders(published, publication);
        }
        is_unserved
    }

    /// As in nats-server, an account without JetStream that imports `$JS.API.INFO` has no API of its own.
    fn has_only_imported_api(&mut self, account: AccountId) -> bool {
        const INFO: &str = "$JS.API.INFO";
        let accounts = &self.bus.accounts;
        if accounts.access().account(account.0).is_none_or(|own| own.streams.is_some()) {
            return false;
        }
        let links = accounts.imports.of(account);
        self.turn.charge(steps_of_rules(links.len(), INFO.len()));
        links.iter().any(|link| link.kind == LinkKind::Service && link.map(INFO).is_some())
    }

    /// Sends status 503, unless a subscriber or a leaf connection has received the request.
    fn report_no_responders(&mut self, subject: &str, publication: &Publication<'_>) {
        let own = self.bus.accounts.access().account(publication.account.0).map(|own| own.name.clone());
        let reply = publication.reply.and_then(|reply| str::from_utf8(reply).ok());
        let Some((account, reply)) = own.zip(reply) else { return };
        if !self.match_subject(publication.account, subject) {
            return;
        }
        let found = &self.state.match_set;
        let has_subscriber = !found.plain.is_empty() || !found.groups.is_empty() || !found.remote.is_empty();
        if has_subscriber || found.peers.all().iter().any(|peer| peer.link.is_leaf()) {
            return;
        }
        let asker = Asker {
            flags: publication.flags.0,
            correlation_id: publication.correlation_id,
            ..asker_of(publication.publisher)
        };
        let status = format!("NATS/1.0 503\r\nNats-Subject: {}\r\n\r\n", headers::one_line(subject));
        self.send_typed(
            Address { asker: Some(asker), ..Address::new(&account, reply) },
            Outgoing { whole: status.as_bytes(), header_bytes: status.len(), ..Outgoing::default() },
            Content::NoResponders,
        );
    }

    /// Whether this account could only refuse a request that another account answers.
    fn is_answered_by_exporter(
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
