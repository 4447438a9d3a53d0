//! Keeps a durable group's table of members in line with the reports of their shards.
//!
//! Each report lists what its member holds. That tells a new leader whose slots are taken, and reveals lost
//! deliveries and acknowledgements. A member whose reports stop is given up.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::task::{Poll, ready};

use super::delivery::StreamView;
use super::dispatch::Dispatch;
use super::job_failures::Failure;
use super::members::{Hold, node_of, notify};
use super::state::Consumer;
use crate::base::group_protocol::{
    GroupRequest, MemberNotice, MemberReport, Presence, REPORTED_MAX, is_same_consumer, new_tenure,
};
use crate::base::time::SECOND;
use crate::context::input::Input;
use crate::context::turn::Turn;

/// Sweeps are a second apart. Counting them instead of time keeps a stalled leader from dropping its members.
const SILENT_SWEEPS_MAX: u8 = 5;
/// The sweeps after which a job that no member has claimed is delivered again.
pub(super) const ORPHAN_SWEEPS: u8 = 4;

/// All groups sweep at the same time, so that an idle shard wakes only once.
fn next_sweep(now: u64) -> u64 {
    (now / SECOND + 1) * SECOND
}

impl Consumer {
    pub(super) fn group(&mut self) -> &mut Dispatch {
        self.dispatch.as_deref_mut().expect("the consumer chooses its members")
    }

    /// Starts or stops choosing members, and returns whether the consumer does. If the host reports no
    /// members, jobs go to the deliver subject instead.
    pub(super) fn update_dispatch(&mut self, origin: &StreamView<'_>, turn: &mut Turn<'_>) -> bool {
        let is_wanted = self.config.is_group_of(origin.name) && turn.host.reports_members();
        if !is_wanted {
            self.dispatch = None;
            return false;
        }
        if self.dispatch.is_none() {
            self.start_dispatch(turn);
        }
        self.update_tasks(origin, turn);
        true
    }

    #[cold]
    fn start_dispatch(&mut self, turn: &mut Turn<'_>) {
        let mut dispatch = Dispatch {
            tenure: new_tenure(self.definition.created, turn.random()),
            sweep_at: next_sweep(turn.clock.now),
            ..Dispatch::default()
        };
        dispatch.members.configure(self.config.group_options());
        turn.budget.charge(self.progress.pending.len());
        for (sequence, pending) in self.progress.pending.iter() {
            if pending.death.is_none() && pending.not_before == 0 && !self.is_queued_or_unsent(sequence) {
                dispatch.orphans.insert(sequence);
            }
        }
        // No connection outlives the restart of a standalone server.
        let sweeps = if turn.common.network.is_enabled { ORPHAN_SWEEPS } else { 0 };
        dispatch.orphan_sweeps = (!self.lanes().has_pushed).then_some(sweeps);
        dispatch.keyless_sweeps = dispatch.orphan_sweeps;
        self.dispatch = Some(Box::new(dispatch));
    }

    /// Sends the members on to the next leader.
    pub(super) fn resign(&mut self, account: &str, turn: &mut Turn<'_>) {
        for (_, member) in self.dispatch.take().iter().flat_map(|dispatch| &dispatch.members.all) {
            notify(&member.inbox, &MemberNotice::Resigned, account, turn);
        }
    }

    /// Handles a [`GroupRequest`].
    pub fn on_group_request(&mut self, input: Input<'_>, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) {
        if !turn.is_internal(input.client) || !self.update_dispatch(origin, turn) {
            return;
        }
        match postcard::from_bytes(input.payload) {
            // A node of version 0.6.0 lets a member without the option `task` join a queue of tasks.
            Ok(GroupRequest::Member(_)) if self.tasks().is_some() => {}
            Ok(GroupRequest::Member(report)) => self.on_report(&report, None, input, origin, turn),
            Ok(GroupRequest::Worker(report, name)) => {
                self.on_report(&report, Some(name), input, origin, turn);
            }
            Ok(GroupRequest::Outcome { sequence, ticket, answer }) => {
                self.on_store_answer(sequence, ticket, answer, origin, turn);
            }
            Err(_) => {}
        }
    }

    fn on_report(
        &mut self,
        report: &MemberReport,
        worker: Option<String>,
        input: Input<'_>,
        origin: &StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        if report.until.is_some_and(|until| until <= report.from) {
            return;
        }
        let wait = self.config.wait(1);
        let group = self.group();
        let id = (node_of(input.client, turn), input.client.requester.shard, report.number);
        let mut inbox = input.reply();
        inbox.client.requester.correlation_id = group.tenure;
        if let Some(ingress) = &mut inbox.client.ingress {
            ingress.interest_due = 0;
        }
        let known = group.members.find(id);
        let is_closed = report.presence.is_closed();
        if report.tenure != group.tenure && !is_closed {
            if let Some(key) = known {
                group.members.change(key, |member| member.is_listed = false);
            }
            return notify(&inbox, &MemberNotice::RollCall, origin.account, turn);
        }
        if !is_same_consumer(report.tenure, group.tenure) {
            return notify(&inbox, &MemberNotice::Dismissed, origin.account, turn);
        }
        let key = known.unwrap_or_else(|| group.members.insert(id, inbox.clone(), report.connection));
        if let Some(name) = worker {
            group.members.on_worker_report(key, &name, origin.account, turn);
        }
        group.members.forget_silent_stops(key, turn.clock.now.saturating_sub(wait));
        let stale = self.claim_jobs(key, report, turn);
        self.recall_jobs(key, report, turn);
        if is_closed && report.until.is_none() {
            self.remove_member(key, Some(report.presence), origin, turn);
            return notify(&inbox, &MemberNotice::Dismissed, origin.account, turn);
        }
        let node_changes = turn.common.network.view.changes(id.0);
        let group = self.group();
        // After a cut, the delayed reports of a member that was given up cross its delayed jobs. Only a
        // report that follows a later mark lists all that the member holds.
        let is_complete = report.mark >= group.given_up_serial
            && (report.from == 0 || group.members.all[key].next_page == Some(report.from));
        if let Some(tasks) = group.tasks.as_mut().filter(|_| !group.members.all[key].is_listed) {
            tasks.refusals.offer_from = Some(0);
        }
        group.members.change(key, |member| {
            member.presence = report.presence;
            member.slots = report.slots;
            member.is_listed |= report.until.is_none() && is_complete;
            member.next_page = report.until.filter(|_| is_complete);
            member.node_changes = node_changes;
            member.silent_sweeps = 0;
        });
        notify(&inbox, &MemberNotice::Mark { serial: group.serial, stale }, origin.account, turn);
        if report.until.is_none() && !group.members.all[key].is_listed {
            notify(&inbox, &MemberNotice::Resigned, origin.account, turn);
        }
    }

    /// Records the reported jobs of a member that is not listed yet. Returns those of a listed member that
    /// are no longer its own.
    fn claim_jobs(&mut self, key: usize, report: &MemberReport, turn: &mut Turn<'_>) -> Vec<(u64, u64)> {
        let mut stale = Vec::new();
        turn.budget.charge(8 + 2 * report.held.len());
        for &(sequence, deliveries) in report.held.iter().take(REPORTED_MAX) {
            let logged = self.progress.pending.get(&sequence).map(|pending| pending.deliveries);
            let group = self.group();
            let member = &group.members.all[key];
            // A delayed report may have named an earlier delivery.
            if !member.is_listed
                && member.held.get(&sequence).is_some_and(|hold| hold.deliveries < deliveries)
            {
                group.members.release_stray(key, sequence);
            }
            let member = &group.members.all[key];
            if member.held.contains_key(&sequence) || member.stopping.contains_key(&(sequence, deliveries)) {
                continue;
            }
            let hold = Hold {
                deliveries,
                serial: 0,
                since: turn.clock.now,
                stored_at: None,
                sent_at: 0,
                may_want_outcome: true,
            };
            if member.is_listed {
                stale.push((sequence, deliveries));
            } else if logged.is_some_and(|logged| logged <= deliveries) && group.orphans.remove(sequence) {
                group.members.assign(key, sequence, hold);
                self.raise_deliveries(sequence, deliveries);
            } else {
                group.members.add_stray(key, sequence, hold);
            }
        }
        stale
    }

    /// Takes back the jobs that the member should have reported. It has not received them, or their
    /// acknowledgements were lost, so the attempts do not count. Also ends the strays that have timed out.
    fn recall_jobs(&mut self, key: usize, report: &MemberReport, turn: &mut Turn<'_>) {
        let now = turn.clock.now;
        let wait = self.config.wait(1);
        let members = &self.group().members;
        let mark = if report.presence.is_closed() { u64::MAX } else { report.mark };
        let mut recalled = Vec::new();
        let covered = (Included(report.from), report.until.map_or(Unbounded, Excluded));
        for (&sequence, hold) in members.all[key].held.range(covered) {
            turn.budget.charge(2);
            let is_reported = report.held.binary_search_by_key(&sequence, |&(held, _)| held).is_ok();
            let is_overdue_stray = now - hold.since > wait && members.holders.get(&sequence) != Some(&key);
            if !is_reported && hold.serial <= mark || is_overdue_stray {
                recalled.push(sequence);
            }
        }
        for sequence in recalled {
            if !self.group().members.release_stray(key, sequence) {
                self.recall(sequence);
            }
        }
    }

    /// Removes a member after its `last` report, or without one. Unless that says `Closed`, the member may
    /// still be working on its jobs.
    fn remove_member(
        &mut self,
        key: usize,
        last: Option<Presence>,
        origin: &StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        let is_closed = last.is_some();
        while let Some((&sequence, _)) = self.group().members.all[key].held.first_key_value() {
            turn.budget.charge(8);
            let keeps_job = !is_closed && (self.lanes().has_key(sequence) || self.limits_concurrency());
            let group = self.group();
            if group.members.release_stray(key, sequence) {
                continue;
            }
            if keeps_job {
                group.members.release(sequence);
                group.orphans.insert(sequence);
                group.orphan_sweeps = group.orphan_sweeps.and(Some(ORPHAN_SWEEPS));
            } else if last != Some(Presence::Closed) && group.tasks.is_some() {
                self.await_claim(sequence, turn.clock.now);
            } else {
                self.fail(sequence, Failure::MemberGone, origin, turn);
            }
        }
        let group = self.group();
        group.members.remove(key);
        if !is_closed {
            group.given_up_serial = group.serial;
        }
    }

    /// Gives up the members that are silent or whose node is down, and the jobs that nobody has claimed.
    pub(super) fn sweep_members(&mut self, origin: &StreamView<'_>, turn: &mut Turn<'_>) -> Poll<()> {
        let is_ordered = self.is_ordered();
        while self.group().sweep_at <= turn.clock.now {
            ready!(turn.budget.take(1));
            let group = self.group();
            let key = group.sweep_from;
            let network = &turn.common.network;
            group.sweep_from += 1;
            if let Some(member) = group.members.all.get_mut(key) {
                member.silent_sweeps += 1;
                if member.silent_sweeps > SILENT_SWEEPS_MAX || network.view.is_down(member.id.0) {
                    self.remove_member(key, None, origin, turn);
                }
            } else if key >= group.members.all.capacity() {
                group.sweep_from = 0;
                group.sweep_at = next_sweep(turn.clock.now);
                // A member behind a cut may hold an orphan, and its key must not get a second delivery.
                let is_cut_off = is_ordered && network.reachable_peers().len() + 1 < network.view.nodes.len();
                let count_down = |left: u8| if is_cut_off { ORPHAN_SWEEPS } else { left.saturating_sub(1) };
                group.orphan_sweeps = group.orphan_sweeps.map(count_down);
                group.keyless_sweeps = group.keyless_sweeps.map(|left| left.saturating_sub(1));
                group.orphans_from = 0;
                if let Some(tasks) = &mut group.tasks {
                    tasks.roll_call_sweeps = tasks.roll_call_sweeps.saturating_sub(1);
                    if self.config.lacks_task_options()
                        && let Some(capability) = origin.config.task_capability()
                    {
                        turn.host.prepare_task_queue(origin.account, capability);
                    }
                }
            }
        }
        while self.lanes().is_indexed() && self.group().keyless_sweeps == Some(0) {
            ready!(turn.budget.take(8));
            let group = self.group();
            let Some(sequence) = group.orphans.at_least(group.keyless_from) else {
                group.keyless_sweeps = None;
                break;
            };
            group.keyless_from = sequence + 1;
            if !self.lanes().has_key(sequence) && !self.is_attended(sequence) {
                self.fail(sequence, Failure::MemberGone, origin, turn);
            }
        }
        while self.group().orphan_sweeps == Some(0) {
            let group = self.group();
            let Some(sequence) = group.orphans.at_least(group.orphans_from) else { break };
            ready!(turn.budget.take(8));
            group.orphans_from = sequence + 1;
            if !self.is_attended(sequence) {
                self.fail(sequence, Failure::MemberGone, origin, turn);
            }
        }
        Poll::Ready(())
    }
}
