//! Pauses, unpins and resets consumers, and completes the consumer requests of mirrors and sources.

use super::conditions::Conditions;
use super::queued_call::Step;
use super::state::Stream;
use super::tenant_limits::TenantChange;
use crate::api::consumer_control::{Control, Pause, Reset, STREAM_IDENTITY, Unpin};
use crate::api::requests::{Call, Define};
use crate::api::subjects::{Verb, first};
use crate::base::codes;
use crate::base::error::{Error, Result, refuse};
use crate::base::headers::{put, put_headers};
use crate::base::json::{self, without_empty};
use crate::base::time::Time;
use crate::config::consumer::DeliverPolicy;
use crate::config::stream::Retention;
use crate::consumer::state::Definition;
use crate::context::content::Content;
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use crate::machine::command::Command;
use serde_json::{Value, json};
use std::task::{Poll, ready};

impl Stream {
    pub fn control_consumer(
        &mut self,
        key: usize,
        control: Control,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        let consumer = &self.machine.consumers.all[key];
        turn.budget.charge(json::steps(consumer.definition.config.len()));
        match control {
            Control::Pause(Pause { pause_until }) => {
                let mut config = consumer.config.clone();
                if !self.first_call().kind.is_empty() {
                    config.set_pause(pause_until);
                } else if let remaining @ 1.. = consumer.pause_remaining(turn.clock.unix) {
                    config.set_pause(Some(Time(turn.clock.unix + remaining)));
                }
                for tenant in consumer.tasks().into_iter().flat_map(|tasks| tasks.deleted_tenants.keys()) {
                    config.remove_tenant_limits(tenant);
                }
                let definition = Definition { config: config.to_json().to_string(), ..consumer.definition };
                if config == consumer.config {
                    self.answer_pause(key, turn);
                } else {
                    self.install_definition(definition, consumer.is_logged, conditions, turn)?;
                }
            }
            Control::Unpin(Unpin { group }) => {
                refuse! {
                    !consumer.config.priority_groups.contains(&group)
                        => 10160, "Provided priority group does not exist for this consumer";
                }
                self.with_consumer(key, |consumer, origin| consumer.unpin(&group, "admin", origin, turn));
                self.machine.consumers.scheduler.wake(key);
                self.answer(Ok(json!({})), turn);
            }
            Control::Reset(Reset { seq, .. }) => self.calls[0].step = Step::Resetting(key, seq),
        }
        Ok(())
    }

    /// Queues an internal call that logs the pause that a task's handler has requested, and removes the
    /// limits of deleted tenants.
    pub(super) fn log_requested_pause(&mut self, key: usize) {
        self.call(Call {
            account: self.account().to_owned(),
            reply: Reply::default(),
            verb: Verb::Pause,
            kind: String::new(),
            stream: String::new(),
            rest: self.machine.consumers.all[key].config.name.clone(),
            payload: b"{}".to_vec(),
        });
    }

    pub(super) fn answer_pause(&mut self, key: usize, turn: &mut Turn<'_>) {
        let consumer = &self.machine.consumers.all[key];
        let mut answer = consumer.pause_info(turn.clock.unix);
        answer["pause_remaining"] = consumer.config.pause_remaining(turn.clock.unix).into();
        self.answer(Ok(without_empty(answer, "paused")), turn);
    }

    /// Resets a consumer to `sequence` if its deliver policy allows that. Sequence 0 stands for the first
    /// unacknowledged message.
    pub fn reset_to(
        &mut self,
        key: usize,
        sequence: u64,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Poll<Result<()>> {
        let consumer = &self.machine.consumers.all[key];
        let (sequence_min, reason) = match consumer.config.deliver_policy {
            DeliverPolicy::All => (0, ""),
            DeliverPolicy::ByStartSequence => (consumer.config.opt_start_seq, "below start seq"),
            DeliverPolicy::ByStartTime => {
                let since = self.machine.messages.since(consumer.config.opt_start_time.unwrap_or_default().0);
                (ready!(since).unwrap_or(self.machine.end()), "below start time")
            }
            _ => (u64::MAX, "not allowed"),
        };
        Error::new(codes::INVALID_RESET, format!("invalid reset: {reason}"))
            .when((1..sequence_min).contains(&sequence))?;
        let start = if sequence == 0 { consumer.ack_floor().stream_seq + 1 } else { sequence };
        // The ids of dead letters contain this time, and a failure after a reset is not a duplicate.
        let created = consumer.definition.created.saturating_add(consumer.has_dead_letters().into());
        Poll::Ready(self.reset_consumer(
            key,
            Definition { start, created, ..consumer.definition.clone() },
            conditions,
            turn,
        ))
    }

    /// Resets a consumer. Its working copy restarts at once, so that all progress logged after the command
    /// builds on the reset.
    pub(super) fn reset_consumer(
        &mut self,
        key: usize,
        definition: Definition,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        let consumer = &self.machine.consumers.all[key];
        let start = definition.start;
        turn.budget.charge(consumer.bytes() / 512);
        if consumer.is_logged {
            self.propose_for_call(&Command::Reset(definition), conditions, turn)?;
        } else {
            self.machine.consumers.reset(definition, false);
            self.calls[0].step = Step::ConsumerInfo(key);
        }
        self.with_consumer(key, |consumer, _| consumer.restart(start));
        Ok(())
    }

    /// The stream's creation time in hexadecimal, which distinguishes it from a recreated stream.
    fn identity(&self) -> String {
        format!("{:x}", self.machine.birth.created)
    }

    /// Fills in the parts of a request that depend on this stream and on the consumer's earlier
    /// configuration. Returns what it changes outside that.
    pub(super) fn complete_definition(
        &mut self,
        define: &mut Define,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Result<Option<TenantChange>> {
        let Define { config, identity, .. } = define;
        let actual = self.identity();
        refuse! {
            config.feeds_mirror_or_source() && !identity.is_empty() && *identity != actual
                => codes::STREAM_IDENTITY, "consumer's stream identity does not match: {actual}";
        }
        if config.name.is_empty() {
            config.name = turn.random_name(8);
        } else if config.direct && config.sourcing {
            match self.machine.config.retention {
                // A source requests the same name each time, and its previous consumer may still exist.
                Retention::Limits => config.name = format!("{}-{}", config.name, turn.random_name(8)),
                _ => config.make_reliable(),
            }
        }
        let mut change = None;
        if let Some(key) = self.machine.consumers.find(&config.name) {
            let mut patch = None;
            if self.machine.consumers.all[key].config.delivers_tasks() {
                patch = config.take_queue_patch()?;
            }
            if let Some(patch) = &mut patch {
                self.refuse_late_limits(patch, conditions, turn)?;
                change = self.divert_tenant_limits(key, patch, turn)?;
            }
            let old = &self.machine.consumers.all[key].config;
            config.pause_until = old.pause_until;
            if old.delivers_tasks() {
                config.complete_queue_update(old, patch, turn.clock.unix)?;
            }
            if config.sourcing && !config.durable_name.is_empty() {
                config.deliver_policy = old.deliver_policy;
                config.opt_start_seq = old.opt_start_seq;
                config.opt_start_time = old.opt_start_time;
            }
        }
        Ok(change)
    }

    /// Replies to a consumer create or reset. Mirrors and sources also get the stream's identity in a header.
    pub fn answer_definition(&mut self, call: &Call, result: Result<Value>, turn: &mut Turn<'_>) {
        let consumers = &mut self.machine.consumers;
        // A reset that could not be logged has left its consumer held.
        if let Some(key) = consumers.find(first(&call.rest).0) {
            consumers.all[key].is_held = false;
            consumers.scheduler.wake(key);
        }
        let has_identity = |info: &Value| match call.verb {
            Verb::Reset => {
                json::parse(&call.payload, false).is_ok_and(|reset: Reset| reset.identity.is_some())
            }
            _ => info["config"]["direct"] == true || info["config"]["sourcing"] == true,
        };
        if !result.as_ref().is_ok_and(has_identity) {
            return call.answer(result, turn);
        }
        let answer = call.count_and_build_response(result, turn);
        turn.budget.charge(json::steps(call.payload.len()));
        turn.compose(call.address(), b"", Content::response(&answer), |out| {
            put_headers(out, b"", format_args!("{STREAM_IDENTITY}: {}", self.identity()));
            let header_bytes = out.len();
            put(out, format_args!("{answer}"));
            header_bytes
        });
    }
}
