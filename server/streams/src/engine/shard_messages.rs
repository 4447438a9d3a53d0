//! Sends and handles messages between the engines of different shards.

use std::collections::BTreeSet;

use ringbolt_protocol::nats::COMPATIBLE_API_LEVEL;
use serde_json::{Value, json};

use super::account_info;
use super::state::Engine;
use super::usage::{Amount, add_to};
use crate::api::requests::Call;
use crate::api::subjects::Verb;
use crate::base::error::{NO_STREAM, Result, SERVER_FULL, TOO_MANY_REQUESTS};
use crate::base::json;
use crate::base::members::METADATA;
use crate::base::task_protocol::is_unrouted;
use crate::base::time::MILLISECOND;
use crate::cluster::wire::{Message, Request};
use crate::config::stream::Storage;
use crate::context::host::StreamId;
use crate::context::turn::Turn;
use crate::machine::command::Birth;
use crate::machine::state::Machine;
use crate::shard_message::{Fetched, Listing, ShardMessage, Survey};
use crate::stream::state::Stream;

/// The longest delay before a change of this shard's usage is reported to the other shards.
const USAGE_NANOS: u64 = 10 * MILLISECOND;

impl Engine {
    pub fn on_shard_message(&mut self, message: ShardMessage, turn: &mut Turn<'_>) {
        let is_clustered = turn.common.network.is_enabled;
        match message {
            ShardMessage::Cluster(message) => self.on_cluster_message(message, turn),
            ShardMessage::Call(id, call, is_new) if is_clustered && call.verb.is_change() => {
                self.begin_change(id, call, is_new, turn);
            }
            ShardMessage::Call(id, call, _) if is_clustered => {
                self.send_to_leader(self.cluster.homes.group_of(id), Request::Call(Box::new(call), 0), turn);
            }
            ShardMessage::Call(id, call, is_new) => self.call(id, call, is_new, turn),
            ShardMessage::Settled(call, listing, result) => self.settle(call, listing, result, turn),
            ShardMessage::Relay(id, relay) => self.on_relay(id, relay, turn),
            ShardMessage::Scrub(poll) => self.on_scrub_poll(poll, turn),
            ShardMessage::Inboxes(inboxes) => inboxes.visit(turn),
            ShardMessage::Submit(call) if is_clustered => self.take_cluster_call(call, turn),
            ShardMessage::Submit(call) => self.catalogue.take(call, turn),
            ShardMessage::Survey(survey) => self.survey(survey, turn),
            ShardMessage::Usage(shard, has_failed, footprint, accounts) => {
                self.usage.on_footprint(shard, footprint);
                if has_failed {
                    self.catalogue.failed.insert(shard);
                }
                for (account, stored) in accounts {
                    self.usage.on_account_usage(shard, account, stored);
                }
            }
            ShardMessage::Fetch(fetch) => {
                match self.directory.get(&fetch.account, &fetch.origin).map(|origin| origin.id) {
                    Some(id) if is_clustered => {
                        self.send_to_leader(
                            self.cluster.homes.group_of(id),
                            Request::Fetch(Box::new(fetch)),
                            turn,
                        );
                    }
                    Some(id) if id.shard(turn.common.shards) != turn.common.shard => {
                        ShardMessage::Fetch(fetch).send(id.shard(turn.common.shards), turn);
                    }
                    Some(id) if self.has_stream(id) => {
                        self.update_and_wake(id, |stream| stream.copies.admit(fetch, turn));
                    }
                    _ => fetch.answer(Err(NO_STREAM), turn),
                }
            }
            ShardMessage::Fetched(key, ticket, fetched) if is_clustered => {
                self.send_to_leader(key.number, Request::Fetched(ticket, fetched), turn);
            }
            ShardMessage::Fetched(id, ticket, fetched) => self.on_fetched(id, ticket, fetched, turn),
        }
    }

    /// Passes fetched messages to their mirror or sourcing stream, or postpones them while it is backlogged.
    pub fn on_fetched(&mut self, id: StreamId, ticket: u64, fetched: Result<Fetched>, turn: &mut Turn<'_>) {
        if let Some((stream, _)) = self.streams.get(&id).filter(|_| self.is_backlogged(id, turn.common)) {
            return self.postponed.push_back(ShardMessage::Fetched(stream.key, ticket, fetched));
        }
        let bytes = fetched.iter().flat_map(|batch| &batch.messages).map(|copied| copied.whole.len()).sum();
        let admission = self.check_capacity(id, bytes, turn);
        self.update_and_wake(id, |stream| match admission.and(fetched) {
            Ok(fetched) => {
                stream.copies.on_fetched(ticket, fetched, &stream.machine.config, &mut stream.log, turn);
            }
            Err(error) if error.err_code == NO_STREAM.err_code => {
                stream.copies.on_absent_origin(ticket, &stream.machine.birth.account, turn);
            }
            Err(error) => stream.copies.failed(ticket, error, turn.clock.now),
        });
    }

    /// Retries the postponed messages while the budget lasts. Returns when to retry the rest.
    pub fn retry_postponed(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        for _ in 0..self.postponed.len() {
            if turn.budget.take(4).is_pending() {
                return Some(turn.clock.now + MILLISECOND);
            }
            let message = self.postponed.pop_front()?;
            if self.must_stay_postponed(&message, turn) {
                self.postponed.push_back(message);
            } else {
                self.on_shard_message(message, turn);
            }
        }
        None
    }

    /// A retry may pass through the stream's forward queue, which schedules another turn at once. Retrying
    /// while the stream is backlogged would therefore keep the shard busy.
    fn must_stay_postponed(&self, message: &ShardMessage, turn: &Turn<'_>) -> bool {
        let ShardMessage::Fetched(key, ..) = message else { return false };
        turn.common.network.is_enabled && self.is_backlogged(self.cluster.homes.id(key.number), turn.common)
    }

    /// Whether this shard has the stream and it is not deleted.
    pub fn has_stream(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_some_and(|(stream, _)| !stream.machine.is_deleted)
    }

    /// Queues an API call in its stream. With `is_new`, creates the stream first.
    pub fn call(&mut self, id: StreamId, call: Call, is_new: bool, turn: &mut Turn<'_>) {
        self.throttle_requester(id, call.reply.client, call.bytes(), turn);
        if is_new && let Err(error) = self.create_stream(id, &call, turn) {
            let error = turn.report_refusal(&call.account, &call.stream, error);
            return ShardMessage::Settled(call, None, Err(error)).send_to_all_shards(turn);
        }
        let (stream, _) = self.streams.get(&id).expect("nothing is passed on behind a deletion");
        let limit = if turn.common.is_out_of_memory { 64 << 10 } else { turn.requests_overflow_bytes() };
        if stream.calls_bytes > limit && !call.verb.is_change() {
            let error = turn.report_refusal(&call.account, &call.stream, TOO_MANY_REQUESTS);
            return call.answer(Err(error), turn);
        }
        if stream.cluster.is_some() && call.verb == Verb::Info {
            let mirrors = self.directory.mirrors_of(&call.account, &call.stream);
            turn.budget.charge(mirrors.iter().map(|name| json::steps(name.len())).sum());
            self.update_and_wake(id, |stream| stream.clustered().mirrors = mirrors);
        }
        self.update_and_wake(id, |stream| stream.call(call));
    }

    fn create_stream(&mut self, id: StreamId, call: &Call, turn: &mut Turn<'_>) -> Result<()> {
        SERVER_FULL.when(self.memory_for(&call.account, turn).bytes_left == 0)?;
        let birth = Birth { account: call.account.clone(), created: turn.clock.unix, seed: turn.random() };
        let settings = &turn.common.settings;
        let machine =
            Machine::new(birth, &String::from_utf8_lossy(&call.payload), settings.sizes.chunk_bytes);
        if machine.config.storage == Storage::File {
            self.volume(id.volume).check_accepts_messages()?;
        }
        self.add(Stream::new(id, machine, settings.sizes, &settings.domain));
        Ok(())
    }

    /// Replaces or removes a listing on this shard.
    pub fn relist(&mut self, account: &str, name: &str, listing: Option<&Listing>, turn: &mut Turn<'_>) {
        let before = self.directory.remove(account, name);
        for (changed, other, listens) in [(before.as_ref(), listing, false), (listing, before.as_ref(), true)]
        {
            let Some(changed) = changed else { continue };
            // A subject that an update keeps stays subscribed, or other servers would see a gap in the
            // interest.
            let kept: BTreeSet<_> = other
                .iter()
                .filter(|other| other.id == changed.id)
                .flat_map(|other| &other.subjects)
                .collect();
            let routed = changed.subjects.iter().filter(|subject| !is_unrouted(name, subject));
            for subject in routed.filter(|subject| !kept.contains(subject)) {
                turn.host.listen(&changed.account, subject, changed.id, listens);
            }
        }
        turn.host.listed(account, name, listing.is_some());
        if let Some(listing) = listing {
            self.directory.insert(listing.clone());
        } else if let Some(before) = &before {
            self.directory.on_deleted(before, turn.clock.now);
        }
        self.update_copiers(before.as_ref(), listing, turn);
    }

    /// Updates this shard's directory after a change, and passes the result to the next lower shard. Shard 0
    /// replies to the client.
    fn settle(&mut self, call: Call, listing: Option<Listing>, result: Result<String>, turn: &mut Turn<'_>) {
        self.relist(&call.account, &call.stream, listing.as_ref(), turn);
        if let Some(next) = turn.common.shard.checked_sub(1) {
            return ShardMessage::Settled(call, listing, result).send(next, turn);
        }
        self.catalogue.settled(&call);
        call.answer(result.map(|text| text.parse().expect("it was written from a value")), turn);
    }

    /// Logs a change of mirrors and sources in their origins before the client gets its reply, so that the
    /// origins keep every message published afterwards for them.
    fn update_copiers(&mut self, before: Option<&Listing>, now: Option<&Listing>, turn: &Turn<'_>) {
        let mut origins = self.link_copier(before, now);
        if let Some(new) = now.filter(|_| before.is_none()) {
            self.find_copiers(new.id);
            origins.push(new.id);
        }
        for origin in origins {
            self.update_and_wake(origin, |stream| stream.log_copiers(turn));
        }
    }

    /// Adds this shard's stream infos and usage to a survey, and passes it to the next shard or node.
    fn survey(&mut self, mut survey: Survey, turn: &mut Turn<'_>) {
        for (name, info) in &mut survey.infos {
            let id = self.directory.get(&survey.call.account, name).map(|listing| listing.id);
            let Some(id) = id.filter(|id| self.has_stream(*id) && self.streams[id].0.is_serving()) else {
                continue;
            };
            let text = self.streams[&id].0.info(false, turn).to_string();
            turn.budget.charge(json::steps(info.insert(text).len()));
        }
        if let Some(usage) = self.usage.accounts.get(&survey.call.account) {
            let local = usage
                .here_by_tier()
                .map(|tier| [tier[Amount::Memory], tier[Amount::File], tier[Amount::Consumers]]);
            add_to(survey.usage.as_flattened_mut(), local.as_flattened());
        }
        add_to(&mut survey.calls, turn.common.calls.get(&survey.call.account).unwrap_or(&[0; 2]));
        if let Some(next) = turn.common.shard.checked_sub(1) {
            return ShardMessage::Survey(survey).send(next, turn);
        }
        let is_complete =
            survey.call.verb == Verb::List && survey.infos.iter().all(|(_, info)| info.is_some());
        survey.nodes.retain(|&node| !is_complete && turn.common.network.view.is_responsive(node));
        // An unhealthy node leads few streams and may be slow, so it is visited last, if at all.
        let peers = &self.cluster.nodes.peers;
        survey.nodes.sort_by_key(|node| peers.get(node).is_some_and(|peer| peer.problems().is_empty()));
        match survey.nodes.pop().unwrap_or(survey.origin) {
            node if node == turn.common.network.node => self.answer_survey(survey, turn),
            node => _ = Message::Survey(Box::new(survey)).send(node, METADATA, turn),
        }
    }

    pub fn answer_survey(&self, survey: Survey, turn: &mut Turn<'_>) {
        let Survey { call, answer, infos, usage, calls: [calls, errors], .. } = survey;
        let mut answer = Value::Object(answer.parse().unwrap_or_default());
        let missing: Vec<_> = infos.iter().filter(|(_, info)| info.is_none()).map(|(name, _)| name).collect();
        if turn.common.network.is_enabled && !missing.is_empty() {
            answer["missing"] = json!(missing);
        }
        if call.verb == Verb::Account {
            account_info::add_usage(&mut answer, *usage);
            answer["api"] = json!({ "level": COMPATIBLE_API_LEVEL, "total": calls, "errors": errors });
        } else {
            answer["streams"] = json!([]);
        }
        // NATS clients would take a stream without a leader for empty. Native clients, whose requests have a
        // correlation id, recognise such an info.
        let is_native = call.reply.client.requester.correlation_id != 0;
        // nats.go asks for further pages until it has `total` infos, so the last page must not count others.
        let end = answer["offset"].as_u64().unwrap_or(0) + infos.len() as u64;
        if !is_native && answer["total"] == end {
            answer["total"] = json!(end - missing.len() as u64);
        }
        let infos = infos.into_iter().filter_map(|(name, info)| match info {
            None if is_native => self.leaderless_info(&call.account, &name, turn),
            info => info,
        });
        let infos = infos.collect::<Vec<String>>().join(",");
        call.answer_with(Ok(answer), r#""streams":["#, &infos, turn);
    }

    /// Reports this shard's usage to the other shards if a report is due. Returns when a delayed one is due.
    pub fn send_usage(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let this_shard = turn.common.shard;
        let has_failed = self.volumes.values().any(|volume| volume.has_failed);
        // Large changes are reported at once, so that all shards together exceed the budget by little.
        let footprint = self.footprint();
        let threshold = turn.common.settings.memory_bytes_max / 32;
        let has_changed_much = turn.common.shards > 1 && footprint.distance(self.usage.reported) > threshold;
        if has_failed == self.has_reported_failure && !has_changed_much {
            let due = (turn.common.shards > 1 && !self.usage.unsent.is_empty())
                .then_some(self.usage_sent_at + USAGE_NANOS)?;
            if due > turn.clock.now {
                return Some(due);
            }
        }
        self.usage_sent_at = turn.clock.now;
        self.has_reported_failure = has_failed;
        self.usage.reported = footprint;
        if has_failed {
            self.catalogue.failed.insert(this_shard);
        }
        let message = ShardMessage::Usage(this_shard, has_failed, footprint, self.usage.take_unsent());
        for shard in (0..turn.common.shards).filter(|&shard| shard != this_shard) {
            message.send(shard, turn);
        }
        None
    }
}
