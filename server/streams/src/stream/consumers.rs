//! The API calls that create, update, inspect, list and delete consumers.

use super::conditions::Conditions;
use super::queued_call::{Scope, Step};
use super::state::Stream;
use super::waiters::Waiter;
use crate::api::requests::{Action, Call, Define, INFOS_PER_PAGE, NAMES_PER_PAGE, Page};
use crate::api::subjects::Verb;
use crate::base::codes;
use crate::base::error::{Result, SERVER_FULL, refuse};
use crate::base::filter::{Filter, overlap};
use crate::config::consumer::{AckPolicy, ConsumerConfig, DeliverPolicy};
use crate::config::stream::Retention;
use crate::consumer::lanes::GROUPS;
use crate::consumer::relay::Relay;
use crate::consumer::state::{Consumer, Definition};
use crate::context::content::Status;
use crate::context::host::Reach;
use crate::context::reply::Reply;
use crate::context::tiers::{Tier, TierLimits};
use crate::context::turn::Turn;
use crate::machine::command::{Command, Outcome};
use serde_json::{Value, json};
use std::ops::Range;
use std::task::{Poll, ready};

/// Consumers per stream.
pub const CONSUMERS_MAX: i64 = 1 << 18;
/// The total length of the different shapes of a stream's wildcard filters. Each message may be checked
/// against each shape.
pub const SHAPE_BYTES_MAX: usize = 256 << 10;
/// Bounds the overlap check of a work queue: the number of a consumer's filters times the bytes of all other
/// consumers' filters.
const COMPARED_BYTES_MAX: usize = 4 << 20;

impl Stream {
    /// Validates a request to create or update a consumer, and starts carrying it out.
    pub fn define_consumer(
        &mut self,
        mut define: Box<Define>,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        let change = self.complete_definition(&mut define, conditions, turn)?;
        let change = change.as_ref().map(|(tenant, limits)| Command::TenantLimits(tenant, limits.clone()));
        let TierLimits { limits, .. } =
            TierLimits::of(self.account(), Tier::of(self.machine.config.num_replicas), turn)?;
        let config = &mut define.config;
        config.normalise(&self.machine.config, &turn.common.settings, limits, define.pedantic)?;
        let consumers = &self.machine.consumers;
        let old = consumers.find(&config.name).map(|key| (key, &consumers.all[key]));
        if let Some((_, old)) = old
            && old.config.is_group_of(&self.machine.config.name)
            && !old.config.delivers_tasks()
        {
            config.record_replaced_options(&old.config);
        }
        if let Some((key, _)) = old.filter(|(_, old)| old.config == *config && !config.sourcing) {
            self.calls[0].step = Step::ConsumerInfo(key);
            return change.map_or(Ok(()), |command| self.propose_for_call(&command, conditions, turn));
        }
        let consumers_max = [self.machine.config.max_consumers, limits.max_consumers]
            .into_iter()
            .filter(|&limit| limit > 0)
            .fold(CONSUMERS_MAX, i64::min);
        let is_exempt = config.feeds_mirror_or_source() || config.is_outbox() && self.is_session_call(turn);
        let is_full = consumers.all.len() as i64 >= CONSUMERS_MAX
            || !is_exempt && (consumers.all.len() - consumers.copiers) as i64 >= consumers_max;
        let differs = old.is_some_and(|(_, old)| old.config != *config);
        let shapes = consumers.filters.new_shapes(&Filter::new(config.patterns()));
        // The limits, and a work queue's check of filters, must count the consumers that are in the log.
        let depends_on_others = (consumers.all.len() + self.logged_calls.count()) as i64 >= consumers_max
            || !shapes.is_empty()
            || turn.common.is_out_of_memory
            || self.machine.config.retention == Retention::WorkQueue;
        let old = old.map(|(key, _)| key);
        if depends_on_others && self.await_logged_calls(&Scope::Stream) {
            return Ok(());
        }
        let consumers = &self.machine.consumers;
        refuse! {
            differs && define.action == Action::Create => codes::CONSUMER_EXISTS, "consumer already exists";
            old.is_none() && define.action == Action::Update
                => codes::NO_CONSUMER_TO_UPDATE, "consumer does not exist";
            old.is_none() && is_full => codes::CONSUMER_LIMIT, "maximum consumers limit reached";
            consumers.filters.shape_bytes + shapes.iter().map(String::len).sum::<usize>() > SHAPE_BYTES_MAX
                => codes::CONSUMER_LIMIT, "the consumers of this stream have too many filters with wildcards";
        }
        // Under memory pressure a stream still accepts a few consumers, because they may empty it.
        if turn.common.is_out_of_memory && consumers.bytes + 16 * self.first_call().bytes() > 64 << 10 {
            return Err(turn.report_refusal(self.account(), &self.machine.config.name, SERVER_FULL));
        }
        if self.machine.config.retention == Retention::WorkQueue && !config.feeds_mirror_or_source() {
            self.check_work_queue_consumer(config, old.is_none(), turn)?;
        }
        let Some(key) = old else {
            self.calls[0].step = Step::FindingStart(define, 0..self.machine.end());
            return Ok(());
        };
        let old = &consumers.all[key];
        config.check_update(&old.config)?;
        turn.budget.charge(8 * old.progress.pending.len());
        let changes_subject = config.deliver_subject != old.config.deliver_subject;
        let is_bound = changes_subject && turn.reach(old.address(self.account())) != Reach::Nobody;
        refuse! {
            is_bound => 10013, "consumer name already in use";
            old.is_durable_group() != config.deliver_subject.starts_with(GROUPS)
                => codes::CONSUMER_INVALID, "a consumer can not be moved into or out of a durable group";
        }
        let definition = Definition { config: config.to_json().to_string(), ..old.definition };
        if config.sourcing {
            return self.reset_consumer(
                key,
                Definition { start: old.ack_floor().stream_seq + 1, ..definition },
                conditions,
                turn,
            );
        }
        let is_logged = old.is_logged || config.wants_dead_letters();
        if let Some(command) = change {
            self.check_may_log(&command, conditions)?;
            self.calls[0].after_command = self.log.propose(turn.clock.unix, &command, Waiter::Nobody);
        }
        self.install_definition(definition, is_logged, conditions, turn)
    }

    /// A work queue's consumers must acknowledge their messages, and their filters must not overlap.
    fn check_work_queue_consumer(
        &self,
        config: &ConsumerConfig,
        is_new: bool,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        let others = || {
            self.machine
                .consumers
                .all
                .iter()
                .map(|(_, other)| &other.config)
                .filter(|other| other.name != config.name && !other.feeds_mirror_or_source())
        };
        let compared = config.patterns().count()
            * others().flat_map(ConsumerConfig::patterns).map(str::len).sum::<usize>();
        turn.budget.charge(self.machine.consumers.all.len() + compared.min(COMPARED_BYTES_MAX) / 32);
        let is_unfiltered = |config: &ConsumerConfig| config.patterns().next().is_none();
        let overlaps = |other: &ConsumerConfig| {
            is_unfiltered(other)
                || other.patterns().any(|theirs| config.patterns().any(|ours| overlap(ours, theirs)))
        };
        refuse! {
            is_new && !matches!(config.ack_policy, AckPolicy::Explicit | AckPolicy::FlowControl)
                => 10098, "workqueue stream requires explicit ack";
            is_new && config.deliver_policy != DeliverPolicy::All
                => 10101, "consumer must be deliver all on workqueue stream";
            is_unfiltered(config) && others().next().is_some()
                => 10099, "multiple non-filtered consumers not allowed on workqueue stream";
            compared > COMPARED_BYTES_MAX => codes::CONSUMER_INVALID, "too many filters on workqueue stream";
            others().any(overlaps) => 10100, "filtered consumer not unique on workqueue stream";
        }
        Ok(())
    }

    /// Finds the first sequence of a new consumer, and then creates the consumer. `range` holds the sequences
    /// that are not yet searched.
    pub fn find_consumer_start(
        &mut self,
        config: &ConsumerConfig,
        range: &mut Range<u64>,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Poll<Result<()>> {
        let messages = &self.machine.messages;
        let first = self.machine.first();
        let end = self.machine.end();
        let start = match config.deliver_policy {
            DeliverPolicy::All | DeliverPolicy::LastPerSubject => first,
            DeliverPolicy::New => end,
            DeliverPolicy::ByStartSequence => config.opt_start_seq.max(first),
            DeliverPolicy::ByStartTime => {
                ready!(messages.since(config.opt_start_time.map_or(u64::MAX, |time| time.0))).unwrap_or(end)
            }
            DeliverPolicy::Last if config.patterns().next().is_none() => first.max(end - 1),
            DeliverPolicy::Last => {
                let last = messages.next_back(&Filter::new(config.patterns()), range, &mut turn.budget);
                turn.budget.charge(4 * config.filter_subjects.len());
                ready!(last).unwrap_or(first)
            }
        };
        let is_replicated =
            config.num_replicas > 1 || self.cluster.is_some() && !config.durable_name.is_empty();
        // The next leader continues a watcher only if it is logged. A full disk must not prevent reads.
        let follows_leader = self.group().is_some() && !config.direct && !conditions.is_disk_full;
        let is_logged = !(config.mem_storage || config.direct)
            || follows_leader
            || is_replicated
            || config.wants_dead_letters()
            || self.machine.config.retention != Retention::Limits;
        Poll::Ready(self.install_definition(
            Definition { config: config.to_json().to_string(), created: turn.clock.unix, start, end },
            is_logged,
            conditions,
            turn,
        ))
    }

    /// Creates or updates a consumer: through the log if `is_logged`, and otherwise at once.
    pub(super) fn install_definition(
        &mut self,
        definition: Definition,
        is_logged: bool,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        if is_logged {
            return self.propose_for_call(&Command::Define(definition), conditions, turn);
        }
        // It must not overtake the logged calls. If there are any, this call starts again after them.
        if !self.await_logged_calls(&Scope::Stream) {
            let key = self.machine.consumers.define(definition, false);
            self.on_consumer_defined(key, turn);
        }
        Ok(())
    }

    /// Sends the advisories for a consumer that was created, updated, paused or reset, and continues the
    /// call.
    pub fn on_consumer_defined(&mut self, key: usize, turn: &mut Turn<'_>) {
        if self.first_call().verb == Verb::Pause {
            self.with_consumer(key, |consumer, origin| consumer.advise_pause(origin, turn));
            return self.answer_pause(key, turn);
        }
        let config = &self.machine.consumers.all[key].config;
        let is_ordered = (config.mem_storage || config.direct)
            && config.flow_control
            && config.durable_name.is_empty()
            && config.deliver_group.is_empty();
        let relay =
            Relay::new(&self.first_call().reply, &config.deliver_subject, turn).filter(|_| is_ordered);
        let is_new = self.with_consumer(key, |consumer, origin| {
            consumer.relay = relay;
            consumer.prepare_dead_letters(origin, turn);
            consumer.is_held = true;
            consumer.times.looked == 0
        });
        if is_new && self.first_call().verb != Verb::Reset {
            self.advise_new_consumer(key, turn);
        } else {
            self.releases.restart_sweep();
        }
        if self.first_call().verb != Verb::Reset
            && self.machine.consumers.all[key].config.pause_remaining(turn.clock.unix) > 0
        {
            self.with_consumer(key, |consumer, origin| consumer.advise_pause(origin, turn));
        }
        self.calls[0].step = Step::ConsumerInfo(key);
    }

    pub(super) fn advise_new_consumer(&self, key: usize, turn: &mut Turn<'_>) {
        self.advise_consumer_action(&self.machine.consumers.all[key], "CREATED", "create", turn);
        self.advise_consumer_leader(key, turn);
    }

    fn advise_consumer_action(&self, consumer: &Consumer, event: &str, action: &str, turn: &mut Turn<'_>) {
        let stream = &self.machine.config.name;
        let name = &consumer.config.name;
        let fields = || json!({ "stream": stream, "consumer": name, "action": action });
        turn.advise(
            self.account(),
            format_args!("CONSUMER.{event}.{stream}.{name}"),
            "consumer_action",
            fields,
        );
    }

    fn count_pending(&mut self, key: usize, turn: &mut Turn<'_>) -> Poll<()> {
        self.with_consumer(key, |consumer, origin| consumer.count(origin.messages, &mut turn.budget))
    }

    /// Returns a consumer's info once its pending messages are counted, and lets the consumer deliver.
    pub fn consumer_info(&mut self, key: usize, turn: &mut Turn<'_>) -> Poll<Value> {
        ready!(self.count_pending(key, turn));
        self.machine.consumers.scheduler.wake(key);
        let is_reset = self.first_call().verb == Verb::Reset;
        Poll::Ready(self.with_consumer(key, |consumer, origin| {
            consumer.look(origin, turn);
            consumer.is_held = false;
            let mut info = consumer.info(origin.name, true, turn.clock.unix);
            if is_reset {
                info["reset_seq"] = consumer.definition.start.into();
            }
            info
        }))
    }

    /// Returns a page of consumer names or infos. Direct consumers are left out.
    pub fn list_consumers(&mut self, page: &Page, turn: &mut Turn<'_>) -> Poll<Value> {
        let consumers = &self.machine.consumers;
        let listed = consumers
            .names
            .iter()
            .filter(|&(_, &key)| consumers.direct == 0 || !consumers.all[key].config.direct);
        let listed = listed.collect::<Vec<_>>().into_iter();
        if self.first_call().verb == Verb::ConsumerNames {
            let (mut answer, names) = page.of(listed.map(|(name, _)| name), NAMES_PER_PAGE, |_| 0);
            answer["consumers"] = json!(names);
            return Poll::Ready(answer);
        }
        let (mut answer, keys) = page.of(listed.map(|(_, &key)| key), INFOS_PER_PAGE, |&key| {
            consumers.all[key].definition.config.len()
        });
        for &key in &keys {
            ready!(self.count_pending(key, turn));
        }
        // Consumers that the budget does not cover have checked their subscribers within the last second.
        for &key in &keys {
            if !turn.budget.is_spent() {
                self.with_consumer(key, |consumer, origin| consumer.look(origin, turn));
                self.machine.consumers.scheduler.wake(key);
            }
        }
        answer["consumers"] = keys
            .iter()
            .map(|&key| {
                self.with_cluster(
                    self.machine.consumers.all[key].info(&self.machine.config.name, false, turn.clock.unix),
                    turn,
                )
            })
            .collect();
        Poll::Ready(answer)
    }

    /// Queues an internal call that deletes an inactive consumer.
    pub fn expire_consumer(&mut self, key: usize) {
        let name = self.with_consumer(key, |consumer, _| {
            consumer.times.active = None;
            consumer.config.name.clone()
        });
        self.call(Call {
            account: self.account().to_owned(),
            reply: Reply::default(),
            verb: Verb::Dismiss,
            kind: String::new(),
            stream: String::new(),
            rest: name,
            payload: Vec::new(),
        });
    }

    pub fn delete_consumer(&mut self, key: usize, conditions: Conditions, turn: &mut Turn<'_>) -> Result<()> {
        let consumer = &self.machine.consumers.all[key];
        let name = self.first_call().rest.clone();
        if self.first_call().kind.is_empty() && consumer.times.active.is_some() {
            // The consumer has become active again since it expired.
            self.take_call();
        } else if consumer.is_logged {
            self.propose_for_call(&Command::Dismiss(&name), conditions, turn)?;
        } else if !self.await_logged_calls(&Scope::Stream)
            && let Some(consumer) = self.machine.consumers.remove(&name)
        {
            self.on_call_outcome(Outcome::Dismissed(consumer), turn);
        }
        Ok(())
    }

    /// Ends the pull requests of a removed consumer, and sends the advisory.
    pub fn on_consumer_deleted(&mut self, consumer: &mut Consumer, turn: &mut Turn<'_>) {
        turn.budget.charge(consumer.bytes() / 512);
        while let Some(pull) = consumer.pulls.pop() {
            pull.end(&Status::CONSUMER_DELETED, self.account(), turn);
        }
        if !self.machine.is_deleted || self.cluster.as_ref().is_none_or(|cluster| cluster.announces_deletion)
        {
            self.advise_consumer_action(consumer, "DELETED", "delete", turn);
        }
        self.releases.restart_sweep();
    }
}
