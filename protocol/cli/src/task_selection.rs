//! `ringbolt task list`, `retry` and `cancel`, and the flags with which these and `delete` select tasks.

use crate::failure::{Failure, Result, Status};
use crate::input::past_time;
use crate::output::{Output, task_json};
use clap::Args;
use ringbolt_client::tasks::{self, Blocked, Changes, Count, Filter, State, Tasks, Waiting};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::time::{Duration, SystemTime};

const REFUSALS_SHOWN_MAX: usize = 10;

#[derive(Args)]
pub struct Selectors {
    /// Only tasks in this state: submitted, delayed, working, suspended, asking, completed, failed or
    /// canceled
    #[arg(long)]
    state: Option<String>,
    /// Only tasks of this capability
    #[arg(long)]
    pub capability: Option<String>,
    /// Only tasks of this tenant
    #[arg(long)]
    tenant: Option<String>,
    /// Only the children of this task
    #[arg(long, value_name = "ID")]
    parent: Option<String>,
    /// Only tasks whose id begins with this text
    #[arg(long, value_name = "TEXT")]
    id_prefix: Option<String>,
    /// Only tasks whose reason, last error or its detail contains this text, in upper or lower case
    #[arg(long, value_name = "TEXT")]
    error: Option<String>,
    /// Only tasks that were submitted or have ended since then, such as 2h or 2027-01-31T09:00:00Z
    #[arg(long, value_name = "TIME", value_parser = past_time)]
    since: Option<SystemTime>,
}

#[derive(Args)]
pub struct List {
    /// Number of tasks
    #[arg(long, value_name = "N", default_value = "20")]
    limit: usize,
    /// Count all selected tasks by capability, state and error instead
    #[arg(long, conflicts_with = "limit")]
    count: bool,
    #[command(flatten)]
    selectors: Selectors,
}

#[derive(Args)]
pub struct Targets {
    /// The task's id [default: all tasks that the flags select]
    #[arg(conflicts_with_all = ["state", "tenant", "parent", "id_prefix", "error", "since", "dry_run"])]
    id: Option<String>,
    #[command(flatten)]
    selectors: Selectors,
    /// List and count the selected tasks, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl Selectors {
    fn filter(self) -> Result<Filter> {
        let mut filter = Filter::new();
        if let Some(state) = &self.state {
            filter = filter.label(state)?;
        }
        filter.capability = self.capability;
        filter.tenant = self.tenant;
        filter.parent = self.parent;
        filter.id_prefix = self.id_prefix;
        filter.error = self.error;
        filter.since = self.since;
        Ok(filter)
    }

    pub fn required_filter(self) -> Result<Filter> {
        let flags = "--state, --capability, --tenant, --parent, --id-prefix, --error or --since";
        let filter = Some(self.filter()?).filter(|filter| *filter != Filter::new());
        filter.ok_or_else(|| Status::Usage.because(format!("give a task's id, or select tasks with {flags}")))
    }
}

impl List {
    pub async fn run(self, tasks: &Tasks, out: Output) -> Result {
        let shows_questions = self.selectors.state.as_deref() == Some("asking");
        let filter = self.selectors.filter()?;
        if self.count {
            return print_counts(tasks.count(&filter).await?, out);
        }
        let found = tasks.list_with(self.limit.saturating_add(1), &filter).await?;
        let has_more = found.len() > self.limit;
        let shown = &found[usize::from(has_more)..];
        if shows_questions {
            print_questions(shown, out)?;
        } else {
            print_table(shown, out)?;
        }
        if has_more {
            out.note(format!("These are the latest {}; see more with --limit or --count", self.limit));
        }
        Ok(())
    }
}

impl Targets {
    pub async fn retry(self, deadline: Option<Duration>, tasks: &Tasks, out: Output) -> Result {
        if let Some(id) = &self.id {
            let task = tasks.task(id, self.selectors.capability.as_deref())?;
            let status = match deadline {
                Some(deadline) => task.retry_with_deadline(deadline).await?,
                None => task.retry().await?,
            };
            let text = format!("{}, generation {}", status.label(), status.generation);
            return out.line(&task_json(&status), text);
        }
        let filter = self.selectors.required_filter()?;
        let selected = tasks.retryable(&filter).await?;
        if selected.is_empty() {
            check_names(&filter, tasks).await?;
        }
        if self.dry_run {
            print_plan("retry", counted, &selected, out)?;
            if selected.iter().any(|task| task.parent.is_some()) {
                out.note("A child is skipped unless its parent waits for it");
            }
            return Ok(());
        }
        print_changes("Retried", counted, &tasks.retry_each(&selected, deadline).await, out)
    }

    pub async fn cancel(self, tasks: &Tasks, out: Output) -> Result {
        if let Some(id) = &self.id {
            let status = tasks.task(id, self.selectors.capability.as_deref())?.cancel().await?;
            if status.state != State::Canceled {
                return Err(Status::Failed.because(format!("task {id} has already {}", status.state)));
            }
            return out.line(&task_json(&status), "Canceled");
        }
        let filter = self.selectors.required_filter()?;
        let selected = tasks.cancelable(&filter).await?;
        if selected.is_empty() {
            check_names(&filter, tasks).await?;
        }
        if self.dry_run {
            return print_plan("cancel", counted, &selected, out);
        }
        print_changes("Canceled", counted, &tasks.cancel_each(&selected).await, out)
    }
}

/// Tells a typing error from a repeat, whose tasks still exist in another state.
async fn check_names(filter: &Filter, tasks: &Tasks) -> Result {
    let mut named = Filter::new();
    (named.capability, named.tenant) = (filter.capability.clone(), filter.tenant.clone());
    (named.parent, named.id_prefix) = (filter.parent.clone(), filter.id_prefix.clone());
    let flags = [
        ("capability", &named.capability),
        ("tenant", &named.tenant),
        ("parent", &named.parent),
        ("id-prefix", &named.id_prefix),
    ];
    let flags = flags.iter().filter_map(|(flag, value)| Some(format!("--{flag} {}", value.as_ref()?)));
    let flags = Vec::from_iter(flags).join(" ");
    if flags.is_empty() || !tasks.list_with(1, &named).await?.is_empty() {
        return Ok(());
    }
    Err(Status::NotFound.because(format!("no task in any state matches {flags}; check the names")))
}

pub fn print_table(found: &[tasks::Status], out: Output) -> Result {
    let mut columns = vec!["/id", "/capability", "/state", "/attempt", "/worker"];
    columns.extend(found.iter().any(|task| task.tenant.is_some()).then_some("/tenant"));
    let waits =
        |task: &tasks::Status| task.waiting.is_some() || task.waits_for.is_some() && task.blocked.is_none();
    columns.extend(found.iter().any(waits).then_some("/waiting"));
    columns.extend(found.iter().any(|task| task.blocked.is_some()).then_some("/blocked"));
    columns.push("/error");
    print_rows(&columns, found, out)
}

fn print_questions(found: &[tasks::Status], out: Output) -> Result {
    let mut columns = vec!["/id", "/capability"];
    columns.extend(found.iter().any(|task| task.tenant.is_some()).then_some("/tenant"));
    columns.extend(["/question", "/waiting", "/note"]);
    print_rows(&columns, found, out)
}

fn print_rows(columns: &[&str], found: &[tasks::Status], out: Output) -> Result {
    out.table(columns, &Vec::from_iter(found.iter().map(if out.json { task_json } else { text_row })))
}

fn text_row(task: &tasks::Status) -> Value {
    let mut row = task_json(task);
    row["state"] = task.label().into();
    // These two columns name the signal and the holder, and so say more.
    let cause = task.waits_for.as_ref().filter(|_| task.blocked.is_none()).map(ToString::to_string);
    row["waiting"] = task.waiting.as_ref().map(describe).or(cause).into();
    row["blocked"] = task.blocked.as_ref().map(describe_blocked).into();
    row["error"] = task.why().into();
    if let Some(question) = task.question() {
        row["question"] = question.token.into();
        row["note"] = question.note.into();
    }
    row
}

fn describe_blocked(Blocked { key, holder, deadlock, .. }: &Blocked) -> String {
    let held = key.as_ref().map_or("the slot".to_owned(), |key| format!("the key {key}"));
    format!("{}{holder} has {held}", if *deadlock { "deadlock: " } else { "" })
}

fn describe(waiting: &Waiting) -> String {
    let signal = waiting.signal.as_ref().map(|name| format!("signal {name}"));
    let children = waiting.children.then(|| "children".to_owned());
    let until = waiting.until.map(|time| format!("until {}", humantime::format_rfc3339_seconds(time)));
    Vec::from_iter([signal, children, until].into_iter().flatten()).join(", ")
}

fn print_counts(mut counts: Vec<Count>, out: Output) -> Result {
    counts.sort_by_key(|count| Reverse(count.tasks));
    let rows = Vec::from_iter(counts.into_iter().map(|Count { capability, state, error, tasks, .. }| {
        json!({ "count": tasks, "capability": capability, "state": state, "error": error })
    }));
    out.table(&["/count", "/capability", "/state", "/error"], &rows)
}

pub fn print_plan(
    verb: &str,
    object: fn(usize) -> String,
    selected: &[tasks::Status],
    out: Output,
) -> Result {
    print_table(selected, out)?;
    out.note(format!("Would {verb} {}", object(selected.len())));
    Ok(())
}

pub fn print_changes(verb: &str, object: fn(usize) -> String, changes: &Changes, out: Output) -> Result {
    print_changes_with(verb, object, changes, out, |counts, text| out.line(&counts, text))
}

/// `print` gets the summary as JSON and as text.
pub fn print_changes_with(
    verb: &str,
    object: fn(usize) -> String,
    changes: &Changes,
    out: Output,
    print: impl FnOnce(Value, String) -> Result,
) -> Result {
    let Changes { changed, unchanged, refused, skipped, .. } = changes;
    let mut text = format!("{verb} {}", object(changed.len()));
    if !unchanged.is_empty() {
        text += &format!("; {} had changed meanwhile", unchanged.len());
    }
    if !skipped.is_empty() {
        text += &format!("; skipped {}, which only a retry by id starts again", skipped.len());
    }
    let counts = json!({
        "changed": changed.len(),
        "unchanged": unchanged.len(),
        "refused": refused.len(),
        "skipped": skipped.len(),
    });
    print(counts, text)?;
    for (id, reason) in skipped.iter().take(REFUSALS_SHOWN_MAX) {
        out.note(format!("Skipped task {id}: {reason}"));
    }
    for (id, error) in refused.iter().take(REFUSALS_SHOWN_MAX) {
        out.note(format!("Task {id}: {error}"));
    }
    let Some((_, error)) = refused.first() else { return Ok(()) };
    let status = Failure::from(error.clone()).status;
    Err(status.because(format!("the request failed for {}", counted(refused.len()))))
}

pub fn counted(tasks: usize) -> String {
    if tasks == 1 { "1 task".to_owned() } else { format!("{tasks} tasks") }
}
