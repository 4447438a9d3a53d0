//! Background work for links, in increments: a server may have millions of subscriptions.

use super::state::Job;
use crate::auth::{Delegation, LinkKind};
use crate::base::ids::{AccountId, Nanos};
use crate::base::reserved::SERVER_INBOX;
use crate::budget::steps::MEMBER_STEPS;
use crate::bus::sinks::Sinks;
use crate::bus::{Bus, system_requests};
use crate::cluster::ledger::{Holder, Topic};
use crate::cluster::link::{Link, Place, STREAMS_GROUP};
use crate::cluster::notes::Note;
use crate::event::turn::Turn;
use std::collections::BTreeSet;
use std::rc::Rc;

/// How long a job waits for an outbox or for other shards.
const RETRY_NANOS: u64 = 1_000_000;

impl Sinks {
    fn must_wait(&self, job: &Job) -> bool {
        let exceeds = |link: &Link, bytes| {
            let receiver = self.delivery.receivers.get(link.id.connection);
            link.is_up.get() && receiver.is_some_and(|receiver| receiver.outbox.queued_bytes() > bytes)
        };
        match job {
            Job::Announce(link, _) | Job::Registry(link, _) => {
                exceeds(link, self.limits.outbox_bytes_max / 4 * 3)
            }
            Job::Watch(link) => exceeds(link, self.congestion_bytes() / 2),
            Job::Withdraw(_) | Job::Expire(_) | Job::Adopt(..) => self.mesh.is_flooded_with_interest(),
            Job::List(shard, ..) => self.mesh.has_long_control(*shard),
            Job::UnmarkSlow(reader, _) => {
                let reader = self.delivery.receivers.get(*reader).filter(|reader| reader.open);
                reader.is_some_and(|reader| reader.outbox.queued_bytes() > self.congestion_bytes() / 2)
            }
            Job::MarkSlow(..) | Job::Account { .. } | Job::Review { .. } => false,
        }
    }

    fn announce_next(&mut self, link: Rc<Link>, after: &Topic, turn: &mut Turn<'_>) -> Option<Job> {
        let topic = self.links.ledger.after(after).filter(|_| link.is_up.get())?.0.clone();
        if self.links.places_of(topic.account).any(|place| place == link.place) {
            self.announce_topic(&link, &topic, turn);
            return Some(Job::Announce(link, topic));
        }
        let next = topic.account.0.checked_add(1).filter(|_| !matches!(link.place, Place::Leaf(_)))?;
        Some(Job::Announce(link, Topic::before(AccountId(next))))
    }
}

impl Bus {
    /// Learns the names of new accounts, and schedules a review of those and of the `changed` ones.
    #[cold]
    pub fn review_accounts(&mut self, changed: impl Iterator<Item = u16>) {
        let (links, access) = (&mut self.sinks.links, self.accounts.access());
        if !links.is_enabled {
            return;
        }
        for number in changed {
            let (account, Some(name)) = (AccountId(number), links.names.get(usize::from(number))) else {
                continue;
            };
            if access.account(number).is_none() && links.numbers.get(name) == Some(&account) {
                links.numbers.remove(name);
            }
            links.jobs.push_back(Job::Account { account, is_new: false });
        }
        for number in links.names.len()..access.account_numbers() {
            let account = AccountId(number as u16);
            let name = access.account(account.0).map(|account| Box::from(&*account.name));
            links.numbers.extend(name.clone().zip(Some(account)));
            links.names.push(name.unwrap_or_default());
            links.jobs.push_back(Job::Account { account, is_new: true });
        }
        let api_account = self.api_account();
        self.accounts.imports.serve_api_in(api_account);
    }

    /// Runs jobs in rotation within the turn's allowance.
    #[cold]
    pub fn run_link_jobs(&mut self, turn: &mut Turn<'_>) {
        let links = &mut self.sinks.links;
        if links.retry_at.take_if(|at| *at <= turn.now).is_some() {
            links.jobs.extend(links.waiting.drain(..));
        }
        if self.draining {
            return links.jobs.clear();
        }
        while let Some(job) = self.sinks.links.jobs.pop_front() {
            turn.charge(MEMBER_STEPS);
            if self.sinks.must_wait(&job) {
                self.sinks.links.waiting.push(job);
                self.sinks.links.retry_at.get_or_insert(Nanos(turn.now.0 + RETRY_NANOS));
            } else if let Some(rest) = self.run_job(job, turn) {
                self.sinks.links.jobs.push_back(rest);
            }
            if !turn.has_budget() {
                break;
            }
        }
    }

    /// Handles one item, and returns the rest of the job.
    fn run_job(&mut self, job: Job, turn: &mut Turn<'_>) -> Option<Job> {
        let links = &self.sinks.links;
        match job {
            Job::Announce(link, after) => return self.sinks.announce_next(link, &after, turn),
            Job::Registry(link, account) => {
                let next = account
                    .0
                    .checked_add(1)
                    .filter(|&next| link.is_route() && usize::from(next) < links.names.len());
                self.announce_registry(&link, account, turn);
                return next.map(|next| Job::Registry(link, AccountId(next)));
            }
            Job::Watch(link) if link.is_up.get() => {
                self.tell_all_shards(Note::Congested(link.id, false), turn);
            }
            Job::Watch(_) => {}
            Job::MarkSlow(reader, topic) => {
                self.mark_slow(&topic, true, turn);
                return Some(Job::UnmarkSlow(reader, topic));
            }
            Job::UnmarkSlow(_, topic) => self.mark_slow(&topic, false, turn),
            Job::Withdraw(id) => {
                if let Some((key, _)) = self.sinks.links.peer_interest_after(id, "") {
                    self.set_peer_interest(id, &key, (0, None), turn);
                    return Some(job);
                }
                let port = self.sinks.links.ports.remove(&id)?;
                self.tell_all_shards(Note::Gone(port.link.id), turn);
            }
            Job::Expire(id) => return self.expire_gateway_reply(id, turn).then_some(job),
            Job::List(shard, id, after) => {
                return Some(Job::List(shard, id, self.list_next(shard, id, &after, turn)?));
            }
            Job::Adopt(id, account, after) => {
                let is_of_account = |key: &str| key.split(' ').next() == Some(links.name_of(account));
                let (key, weight) =
                    self.sinks.links.peer_interest_after(id, &after).filter(|(key, _)| is_of_account(key))?;
                self.set_peer_interest(id, &key, (weight, Some(account)), turn);
                return Some(Job::Adopt(id, account, key));
            }
            Job::Account { account, is_new } => {
                let first: Box<str> = format!("{} ", links.name_of(account)).into();
                let links = &mut self.sinks.links;
                let peers = links.ports.iter().filter(|(_, port)| is_new && !port.link.is_leaf());
                turn.charge(links.ports.len());
                links.jobs.extend(peers.map(|(&id, _)| Job::Adopt(id, account, first.clone())));
                self.update_server_interest(account, turn);
                if is_new {
                    self.announcer().announce_remote_streams(account, turn);
                    self.announcer().announce_task_leaves(account, turn);
                }
                let ports = self.sinks.links.ports.values().filter(|port| is_new && port.link.is_route());
                for link in ports.map(|port| Rc::clone(&port.link)).collect::<Vec<_>>() {
                    self.announce_registry(&link, account, turn);
                }
                return Some(Job::Review { after: Topic::before(account), is_new });
            }
            Job::Review { after, is_new } => {
                let topic =
                    links.ledger.after(&after).filter(|(next, _)| next.account == after.account)?.0.clone();
                // Other shards may have recorded interest before this one knew the account's name.
                let places = links.places_of(topic.account).filter(|_| is_new);
                let untold: Vec<Rc<Link>> =
                    places.filter_map(|place| links.by_place.get(&place)).flatten().cloned().collect();
                self.announcer().review_topic(&topic, turn);
                untold.iter().for_each(|link| self.sinks.announce_topic(link, &topic, turn));
                return Some(Job::Review { after: topic, is_new });
            }
        }
        None
    }

    fn update_server_interest(&mut self, account: AccountId, turn: &mut Turn<'_>) {
        let imports = &self.accounts.imports;
        let mut patterns = system_requests::patterns(self, account);
        patterns.extend(imports.reply_pattern(account));
        if self.accounts.access().delegation != Delegation::None {
            patterns.push(format!("{SERVER_INBOX}{}.>", self.identity.server_id));
        }
        let services = imports.of(account).iter().filter(|import| import.kind == LinkKind::Service);
        let services = services.map(|import| (import.pattern.clone(), Holder::Import));
        let mapped = self.accounts.mappings.of(account).into_iter().flat_map(|table| table.sources());
        let services = services.chain(mapped.map(|source| (source.clone(), Holder::Import)));
        let now: Vec<_> =
            patterns.into_iter().map(|pattern| (pattern, Holder::Server)).chain(services).collect();
        let before = self.sinks.links.server_interest.remove(&account).unwrap_or_default();
        let kept: BTreeSet<_> =
            now.iter().map(|(pattern, holder)| (pattern, *holder == Holder::Server)).collect();
        let ended = before
            .iter()
            .filter(|(pattern, holder)| !kept.contains(&(pattern, *holder == Holder::Server)))
            .map(|interest| (interest, 0));
        for ((pattern, holder), count) in ended.chain(now.iter().map(|interest| (interest, 1))) {
            turn.charge(MEMBER_STEPS);
            self.announcer().record_interest(&Topic::new(account, pattern, None), holder, count, turn);
            // A mapping may lead to a stream, so the hub of a leaf cluster must choose the node that stores.
            if *holder == Holder::Import && self.sinks.links.channels.node.is_some() {
                let topic = Topic::new(account, pattern, Some(STREAMS_GROUP));
                self.announcer().record_interest(&topic, holder, count, turn);
            }
        }
        self.sinks.links.server_interest.insert(account, now);
    }
}
