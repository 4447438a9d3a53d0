//! Publishes runs: decides which messages can be delivered together, and how many the budget allows.

use super::Bus;
use super::fan_out::FanOut;
use super::publish::is_late_fan_out;
use super::requests::Requests;
use super::sinks::Sinks;
use crate::base::ids::AccountId;
use crate::budget::steps::{MEMBERS_PER_STEP, RUN_STEPS};
use crate::delivery::run::{COMMON_BYTES_MIN, Form, Run};
use crate::event::turn::Turn;
use crate::message::{Message, Publication};
use crate::metrics::subject_counts::SubjectKey;
use crate::router::subjects::SubjectId;
use crate::router::{MatchSet, Size};
use ringbolt_protocol::command::SubjectRef;
use ringbolt_protocol::swar;

/// Fewer messages are cheaper one by one.
pub const MIXED_MESSAGES_MIN: usize = 3;
/// After a search for a run has failed, so many messages are published singly.
pub const SINGLES_AFTER_MISS: usize = 64;
/// The subscriptions that are examined before a scan.
const PREVIEWED_TARGETS_MAX: usize = 8;

/// Follows the subjects of a mixed run for as long as they have the recipients of the first.
pub struct Recipients<'i> {
    account: AccountId,
    /// The id and stamp of the first subject. Further lookups may reuse the id, unless it is interned.
    first: (SubjectId, u64),
    first_text: Option<&'i [u8]>,
    last: Option<SubjectRef<'i>>,
    comparison_steps: usize,
    pub is_empty: bool,
    /// The last reply subject that was validated.
    pub checked_reply: Option<&'i [u8]>,
}

impl<'i> Recipients<'i> {
    /// An interned subject stands for that of `common`.
    pub fn new(common: &Publication<'_>) -> Recipients<'i> {
        Recipients {
            account: common.account,
            first: (common.subject, 0),
            first_text: None,
            last: None,
            comparison_steps: 0,
            is_empty: true,
            checked_reply: None,
        }
    }

    #[inline(always)]
    pub fn is_last(&self, subject: SubjectRef<'_>) -> bool {
        match (self.last, subject) {
            (Some(SubjectRef::Literal(last)), SubjectRef::Literal(text)) => swar::same(last, text),
            (last, _) => last.is_some(),
        }
    }

    /// The id of the next subject, unless it ends the run.
    #[inline]
    pub fn follow(
        &mut self,
        subject: SubjectRef<'i>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<SubjectId> {
        let namespace = bus.accounts.namespace(self.account);
        let text = if let SubjectRef::Literal(text) = subject { Some(text) } else { None };
        let id = match text {
            Some(text) => namespace.subjects.resolve_relaxed(text)?,
            None => self.first.0,
        };
        let (name, _, match_set) = namespace.match_set(id);
        turn.charge(match_set.walk_steps() + self.comparison_steps);
        if bus.requests.tracks(self.account, name) {
            return None;
        }
        if self.last.replace(subject).is_none() {
            self.comparison_steps = match_set.comparison_steps();
            self.is_empty = match_set.is_empty();
            let subscriptions = &bus.sinks.delivery.subscriptions;
            // Spares the scan that the delivery would refuse afterwards.
            let is_checked = match_set
                .plain
                .iter()
                .take(PREVIEWED_TARGETS_MAX)
                .any(|target| subscriptions.at(target.subscription).needs_check());
            if is_checked || !match_set.by_receiver && !bus.sinks.may_deal(self.account, match_set) {
                return None;
            }
            self.first = (id, namespace.subjects.stamp(id));
            self.first_text = text;
        }
        namespace.subjects.continues(id, self.first).then_some(id)
    }

    pub fn first_subject(&self, bus: &mut Bus) -> SubjectId {
        let Some(text) = self.first_text else { return self.first.0 };
        bus.accounts.namespace(self.account).subjects.resolve_relaxed(text).expect("it was resolved before")
    }
}

impl Bus {
    /// The most input that one run takes.
    #[inline]
    pub fn run_bytes_max(&self) -> usize {
        self.sinks.delivery.turns.of(self.limits().outbox_segment_bytes / 2)
    }

    /// Whether to scan for a run. After a refusal the match set is checked first, or each message to a stream
    /// would scan all that follow it.
    #[inline]
    pub fn may_take_run(&mut self, account: AccountId, subject: SubjectId) -> bool {
        !self.refuses_runs || self.takes_runs_again(account, subject)
    }

    #[inline(never)]
    fn takes_runs_again(&mut self, account: AccountId, subject: SubjectId) -> bool {
        let (subject, _, match_set) = self.accounts.namespace(account).match_set(subject);
        let singles_left = match_set.singles_left.get();
        match_set.singles_left.set(singles_left.saturating_sub(1));
        self.refuses_runs =
            singles_left > 0 || refuses_runs(match_set, (account, subject), &self.requests, &self.sinks);
        !self.refuses_runs
    }

    /// Delivers as much of a run as the budget allows and returns that prefix. If the prefix is empty, the
    /// caller publishes the messages individually.
    pub fn publish_run<'r>(
        &mut self,
        common: &Publication<'_>,
        run: Run<'r>,
        turn: &mut Turn<'_>,
    ) -> Run<'r> {
        debug_assert!(
            common.header_bytes == 0 && common.reply.is_none(),
            "messages share no headers or reply"
        );
        debug_assert!(run.messages() > 0, "empty run");
        let (subject, subject_hash, match_set) =
            self.accounts.namespace(common.account).match_set(common.subject);
        if refuses_runs(match_set, (common.account, subject), &self.requests, &self.sinks)
            || !self.fan_outs.is_empty() && self.fan_outs.has_queued(common.publisher)
        {
            self.refuses_runs = true;
            return run.first(0);
        }
        let message = Message { subject, publication: common };
        if !match_set.groups.is_empty() {
            // A member's share would lose the timestamps of joined batches.
            if matches!(run.form(), Form::Batches) {
                return run.first(0);
            }
            if !self.sinks.can_deal(match_set, &run, &message, turn) {
                match_set.singles_left.set(run.messages().try_into().unwrap_or(u16::MAX));
                self.refuses_runs = true;
                return run.first(0);
            }
        }
        let steps = turn.left().max(self.sinks.delivery.turns.of(RUN_STEPS) as i64);
        let run = self.sinks.fit_run(match_set, run, &message, (steps, turn.left()), turn);
        if run.messages() > 0 {
            let sinks = &mut self.sinks;
            FanOut { sinks, subject_hash, hops: 0, foreign: false }.run(match_set, &run, &message, turn);
            if run.form().is_mixed() {
                self.sample_each(common, &run);
            } else if self.traffic.sampler.is_due(run.messages()) {
                self.sample_subject(common, run.payload_bytes as u64 / run.messages());
            }
        }
        run
    }

    #[inline(never)]
    fn sample_each(&mut self, common: &Publication<'_>, run: &Run<'_>) {
        for &span in run.spans() {
            if !self.traffic.sampler.is_due(1) {
                continue;
            }
            let bytes = u64::from(span.end - span.payload);
            match run.subject_at(span) {
                SubjectRef::Interned(_) => self.sample_subject(common, bytes),
                SubjectRef::Literal(text) => {
                    self.traffic
                        .sample(&SubjectKey::new(common.account.0, &String::from_utf8_lossy(text)), bytes);
                }
            }
        }
    }
}

impl Sinks {
    /// Returns the prefix of a run that plain subscriptions can get together, and charges for it. The limits
    /// are the steps for copies and those for long ids.
    #[inline]
    pub(super) fn fit_run<'r>(
        &mut self,
        match_set: &MatchSet,
        mut run: Run<'r>,
        common: &Message<'_>,
        (steps, id_steps): (i64, i64),
        turn: &mut Turn<'_>,
    ) -> Run<'r> {
        let mut steps_each = 1;
        if self.delivery.has_long_ids {
            let steps_of_ids;
            (run, steps_of_ids) = self.delivery.within_long_ids(&match_set.plain, run, id_steps);
            steps_each += steps_of_ids;
        }
        if match_set.is_costly() {
            // Under memory pressure each receiver is checked per message, and a large message shares its
            // encoding only when published alone.
            let is_large = run.payload_bytes >= COMMON_BYTES_MIN * run.messages() as usize;
            if is_large && match_set.has_many_alike() && self.delivery.pressure.is_throttling()
                || is_late_fan_out(match_set, Size::default(), self)
                || self.delivery.is_large_fan_out(match_set, Size::default(), turn)
            {
                return run.first(0);
            }
            run = self.delivery.fit_run(match_set, run, common, steps);
        }
        if run.form().is_mixed() {
            turn.charge(match_set.plain.len() / MEMBERS_PER_STEP);
            // Single messages pay for the fresh memory that they fill.
            let is_filling = match_set.has_many_plain() && self.delivery.pool.is_compact();
            if is_filling || !self.delivery.take_all(&match_set.plain, &run, common) {
                return run.first(0);
            }
        }
        if match_set.is_costly() {
            turn.charge(match_set.steps(run.bytes_to(common.subject)));
        }
        turn.charge(run.messages() as usize * steps_each);
        run
    }
}

/// Whether messages must be published individually.
#[inline]
fn refuses_runs(
    match_set: &MatchSet,
    (account, subject): (AccountId, &str),
    requests: &Requests,
    sinks: &Sinks,
) -> bool {
    // A run enters a mesh link whole, so the runs of many publishers would overflow it.
    let is_jammed = !match_set.remote.is_empty() && sinks.mesh.is_any_half_full(match_set.remote)
        || match_set.peers.all().iter().any(|peer| sinks.mesh.is_half_full(peer.link.id.shard));
    is_jammed
        || match_set.has_rules()
        || !(match_set.by_receiver || sinks.may_deal(account, match_set))
        || requests.tracks(account, subject)
}
