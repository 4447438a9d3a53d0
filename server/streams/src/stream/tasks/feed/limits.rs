//! Reads the limits that tenants have in bookmarks, and tells the ledger the limits that it enforces.

use std::task::{Poll, ready};

use super::reporter::Reporter;
use crate::base::task_relay::{QueueLimits, Report};
use crate::consumer::job_headers::tenant_of;
use crate::consumer::state::Consumer;
use crate::consumer::task_limits::Limiter;
use crate::machine::state::Machine;
use crate::stream::tasks::site::Site;

fn change<R>(machine: &mut Machine, consumer: usize, change: impl FnOnce(&mut Limiter) -> R) -> R {
    machine
        .consumers
        .change(consumer, |consumer| change(&mut consumer.tasks_mut().expect("the feed is current").limiter))
}

fn limiter(machine: &Machine, consumer: usize) -> &Limiter {
    &machine.consumers.all[consumer].tasks().expect("the feed is current").limiter
}

pub fn are_read(machine: &Machine, consumer: usize) -> bool {
    limiter(machine, consumer).unread_from.is_none()
}

pub fn read(consumer: usize, site: &mut Site<'_, '_>) -> Poll<()> {
    while let Some(first) = &limiter(site.machine, consumer).unread_from
        && let Some((name, limits)) = { site.machine.tenant_limits_from(first).next() }
    {
        // An encoded name has no character below `!`, so this skips no tenant.
        let (tenant, next) = (tenant_of(name.as_bytes()), compact_str::format_compact!("{name}!"));
        change(site.machine, consumer, |limiter| {
            limiter.load(tenant, &limits);
            limiter.unread_from = Some(next);
        });
        ready!(site.turn.budget.take(16));
    }
    site.machine.consumers.change(consumer, Consumer::on_limits_read);
    site.machine.consumers.scheduler.wake(consumer);
    Poll::Ready(())
}

/// Call this while there is no session. The next one reports all limits.
pub fn forget_changes(machine: &mut Machine, consumer: usize) {
    change(machine, consumer, |limiter| limiter.unreported.clear());
}

pub fn report(reporter: &mut Reporter, consumer: usize, site: &mut Site<'_, '_>) -> Poll<()> {
    ready!(report_tenants(reporter, consumer, site));
    let config = &site.machine.config;
    let limits = QueueLimits {
        jobs_max: config.max_msgs as u64,
        tenant_tasks: Default::default(),
        job_bytes_max: config.max_msg_size as u64,
        is_full: config.sealed
            || site.conditions.is_node_full
            || site.machine.messages.bytes >= config.max_bytes as u64,
    };
    let limiter = limiter(site.machine, consumer);
    if reporter.limits.as_ref().is_some_and(|(last, version)| *last == limits && *version == limiter.version)
    {
        return Poll::Ready(());
    }
    let tenant_tasks = limiter.limits.tenant_tasks.clone();
    site.turn.budget.charge(tenant_tasks.len());
    reporter.session.push(Report::Limits(QueueLimits { tenant_tasks, ..limits }), 0);
    reporter.limits = Some((limits, limiter.version));
    Poll::Ready(())
}

/// Reports the limits in bookmarks: all at the start of a session, and then those that change.
fn report_tenants(reporter: &mut Reporter, consumer: usize, site: &mut Site<'_, '_>) -> Poll<()> {
    while reporter.next_tenant.is_some() || !limiter(site.machine, consumer).unreported.is_empty() {
        if !reporter.session.has_room() {
            return Poll::Pending;
        }
        let next = match reporter.next_tenant {
            Some(first) => {
                let next = limiter(site.machine, consumer).stored_from(first);
                reporter.next_tenant = next.and_then(|(tenant, _)| tenant.checked_add(1));
                next.filter(|&(_, tasks)| tasks > 0)
            }
            None => change(site.machine, consumer, |limiter| limiter.unreported.pop_first()),
        };
        if let Some((tenant, tasks)) = next {
            reporter.session.push(Report::TenantTasks(tenant, tasks), 0);
        }
        ready!(site.turn.budget.take(4));
    }
    Poll::Ready(())
}
