//! The calls that make, change, show and delete consumers.

use super::conditions::Conditions;
use super::state::{Step, Stream};
use crate::api::requests::{Action, Call, Define, INFOS_A_PAGE, NAMES_A_PAGE, Page};
use crate::api::subjects::Verb;
use crate::base::codes;
use crate::base::error::{Result, SERVER_FULL, refuse};
use crate::base::filter::{Filter, overlap};
use crate::config::consumer::{AckPolicy, ConsumerConfig, DeliverPolicy};
use crate::config::stream::Retention;
use crate::consumer::lanes::GROUPS;
use crate::consumer::state::{Consumer, Definition};
use crate::context::content::Status;
use crate::context::host::Reach;
use crate::context::reply::Reply;
use crate::context::tiers::{self, Tier};
use crate::context::turn::Turn;
use crate::machine::command::{Command, Outcome};
use serde_json::{Value, json};
use std::ops::Range;
use std::task::{Poll, ready};

/// Of one stream: each may be asked about each message.
pub const CONSUMERS_MAX: i64 = 1 << 14;
pub const WILDCARD_BYTES_MAX: usize = 256 << 10;
/// The filters of a work queue's new consumer, times the bytes of the others'.
const COMPARED_BYTES_MAX: usize = 4 << 20;

impl Stream {
    pub fn define(
        &mut self,
        mut define: Box<Define>,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        self.adapt(&mut define, turn)?;
        let (limits, _) = tiers::limits_of(self.account(), Tier::of(self.machine.config.num_replicas), turn)?;
        let config = &mut define.config;
        config.normalise(&self.machine.config, (&turn.common.settings, limits), define.pedantic)?;
        let consumers = &self.machine.consumers;
        let old = consumers.find(&config.name).map(|key| (key, &consumers.all[key]));
        if let Some((key, _)) = old.filter(|(_, old)| old.config == *config && !config.sourcing) {
            self.step = Step::Showing(key);
            return Ok(());
        }
        let most = [self.machine.config.max_consumers, limits.max_consumers]
            .into_iter()
            .filter(|&most| most > 0)
            .fold(CONSUMERS_MAX, i64::min);
        let is_full = consumers.all.len() as i64 >= CONSUMERS_MAX
            || !config.is_copier() && (consumers.all.len() - consumers.copiers) as i64 >= most;
        let differs = old.is_some_and(|(_, old)| old.config != *config);
        let wildcard_bytes: usize = Filter::new(config.patterns()).wildcards.iter().map(String::len).sum();
        refuse! {
            differs && define.action == Action::Create => 10148, "consumer already exists";
            old.is_none() && define.action == Action::Update => 10149, "consumer does not exist";
            old.is_none() && is_full => codes::CONSUMER_LIMIT, "maximum consumers limit reached";
            consumers.wildcard_bytes + wildcard_bytes > WILDCARD_BYTES_MAX
                => codes::CONSUMER_LIMIT, "the consumers of this stream have too many filters with wildcards";
        }
        // A full stream can still be given a consumer that empties it.
        if turn.common.is_tight && consumers.bytes + 16 * self.first_call().bytes() > 64 << 10 {
            return Err(turn.refusal(self.account(), &self.machine.config.name, SERVER_FULL));
        }
        if self.machine.config.retention == Retention::WorkQueue && !config.is_copier() {
            self.check_worker(config, old.is_none(), turn)?;
        }
        let Some((key, old)) = old else {
            self.step = Step::Placing(define, 0..self.machine.end());
            return Ok(());
        };
        config.succeed(&old.config)?;
        turn.budget.charge(8 * old.progress.pending.len());
        let moves = config.deliver_subject != old.config.deliver_subject;
        let is_bound = moves && turn.reach(old.address(self.account())) != Reach::Nobody;
        refuse! {
            is_bound => 10013, "consumer name already in use";
            old.is_of_group() != config.deliver_subject.starts_with(GROUPS)
                => codes::CONSUMER_INVALID, "a consumer can not be moved into or out of a durable group";
        }
        let definition = Definition { config: config.to_json().to_string(), ..old.definition };
        if config.sourcing {
            return self.reset(
                key,
                Definition { start: old.ack_floor().stream_seq + 1, ..definition },
                conditions,
                turn,
            );
        }
        self.enact(definition, old.is_logged || config.wants_dead_letters(), conditions, turn)
    }

    fn check_worker(&self, config: &ConsumerConfig, is_new: bool, turn: &mut Turn<'_>) -> Result<()> {
        let others = || {
            self.machine
                .consumers
                .all
                .iter()
                .map(|(_, other)| &other.config)
                .filter(|other| other.name != config.name && !other.is_copier())
        };
        let compared = config.patterns().count()
            * others().flat_map(ConsumerConfig::patterns).map(str::len).sum::<usize>();
        turn.budget.charge(self.machine.consumers.all.len() + compared.min(COMPARED_BYTES_MAX) / 32);
        let is_unfiltered = |config: &ConsumerConfig| config.patterns().next().is_none();
        let competes = |other: &ConsumerConfig| {
            is_unfiltered(other)
                || other.patterns().any(|theirs| config.patterns().any(|own| overlap(own, theirs)))
        };
        refuse! {
            is_new && !matches!(config.ack_policy, AckPolicy::Explicit | AckPolicy::FlowControl)
                => 10098, "workqueue stream requires explicit ack";
            is_new && config.deliver_policy != DeliverPolicy::All
                => 10101, "consumer must be deliver all on workqueue stream";
            is_unfiltered(config) && others().next().is_some()
                => 10099, "multiple non-filtered consumers not allowed on workqueue stream";
            compared > COMPARED_BYTES_MAX => codes::CONSUMER_INVALID, "too many filters on workqueue stream";
            others().any(competes) => 10100, "filtered consumer not unique on workqueue stream";
        }
        Ok(())
    }

    /// Finds where a new consumer begins.
    pub fn place(
        &mut self,
        config: &ConsumerConfig,
        range: &mut Range<u64>,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Poll<Result<()>> {
        let (messages, first, end) = (&self.machine.messages, self.machine.first(), self.machine.end());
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
        let is_logged = !(config.mem_storage || config.direct)
            || is_replicated
            || config.wants_dead_letters()
            || self.machine.config.retention != Retention::Limits;
        Poll::Ready(self.enact(
            Definition { config: config.to_json().to_string(), created: turn.clock.unix, start, end },
            is_logged,
            conditions,
            turn,
        ))
    }

    pub(super) fn enact(
        &mut self,
        definition: Definition,
        is_logged: bool,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        if is_logged {
            return self.order(&Command::Define(definition), conditions, turn);
        }
        let key = self.machine.consumers.define(definition, false);
        let config = &self.machine.consumers.all[key].config;
        let relay = self
            .first_call()
            .reply
            .relay(&config.deliver_subject)
            .filter(|_| config.flow_control && config.deliver_group.is_empty());
        if self.first_call().verb != Verb::Pause {
            self.with_consumer(key, |consumer, _| consumer.relay = relay);
        }
        self.defined(key, turn);
        Ok(())
    }

    pub fn defined(&mut self, key: usize, turn: &mut Turn<'_>) {
        if self.first_call().verb == Verb::Pause {
            self.with_consumer(key, |consumer, origin| consumer.advise_pause(origin, turn));
            return self.answer_pause(key, turn);
        }
        let is_new = self.with_consumer(key, |consumer, origin| {
            consumer.prepare_dead_letters(origin, turn);
            consumer.is_held = true;
            consumer.times.looked == 0
        });
        if is_new && self.first_call().verb != Verb::Reset {
            self.announce(&self.machine.consumers.all[key], ("CREATED", "create"), turn);
            self.advise_consumer_leader(key, turn);
        } else {
            self.releases.sweep_anew();
        }
        if self.first_call().verb != Verb::Reset
            && self.machine.consumers.all[key].config.pause_remaining(turn.clock.unix) > 0
        {
            self.with_consumer(key, |consumer, origin| consumer.advise_pause(origin, turn));
        }
        self.step = Step::Showing(key);
    }

    fn announce(&self, consumer: &Consumer, (event, action): (&str, &str), turn: &mut Turn<'_>) {
        let (stream, name) = (&self.machine.config.name, &consumer.config.name);
        let fields = || json!({ "stream": stream, "consumer": name, "action": action });
        turn.advise(
            self.account(),
            format_args!("CONSUMER.{event}.{stream}.{name}"),
            "consumer_action",
            fields,
        );
    }

    fn count(&mut self, key: usize, turn: &mut Turn<'_>) -> Poll<()> {
        self.with_consumer(key, |consumer, origin| consumer.count(origin.messages, &mut turn.budget))
    }

    pub fn show(&mut self, key: usize, turn: &mut Turn<'_>) -> Poll<Value> {
        ready!(self.count(key, turn));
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

    pub fn list(&mut self, page: &Page, turn: &mut Turn<'_>) -> Poll<Value> {
        let consumers = &self.machine.consumers;
        let listed = consumers
            .names
            .iter()
            .filter(|own| consumers.direct == 0 || !consumers.all[*own.1].config.direct);
        let listed = listed.collect::<Vec<_>>().into_iter();
        if self.first_call().verb == Verb::ConsumerNames {
            let (mut answer, names) = page.of(listed.map(|own| own.0), NAMES_A_PAGE, |_| 0);
            answer["consumers"] = json!(names);
            return Poll::Ready(answer);
        }
        let (mut answer, keys) = page
            .of(listed.map(|own| *own.1), INFOS_A_PAGE, |&key| consumers.all[key].definition.config.len());
        for &key in &keys {
            ready!(self.count(key, turn));
        }
        // Those that there are no steps for have looked within the last second.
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

    /// Has a consumer deleted that is not used, in its turn among the calls.
    pub fn expire(&mut self, key: usize) {
        let rest = self.with_consumer(key, |consumer, _| {
            consumer.times.active = None;
            consumer.config.name.clone()
        });
        let (account, stream) = (self.account().to_owned(), String::new());
        self.call(Call {
            account,
            reply: Reply::default(),
            verb: Verb::Dismiss,
            kind: String::new(),
            stream,
            rest,
            payload: Vec::new(),
        });
    }

    pub fn dismiss(&mut self, key: usize, conditions: Conditions, turn: &mut Turn<'_>) -> Result<()> {
        let (consumer, name) = (&self.machine.consumers.all[key], self.first_call().rest.clone());
        if self.first_call().kind.is_empty() && consumer.times.active.is_some() {
            // It has come to be used meanwhile.
            self.take_call();
        } else if consumer.is_logged {
            self.order(&Command::Dismiss(&name), conditions, turn)?;
        } else if let Some(consumer) = self.machine.consumers.remove(&name) {
            self.conclude(Outcome::Dismissed(consumer), turn);
        }
        Ok(())
    }

    pub fn dismissed(&mut self, consumer: &mut Consumer, turn: &mut Turn<'_>) {
        turn.budget.charge(consumer.bytes() / 512);
        while let Some(pull) = consumer.pulls.pop() {
            pull.end(&Status::CONSUMER_DELETED, self.account(), turn);
        }
        if !self.machine.is_deleted || self.cluster.as_ref().is_none_or(|own| own.announces_deletion) {
            self.announce(consumer, ("DELETED", "delete"), turn);
        }
        self.releases.sweep_anew();
    }
}
