//! Queues the API calls of each account on shard 0, and decides which streams may be created or changed.

use super::account_info;
use super::directory::{CLAIM_NANOS, Directory};
use super::stream_placer::StreamPlacer;
use crate::api::requests::{Call, INFOS_PER_PAGE, NAMES_PER_PAGE, Page};
use crate::api::restore;
use crate::api::subjects::Verb;
use crate::base::error::{
    NO_STREAM, NOT_ENABLED, READ_ONLY, REPLICAS_NEED_CLUSTER, RESTORING, Result, SERVER_FULL,
    STREAM_NAME_MISMATCH, TOO_MANY_REQUESTS, refuse,
};
use crate::base::filter::overlap;
use crate::base::{codes, json, task_protocol};
use crate::config::native::NativeBody;
use crate::config::stream::{PersistMode, Storage, StreamConfig};
use crate::context::host::StreamId;
use crate::context::tiers::TierLimits;
use crate::context::turn::{Common, Turn};
use crate::shard_message::{Listing, ShardMessage, Survey};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::{Poll, ready};

/// The limits for all streams of an account together, because a new subject is compared with all existing
/// ones without yielding.
const SUBJECTS_MAX: usize = 1 << 15;
const SUBJECTS_BYTES_MAX: usize = 1 << 20;

/// The API calls of one account, in order.
#[derive(Debug, Default)]
struct AccountQueue {
    calls: VecDeque<Call>,
    /// By stream name: the calls that wait until a change of that stream is complete.
    parked: BTreeMap<String, VecDeque<Call>>,
    /// The size of all queued and parked calls.
    bytes: usize,
    /// The progress of the first call, if its checks are unfinished.
    proposal: Option<Proposal>,
}

/// A create or update whose comparison with the account's other streams takes several turns.
#[derive(Debug)]
struct Proposal {
    listing: Listing,
    /// How many of its subjects and origins have been compared.
    compared: usize,
}

impl AccountQueue {
    /// Requeues one parked call. That call may be another change, which would park all the others again.
    fn unpark(&mut self, stream: &str) {
        let Some(parked) = self.parked.get_mut(stream) else { return };
        self.calls.insert(self.proposal.is_some().into(), parked.pop_front().expect("none is empty"));
        if parked.is_empty() {
            self.parked.remove(stream);
        }
    }
}

#[derive(Debug, Default)]
pub struct Catalogue {
    /// By account.
    queues: BTreeMap<String, AccountQueue>,
    /// The accounts that have calls, in round-robin order.
    turns: VecDeque<String>,
    /// The future listings of the streams that are being created or updated, and those being deleted.
    changing: Directory,
    /// The account and name of each stream that a restore is replacing, with the monotonic end of its claim.
    claims: BTreeMap<(String, String), u64>,
    /// The highest stream number that has been used.
    pub last_number: u64,
    /// The shards that have a failed volume. Such a volume may hold a stream that is in no directory.
    pub failed: BTreeSet<u16>,
    pub placer: StreamPlacer,
    /// The size of the calls of all accounts.
    pub bytes: usize,
}

/// The bytes that these streams reserve in one kind of storage.
fn reserved<'a>(listings: impl Iterator<Item = &'a Listing>, storage: Storage) -> u64 {
    listings
        .filter(|listing| listing.storage == storage)
        .fold(0, |sum, listing| sum.saturating_add(listing.reserved))
}

/// Whether the call's account has JetStream, or the server itself is purging that account.
pub fn is_allowed(call: &Call, turn: &mut Turn<'_>) -> bool {
    turn.host.allowance(&call.account).is_some()
        || matches!(call.verb, Verb::Names | Verb::Delete) && turn.is_internal(call.reply.client)
}

impl Catalogue {
    pub fn has_work(&self) -> bool {
        !self.turns.is_empty()
    }

    pub fn has_backlog(&self, account: &str, common: &Common) -> bool {
        self.queues.get(account).is_some_and(|queue| queue.bytes > common.settings.requests_pause_bytes())
    }

    /// Queues a call, or refuses it if the queues are full.
    pub fn take(&mut self, call: Call, turn: &mut Turn<'_>) {
        let queue = self.queues.entry(call.account.clone()).or_default();
        if queue.bytes > turn.requests_overflow_bytes().saturating_sub(self.bytes) {
            let error = turn.report_refusal(&call.account, &call.stream, TOO_MANY_REQUESTS);
            let fields = json!({ "server": turn.common.settings.server_name, "dropped": 1 });
            turn.advise_system_account("API.LIMIT_REACHED", "api_limit_reached", fields);
            return call.answer(Err(error), turn);
        }
        if queue.calls.is_empty() {
            self.turns.push_back(call.account.clone());
        }
        queue.bytes += call.bytes();
        self.bytes += call.bytes();
        queue.calls.push_back(call);
    }

    /// Ends the change that `call` began, and requeues the next call for its stream.
    pub fn settled(&mut self, call: &Call) {
        self.changing.remove(&call.account, &call.stream);
        let Some(queue) = self.queues.get_mut(&call.account) else { return };
        if queue.calls.is_empty() && queue.parked.contains_key(&call.stream) {
            self.turns.push_back(call.account.clone());
        }
        queue.unpark(&call.stream);
    }

    /// Reserves the name and subjects of a stream that exists already, until [`Catalogue::settled`].
    pub fn adopt(&mut self, listing: Listing, directory: &Directory, turn: &mut Turn<'_>) -> Result<()> {
        let is_taken =
            directory.get(&listing.account, &listing.name).is_some_and(|other| other.id != listing.id);
        let is_changing = self.changing.get(&listing.account, &listing.name).is_some();
        refuse! { is_taken || is_changing => codes::NAME_IN_USE, "stream name already in use"; }
        let mut compared = 0;
        while self.compare(&listing, &mut compared, directory, turn)?.is_pending() {}
        self.changing.insert(listing);
        Ok(())
    }

    /// Processes queued calls, one per account in turn, until the budget is spent.
    pub fn work(&mut self, directory: &Directory, turn: &mut Turn<'_>) {
        while turn.budget.take(8).is_ready()
            && let Some(account) = self.turns.pop_front()
        {
            let mut queue = self.queues.remove(&account).expect("an account with a turn has a queue");
            let mut call = queue.calls.pop_front().expect("an account with a turn has a call");
            let stream = call.stream.clone();
            if self.changing.get(&account, &call.stream).is_some() {
                queue.parked.entry(call.stream.clone()).or_default().push_back(call);
            } else {
                queue.bytes -= call.bytes();
                self.bytes -= call.bytes();
                match self.decide(&mut call, &mut queue.proposal, directory, turn) {
                    Poll::Ready(Ok(())) => {}
                    Poll::Ready(Err(error)) => call.answer(Err(error), turn),
                    Poll::Pending => {
                        queue.bytes += call.bytes();
                        self.bytes += call.bytes();
                        queue.calls.push_front(call);
                    }
                }
            }
            if queue.proposal.is_none() && self.changing.get(&account, &stream).is_none() {
                queue.unpark(&stream);
            }
            if !queue.calls.is_empty() {
                self.turns.push_back(account.clone());
            }
            if queue.bytes > 0 {
                self.queues.insert(account, queue);
            }
        }
    }

    /// Checks a call and passes it to its stream's shard. Returns `Pending` if the checks need another turn.
    fn decide(
        &mut self,
        call: &mut Call,
        proposal: &mut Option<Proposal>,
        directory: &Directory,
        turn: &mut Turn<'_>,
    ) -> Poll<Result<()>> {
        let known = directory.get(&call.account, &call.stream);
        let begun = proposal.take();
        NOT_ENABLED.when(!is_allowed(call, turn))?;
        turn.budget.charge(if begun.is_none() { json::steps(call.payload.len()) } else { 0 });
        restore::check(&call.kind, &call.rest, known.map(|listing| listing.restore.as_deref()))?;
        let id = match (call.verb, known) {
            (Verb::Account | Verb::Names | Verb::List, _) => {
                return Poll::Ready(survey(call, directory, turn));
            }
            (Verb::Create | Verb::Update, _) => {
                let (mut listing, mut compared) = match begun {
                    Some(Proposal { listing, compared }) => (listing, compared),
                    None => (self.propose(call, directory, turn)?, 0),
                };
                if let Some(known) = known.filter(|_| call.verb == Verb::Create) {
                    // The stream's shard checks whether the configuration is the same.
                    listing = known.clone();
                } else if self.compare(&listing, &mut compared, directory, turn)?.is_pending() {
                    *proposal = Some(Proposal { listing, compared });
                    return Poll::Pending;
                } else {
                    self.check_limits(&listing, directory, turn)
                        .map_err(|error| turn.report_refusal(&call.account, &call.stream, error))?;
                }
                let id = listing.id;
                self.changing.insert(listing);
                id
            }
            (_, None) => return Poll::Ready(call.read(turn.common).and(Err(NO_STREAM))),
            (verb, Some(known)) => {
                if verb == Verb::Delete {
                    self.changing.insert(known.clone());
                }
                known.id
            }
        };
        // In a cluster, changes go to the controller on this shard.
        let is_controlled = turn.common.network.is_enabled && call.verb.is_change();
        ShardMessage::Call(id, call.clone(), known.is_none())
            .send(if is_controlled { 0 } else { id.shard(turn.common.shards) }, turn);
        Poll::Ready(Ok(()))
    }

    /// Validates the configuration of a create or update, replaces the call's payload with its normalised
    /// form, and returns the new listing.
    fn propose(&mut self, call: &mut Call, directory: &Directory, turn: &mut Turn<'_>) -> Result<Listing> {
        let mut config: StreamConfig = match NativeBody::read(&call.payload) {
            Some(body) => *body.stream(),
            None => json::parse(&call.payload, turn.common.settings.strict)?,
        };
        if call.verb == Verb::Create {
            STREAM_NAME_MISMATCH.when(config.name != call.stream)?;
            refuse! {
                config.name.contains(['/', '\\']) => 10128, "Stream name can not contain path separators";
                config.sealed => codes::STREAM_INVALID, "stream configuration for create can not be sealed";
                config.mirror_direct && config.mirror.is_none()
                    => codes::STREAM_INVALID, "stream has no mirror but does have mirror direct";
            }
        }
        turn.budget.charge(256 + config.subjects.len().min(256).pow(2));
        config.normalise(&turn.common.settings)?;
        STREAM_NAME_MISMATCH.when(config.name != call.stream)?;
        let known = directory.get(&call.account, &call.stream);
        refuse_task_requests(&config, known)?;
        let known = known.map(|known| known.id);
        NO_STREAM.when(known.is_none() && call.verb == Verb::Update)?;
        let is_clustered = turn.common.network.is_enabled;
        let is_replicated = config.num_replicas > 1;
        REPLICAS_NEED_CLUSTER.when(is_replicated && !is_clustered)?;
        refuse! {
            is_replicated && config.persist_mode == PersistMode::Async
                => codes::STREAM_INVALID, "async persist mode is not supported on replicated streams";
        }
        if call.verb == Verb::Create {
            self.check_claim(call, &config, known.is_some(), turn)?;
        }
        READ_ONLY.when(known.is_none() && !self.failed.is_empty() && !is_clustered)?;
        if let Some(origin) = config
            .mirror
            .as_ref()
            .filter(|mirror| mirror.external.is_none())
            .and_then(|mirror| directory.get(&call.account, &mirror.name))
        {
            config.mirror_direct = origin.allows_direct;
        }
        directory.check_origins(&call.account, &config, turn)?;
        for origin in config.local_origins().filter_map(|origin| directory.get(&call.account, &origin.name)) {
            let is_narrower = (1..origin.message_bytes_max).contains(&config.max_msg_size);
            refuse! {
                is_narrower && config.mirror.is_some()
                    => 10030, "stream mirror must have max message size >= source";
                is_narrower => 10046, "stream source must have max message size >= target";
            }
        }
        self.last_number += 1;
        let id = known.unwrap_or_else(|| {
            let volume = self.placer.place([directory, &self.changing], self.last_number, turn);
            StreamId { volume, number: self.last_number }
        });
        call.payload = config.to_json().to_string().into_bytes();
        Ok(Listing::new(id, &call.account, &config))
    }

    /// Keeps the name of a replaced stream for `streams restore`. Tasks, groups and devices create a missing
    /// stream within milliseconds, and would otherwise win every race for it. The restore claims the name by
    /// trying to create its stream while the old one exists.
    fn check_claim(
        &mut self,
        call: &Call,
        config: &StreamConfig,
        exists: bool,
        turn: &Turn<'_>,
    ) -> Result<()> {
        let now = turn.clock.now;
        let key = (call.account.clone(), call.stream.clone());
        self.claims.retain(|_, until| now < *until);
        let is_restore = config.is_restoring() && turn.is_internal(call.reply.client);
        match (is_restore, exists) {
            (true, true) => _ = self.claims.insert(key, now + CLAIM_NANOS),
            (true, false) => _ = self.claims.remove(&key),
            (false, _) => RESTORING.when(!exists && self.claims.contains_key(&key))?,
        }
        Ok(())
    }

    /// The account's other streams, both as they are and as they will be after the changes in progress.
    fn others<'a>(
        &'a self,
        listing: &'a Listing,
        directory: &'a Directory,
    ) -> impl Iterator<Item = &'a Listing> + Clone {
        let changed = self
            .changing
            .of(&listing.account)
            .filter(|other| directory.get(&listing.account, &other.name) != Some(other));
        directory.of(&listing.account).chain(changed).filter(|other| other.id != listing.id)
    }

    /// Refuses subjects that overlap with another stream's, and origins that form a cycle. `compared` counts
    /// the subjects and origins already checked, so that the check can resume after `Pending`.
    fn compare(
        &self,
        listing: &Listing,
        compared: &mut usize,
        directory: &Directory,
        turn: &mut Turn<'_>,
    ) -> Poll<Result<()>> {
        let check = |is_taken: bool, is_cycle: bool| {
            refuse! {
                is_taken => codes::SUBJECTS_OVERLAP, "subjects overlap with an existing stream";
                is_cycle => codes::STREAM_INVALID, "detected cycle";
            }
            Ok(())
        };
        while let Some(subject) = listing.subjects.get(*compared) {
            for other in self.others(listing, directory).flat_map(|other| &other.subjects) {
                turn.budget.charge(1 + other.len() / 64);
                check(overlap(subject, other), false)?;
            }
            *compared += 1;
            ready!(turn.budget.take(1));
        }
        while let Some((first, pattern)) = listing.origins.get(*compared - listing.subjects.len()) {
            let mut next = vec![first];
            let mut seen = BTreeSet::new();
            while let Some(name) = next.pop() {
                check(false, *name == listing.name)?;
                let origin =
                    self.changing.get(&listing.account, name).or(directory.get(&listing.account, name));
                for (further, taken) in
                    origin.filter(|_| seen.insert(name)).into_iter().flat_map(|origin| &origin.origins)
                {
                    turn.budget.charge(4 + (pattern.len() + taken.len()) / 64);
                    if overlap(pattern, taken) {
                        next.push(further);
                    }
                }
            }
            *compared += 1;
            ready!(turn.budget.take(1));
        }
        Poll::Ready(Ok(()))
    }

    /// Checks a new or updated stream against the limits of its account and of the server.
    fn check_limits(&self, listing: &Listing, directory: &Directory, turn: &mut Turn<'_>) -> Result<()> {
        let applicable = TierLimits::of(&listing.account, listing.tier, turn)?;
        let TierLimits { limits, tier } = applicable;
        let kind = listing.storage as usize;
        let before = directory.get(&listing.account, &listing.name);
        let all = self.others(listing, directory).chain([listing]);
        let subjects = all.clone().flat_map(Listing::patterns);
        let (count, bytes) =
            subjects.fold((0, 0), |(count, bytes), subject| (count + 1, bytes + subject.len()));
        turn.budget.charge(count);
        let shares_limits = |other: &&Listing| tier.is_none_or(|tier| tier == other.tier);
        let all = all.filter(shares_limits);
        let counted = before.filter(shares_limits);
        let added = listing.reserved.saturating_sub(counted.map_or(0, |before| before.reserved));
        let mut of_server =
            directory.reserved_bytes(kind) + self.changing.reserved_bytes(kind) + u128::from(added);
        // In a cluster, placement checks the limit of each node.
        let server_max =
            turn.common.settings.stored_bytes_max[kind].filter(|_| !turn.common.network.is_enabled);
        if server_max.is_some_and(|limit| of_server > limit.into()) {
            of_server -= u128::from(reserved(directory.orphans(turn).into_iter(), listing.storage));
        }
        let sums = [
            (of_server, server_max),
            (reserved(all.clone(), listing.storage).into(), applicable.bytes_max(kind)),
        ];
        let is_over = sums.into_iter().any(|(sum, limit)| {
            limit.is_some_and(|limit| added > 0 && sum > limit.into() || limit == 0 && counted.is_none())
        });
        let stream_max = [limits.memory_max_stream_bytes, limits.storage_max_stream_bytes][kind];
        refuse! {
            counted.is_none() && limits.max_streams > 0 && all.count() as i64 > limits.max_streams
                => codes::STREAM_LIMIT, "maximum number of streams reached";
            limits.max_bytes_required && listing.reserved == 0
                => 10113, "account requires a stream config to have max bytes set";
            stream_max > 0 && listing.reserved / u64::from(listing.tier.replicas()) > stream_max as u64
                => codes::STREAM_BYTES_LIMIT, "stream max bytes exceeds account limit max stream bytes";
            is_over && listing.storage == Storage::Memory
                => codes::MEMORY_LIMIT, "insufficient memory resources available";
            is_over => codes::STORAGE_LIMIT, "insufficient storage resources available";
            count > SUBJECTS_MAX || bytes > SUBJECTS_BYTES_MAX
                => codes::STREAM_LIMIT,
                "an account's streams are limited to {SUBJECTS_MAX} subjects totalling 1MiB";
        }
        let grows = before.is_none_or(|before| before.bytes() < listing.bytes());
        SERVER_FULL
            .when(grows && directory.bytes + self.changing.bytes > turn.common.settings.memory_bytes_max / 4)
    }
}

/// Handles the calls for account info, stream names and stream lists. The shards add their parts to all but
/// the names.
fn survey(call: &Call, directory: &Directory, turn: &mut Turn<'_>) -> Result<()> {
    let all = directory.of(&call.account);
    turn.budget.charge(all.clone().map(|listing| 1 + listing.subjects.len()).sum());
    let (answer, listed) = if call.verb == Verb::Account {
        let [memory, storage] =
            [Storage::Memory, Storage::File].map(|storage| reserved(all.clone(), storage));
        let answer = match turn.host.tiers(&call.account) {
            Some(tiers) => account_info::with_tiers(tiers, all),
            None => json!({
                "reserved_memory": memory, "reserved_storage": storage, "streams": all.count(),
                "limits": turn.host.allowance(&call.account),
            }),
        };
        (turn.with_domain(answer), Vec::new())
    } else {
        let page: Page = json::parse_optional(&call.payload, turn.common.settings.strict)?;
        let is_valid = crate::base::filter::is_valid(&page.subject);
        let is_selected = |listing: &&Listing| {
            page.subject.is_empty()
                || is_valid && listing.subjects.iter().any(|subject| overlap(subject, &page.subject))
        };
        let selected = all.filter(is_selected).collect::<Vec<&Listing>>().into_iter();
        if call.verb == Verb::Names {
            let (mut answer, names) = page.of(selected.map(|listing| &listing.name), NAMES_PER_PAGE, |_| 0);
            answer["streams"] = if names.is_empty() { Value::Null } else { json!(names) };
            call.answer(Ok(answer), turn);
            return Ok(());
        }
        page.of(selected, INFOS_PER_PAGE, |listing| listing.config_bytes)
    };
    let infos = listed.iter().map(|listing| (listing.name.clone(), None)).collect();
    // This pays for the work of the other shards, which handle the survey without a budget check.
    turn.budget.charge(listed.iter().map(|listing| 2 * json::steps(listing.config_bytes)).sum());
    ShardMessage::Survey(Survey {
        call: call.clone(),
        answer: answer.to_string(),
        infos,
        usage: Box::default(),
        calls: [0; 2],
        nodes: turn.common.network.reachable_peers(),
        origin: turn.common.network.node,
    })
    .send_to_all_shards(turn);
    Ok(())
}

/// No stream receives task requests, so such a subject would have no effect. A stream that has it from an
/// earlier version can still be updated and restored.
fn refuse_task_requests(config: &StreamConfig, known: Option<&Listing>) -> Result<()> {
    for subject in config.subjects.iter().filter(|subject| subject.starts_with(task_protocol::REQUESTS)) {
        refuse! {
            !config.is_restoring() && known.is_none_or(|known| !known.subjects.contains(subject))
                => codes::STREAM_INVALID,
                "subject {subject:?} overlaps with the task api, which no stream receives: remove it";
        }
    }
    Ok(())
}
