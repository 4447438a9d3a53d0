//! `ringbolt task delete` and `delete-tenant`.

use crate::failure::{Failure, Result, Status};
use crate::input::duration;
use crate::output::Output;
use crate::task_selection::{Selectors, counted, print_changes_with, print_plan};
use clap::Args;
use ringbolt_client::Error;
use ringbolt_client::tasks::{Deletion, Filter, State, Task, Tasks};
use ringbolt_protocol::tasks::headers::CANCEL;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::time::Duration;

#[derive(Args)]
pub struct Delete {
    /// The ids of the tasks [default: all tasks that the flags select]
    #[arg(value_name = "ID")]
    #[arg(conflicts_with_all = ["state", "tenant", "parent", "id_prefix", "error", "since", "dry_run"])]
    ids: Vec<String>,
    /// Delete every task of the capability. Without it, --capability only says where the ids are
    #[arg(long, requires = "capability", conflicts_with = "ids")]
    all: bool,
    #[command(flatten)]
    selectors: Selectors,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Args)]
pub struct DeleteTenant {
    /// The tenant
    name: String,
    /// Only in this capability
    #[arg(long)]
    capability: Option<String>,
    /// Succeed although other regions can have tasks of this tenant
    #[arg(long)]
    this_region: bool,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Args)]
struct Flags {
    /// Cancel unfinished tasks first, instead of refusing them
    #[arg(long)]
    cancel: bool,
    /// Then overwrite all deleted data of the account on every node, which takes seconds to minutes
    #[arg(long)]
    erase: bool,
    /// Stop waiting for a task or the tenant after this long; the server may go on
    /// [default: after 5m without progress]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    within: Option<Duration>,
    /// List and count the selected tasks, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Flags {
    fn options(&self) -> Deletion {
        let mut options = Deletion::new().cancel(self.cancel).erase(self.erase);
        options.timeout = self.within;
        options
    }
}

impl Delete {
    pub async fn run(self, tasks: &Tasks, out: Output) -> Result {
        if self.ids.is_empty() {
            let filter = self.selectors.required_filter()?;
            // In `task delete $ID --capability NAME`, the shell drops an empty variable.
            if let Some(name) = filter.capability.as_ref().filter(|_| !self.all)
                && filter == Filter::new().capability(name)
            {
                let advice = format!("give a task's id, or --all to delete every task of {name:?}");
                return Err(Status::Usage.because(advice));
            }
            if self.flags.dry_run {
                return print_plan("delete", with_descendants, &tasks.deletable(&filter).await?, out);
            }
            let mut changes = tasks.delete_all(&filter, &self.flags.options()).await?;
            changes.refused = changes.refused.into_iter().map(|(id, error)| (id, with_flag(error))).collect();
            let erased = self.flags.erase.then_some(&*changes.unreachable);
            let print = |counts, text| print_summary(counts, text, erased, out);
            print_changes_with("Deleted", with_descendants, &changes, out, print)?;
            return check_reach(&changes.unreachable, &[]);
        }
        // An invalid id is refused before anything is gone.
        let open = |id: &String| tasks.task(id, self.selectors.capability.as_deref());
        let mut named: Vec<_> = self.ids.iter().map(open).collect::<ringbolt_client::Result<_>>()?;
        if self.flags.options().cancel && named.len() > 1 {
            named = unstarted_first(named).await;
        }
        self.delete_named(&named, tasks, out).await
    }

    /// Stops at the first error. An erasure covers all earlier deletions, so only the last asks for one.
    /// An id without a task asks too, because only an erasure looks for the descendants of an expired task.
    async fn delete_named(&self, named: &[Task], tasks: &Tasks, out: Output) -> Result {
        let (capability, erase) = (self.selectors.capability.as_deref(), self.flags.erase);
        let erases_several = erase && named.len() > 1;
        if erases_several {
            tasks.check_erasure(capability).await?;
        }
        let (mut deleted, mut unreachable) = (0, Vec::new());
        for (index, task) in named.iter().enumerate() {
            let options = self.flags.options().erase(erase && index + 1 == named.len());
            let mut result = task.delete_with_report(&options).await;
            if erase && !options.erase && result.as_ref().is_ok_and(|report| report.count == 0) {
                result = task.delete_with_report(&options.erase(true)).await;
            }
            let error = match result {
                Ok(report) => {
                    deleted += report.count;
                    unreachable = report.unreachable;
                    continue;
                }
                Err(error) => error,
            };
            let mut erased = None;
            if erases_several {
                match tasks.erase_deleted(capability, self.flags.within).await {
                    Ok(nodes) => erased = Some(nodes),
                    Err(error) => out.note(format!("The erasure has failed: {error}")),
                }
            }
            print_count(deleted, erased.as_deref(), out)?;
            return Err(Failure::from(with_flag(error)).about(format!("stopped at task {}", task.id())));
        }
        print_count(deleted, erase.then_some(&unreachable), out)?;
        check_reach(&unreachable, &[])
    }
}

/// Puts the tasks that have not started first, and the newest of those ahead, because the end of an earlier
/// task would give them its key or its slot. A user that may not read the tasks keeps its own order.
async fn unstarted_first(named: Vec<Task>) -> Vec<Task> {
    let mut ranked = Vec::new();
    let mut can_read = true;
    for task in named {
        let status = if can_read { Some(task.status().await) } else { None };
        can_read &= !matches!(status, Some(Err(Error::Refused { .. })));
        let unstarted = status.and_then(|status| status.ok()).filter(|own| own.state == State::Submitted);
        ranked.push((Reverse(unstarted.and_then(|own| own.submitted)), task));
    }
    ranked.sort_by_key(|&(rank, _)| rank);
    ranked.into_iter().map(|(_, task)| task).collect()
}

impl DeleteTenant {
    pub async fn run(self, tasks: &Tasks, out: Output) -> Result {
        let capability = self.capability.as_deref();
        if !self.flags.dry_run {
            let options = self.flags.options();
            let deleted =
                tasks.delete_tenant_with_report(&self.name, capability, &options).await.map_err(with_flag)?;
            print_count(deleted.count, options.erase.then_some(&deleted.unreachable), out)?;
            return check_reach(
                &deleted.unreachable,
                if self.this_region { &[] } else { &deleted.other_regions },
            );
        }
        let mut filter = Filter::new().tenant(&self.name);
        filter.capability.clone_from(&self.capability);
        print_plan("delete", with_descendants, &tasks.deletable(&filter).await?, out)?;
        for schedule in tasks.schedules(capability).await? {
            if schedule.tenant.as_ref() == Some(&self.name) {
                out.note(format!("Would delete the schedule {} of {}", schedule.name, schedule.capability));
            }
        }
        Ok(())
    }
}

/// A selection counts only the tasks that match it, but more go with them.
fn with_descendants(tasks: usize) -> String {
    match tasks {
        0 => counted(0),
        1 => format!("{} and its descendants in any tenant", counted(1)),
        _ => format!("{} and their descendants in any tenant", counted(tasks)),
    }
}

/// The server's refusal advises a header, for which this command has a flag.
fn with_flag(mut error: Error) -> Error {
    if let Error::Api { description, .. } = &mut error
        && let Some(start) = description.strip_suffix(&format!("send {CANCEL}: true"))
    {
        *description = format!("{start}add --cancel");
    }
    error
}

fn print_count(deleted: u64, erased: Option<&[String]>, out: Output) -> Result {
    print_summary(
        json!({ "deleted": deleted }),
        format!("Deleted {}", counted(deleted as usize)),
        erased,
        out,
    )
}

/// After an erasure, `erased` has the nodes that it has not reached.
fn print_summary(mut summary: Value, text: String, erased: Option<&[String]>, out: Output) -> Result {
    let Some(unreachable) = erased else { return out.line(&summary, text) };
    summary["erased"] = unreachable.is_empty().into();
    summary["unreachable"] = unreachable.into();
    let place = match unreachable {
        [] => "on every node".to_owned(),
        nodes => format!("except on {}", nodes.join(", ")),
    };
    out.line(&summary, format!("{text}; erased {place}"))
}

/// Fails if the data may remain on these nodes or in these regions.
fn check_reach(nodes: &[String], regions: &[String]) -> Result {
    let gaps = [
        (nodes, "nodes that are down keep the data until they return", "repeat the command then"),
        (regions, "other regions keep their own tasks", "run the command in each region, with --this-region"),
    ];
    let gaps = gaps.iter().filter(|(names, ..)| !names.is_empty());
    let gaps =
        Vec::from_iter(gaps.map(|(names, what, advice)| format!("{what} ({}): {advice}", names.join(", "))));
    if gaps.is_empty() { Ok(()) } else { Err(Status::Incomplete.because(gaps.join("; "))) }
}
