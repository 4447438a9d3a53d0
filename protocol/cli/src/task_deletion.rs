//! `ringbolt task delete` and `delete-tenant`.

use crate::failure::{Result, Status};
use crate::input::duration;
use crate::output::Output;
use crate::task_selection::{Selectors, counted, print_changes_with, print_plan};
use clap::Args;
use ringbolt_client::Error;
use ringbolt_client::tasks::{Changes, Deletion, Filter, Tasks};
use ringbolt_protocol::tasks::headers::CANCEL;
use serde_json::{Value, json};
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
    /// Succeed although other regions or leaf nodes can have tasks of this tenant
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
    /// Stop waiting after this long; the server may go on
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
            let changes = tasks.delete_all(&filter, &self.flags.options()).await?;
            let print = |counts, text, erased: Option<&[String]>| print_summary(counts, text, erased, out);
            return report(changes, filter.capability.as_deref(), self.flags.erase, print, out);
        }
        let (capability, options) = (self.selectors.capability.as_deref(), self.flags.options());
        if let [id] = &*self.ids {
            let deleted =
                tasks.task(id, capability)?.delete_with_report(&options).await.map_err(with_flag)?;
            print_count(deleted.count, options.erase.then_some(&deleted.unreachable), out)?;
            check_reach(&deleted.unreachable, &[])?;
            return check_known(capability, deleted.unknown_capability);
        }
        let mut changes = tasks.delete_ids(&self.ids, capability, &options).await?;
        if let Some(error) = changes.erasure_error.take() {
            return Err(error.into());
        }
        let count = changes.deleted;
        report(changes, capability, options.erase, |_, _, erased| print_count(count, erased, out), out)
    }
}

/// `print` gets the counts of a selection, their text, and the nodes that an erasure has not reached.
fn report(
    mut changes: Changes,
    capability: Option<&str>,
    has_erased: bool,
    print: impl FnOnce(Value, String, Option<&[String]>) -> Result,
    out: Output,
) -> Result {
    changes.refused = changes.refused.into_iter().map(|(id, error)| (id, with_flag(error))).collect();
    let print = |counts, text| print(counts, text, has_erased.then_some(&*changes.unreachable));
    print_changes_with("Deleted", with_descendants, &changes, out, print)?;
    check_reach(&changes.unreachable, &[])?;
    check_known(capability, changes.unknown_capability)
}

impl DeleteTenant {
    pub async fn run(self, tasks: &Tasks, out: Output) -> Result {
        let capability = self.capability.as_deref();
        if !self.flags.dry_run {
            let options = self.flags.options();
            let deleted =
                tasks.delete_tenant_with_report(&self.name, capability, &options).await.map_err(with_flag)?;
            print_count(deleted.count, options.erase.then_some(&deleted.unreachable), out)?;
            check_reach(&deleted.unreachable, if self.this_region { &[] } else { &deleted.other_regions })?;
            return check_known(capability, deleted.unknown_capability);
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

/// Tells a typing error from a repeat, whose capability still has its queue.
fn check_known(capability: Option<&str>, is_unknown: bool) -> Result {
    let Some(name) = capability.filter(|_| is_unknown) else { return Ok(()) };
    Err(Status::NotFound.because(format!("no queue and no task matches --capability {name}; check the name")))
}

/// Fails if the data may remain on these nodes or in these regions.
fn check_reach(nodes: &[String], regions: &[String]) -> Result {
    let gaps = [
        (nodes, "nodes that are down keep the data until they return", "repeat the command then"),
        (
            regions,
            "other regions or leaf nodes keep their own tasks",
            "run the command on each, with --this-region",
        ),
    ];
    let gaps = gaps.iter().filter(|(names, ..)| !names.is_empty());
    let gaps =
        Vec::from_iter(gaps.map(|(names, what, advice)| format!("{what} ({}): {advice}", names.join(", "))));
    if gaps.is_empty() { Ok(()) } else { Err(Status::Incomplete.because(gaps.join("; "))) }
}
