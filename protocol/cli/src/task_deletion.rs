//! `ringbolt task delete` and `delete-tenant`.

use crate::failure::{Failure, Result, Status};
use crate::input::duration;
use crate::output::Output;
use crate::task_selection::{Selectors, counted, print_changes, print_plan};
use clap::Args;
use ringbolt_client::tasks::{Deletion, Filter, Tasks};
use serde_json::json;
use std::time::Duration;

#[derive(Args)]
pub struct Delete {
    /// The ids of the tasks [default: all tasks that the flags select]
    #[arg(value_name = "ID", conflicts_with_all = ["state", "tenant", "parent", "error", "since", "dry_run"])]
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
    #[command(flatten)]
    flags: Flags,
}

#[derive(Args)]
struct Flags {
    /// Cancel unfinished tasks first, instead of refusing them
    #[arg(long)]
    cancel: bool,
    /// Give up on a task or the tenant after this long [default: after 5m without progress]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    within: Option<Duration>,
    /// List and count the selected tasks, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Flags {
    fn options(&self) -> Deletion {
        let mut options = Deletion::new().cancel(self.cancel);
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
            let selected = tasks.deletable(&filter).await?;
            if self.flags.dry_run {
                return print_plan("delete", &selected, out);
            }
            return print_changes("Deleted", &tasks.delete_each(&selected, &self.flags.options()).await, out);
        }
        // An invalid id is refused before anything is gone.
        let open = |id: &String| tasks.task(id, self.selectors.capability.as_deref());
        let named: Vec<_> = self.ids.iter().map(open).collect::<ringbolt_client::Result<_>>()?;
        let mut deleted = 0;
        for task in named {
            match task.delete(&self.flags.options()).await {
                Ok(count) => deleted += count,
                Err(error) => {
                    print_count(deleted, out)?;
                    return Err(Failure::from(error).about(format!("stopped at task {}", task.id())));
                }
            }
        }
        print_count(deleted, out)
    }
}

impl DeleteTenant {
    pub async fn run(self, tasks: &Tasks, out: Output) -> Result {
        let capability = self.capability.as_deref();
        if !self.flags.dry_run {
            return print_count(
                tasks.delete_tenant(&self.name, capability, &self.flags.options()).await?,
                out,
            );
        }
        let mut filter = Filter::new().tenant(&self.name);
        filter.capability.clone_from(&self.capability);
        print_plan("delete", &tasks.deletable(&filter).await?, out)?;
        for schedule in tasks.schedules(capability).await? {
            if schedule.tenant.as_ref() == Some(&self.name) {
                out.note(format!("Would delete the schedule {} of {}", schedule.name, schedule.capability));
            }
        }
        Ok(())
    }
}

fn print_count(deleted: u64, out: Output) -> Result {
    out.line(&json!({ "deleted": deleted }), format!("Deleted {}", counted(deleted as usize)))
}
