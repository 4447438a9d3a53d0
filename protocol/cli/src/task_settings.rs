//! The `ringbolt task` commands for limits, schedules and storage.

use crate::failure::{Result, Status};
use crate::input::{Payload, duration, size};
use crate::output::{Output, time};
use crate::task_options::{Keep, Options};
use clap::{Args, Subcommand};
use ringbolt_client::tasks::{
    Config, Limits, OutputConfig, Overlap, Pause, Rate, Recurrence, Schedule, Tasks, TenantLimits,
};
use ringbolt_client::{Client, Error};
use serde_json::{Value, json};
use std::time::Duration;

#[derive(Subcommand)]
pub enum Action {
    /// Show the limits and pauses of a capability, or change its limits; 0 removes one
    Limits(LimitFlags),
    /// Start no tasks of a capability for a time; running ones continue
    Pause {
        /// The capability, such as summarize
        capability: String,
        /// The length of the pause, such as 10m
        #[arg(value_parser = duration)]
        time: Duration,
        #[command(flatten)]
        create: Create,
    },
    /// End the pauses of a capability and its tenants
    Resume {
        /// The capability, such as summarize
        capability: String,
    },
    /// Submit a task at recurring times, or replace the schedule of that name
    Schedule {
        #[command(flatten)]
        schedule: Named,
        /// Cron fields such as '0 9 * * 1-5', optionally with the seconds first, or @daily or '@every 10m'
        cron: String,
        #[command(flatten)]
        body: Payload,
        /// The zone of the cron fields, such as Europe/Oslo [default: UTC]
        #[arg(long, value_name = "ZONE")]
        time_zone: Option<String>,
        /// With skip, a time gets no task while an earlier task of the schedule is unfinished
        #[arg(long, value_name = "allow|skip", default_value = "allow")]
        overlap: Overlap,
        #[command(flatten)]
        options: Options,
    },
    /// Remove a schedule
    Unschedule(Named),
    /// List the schedules
    Schedules {
        /// Only those of this capability
        capability: Option<String>,
    },
    /// Choose how the account's tasks are stored, and print the settings
    Setup(Setup),
}

#[derive(Args)]
pub struct Named {
    /// The capability, such as summarize
    capability: String,
    /// The name of the schedule
    name: String,
}

#[derive(Args)]
pub struct LimitFlags {
    /// The capability, such as summarize
    capability: String,
    /// How many attempts may start in any window, such as 100/1m
    #[arg(long, value_name = "N/TIME")]
    rate: Option<Rate>,
    /// How many tasks may run at once
    #[arg(long, value_name = "N")]
    concurrency: Option<u64>,
    /// The rate of each tenant
    #[arg(long, value_name = "N/TIME")]
    tenant_rate: Option<Rate>,
    /// How many tasks of each tenant may run at once
    #[arg(long, value_name = "N")]
    tenant_concurrency: Option<u64>,
    /// How many unfinished tasks each tenant may have
    #[arg(long, value_name = "N")]
    tenant_tasks: Option<u64>,
    /// Apply the --tenant-* flags to this tenant only, and show no other
    #[arg(long, conflicts_with_all = ["rate", "concurrency", "keep"])]
    tenant: Option<String>,
    #[command(flatten)]
    keep: Keep,
    #[command(flatten)]
    create: Create,
}

#[derive(Args)]
pub struct Create {
    /// Create the capability's queue if no worker or task has used it yet
    #[arg(long)]
    create: bool,
}

#[derive(Args)]
pub struct Setup {
    /// Copies of each task [at first: 3 in a cluster, otherwise 1]
    #[arg(long, value_name = "N")]
    replicas: Option<usize>,
    /// How long states and results are kept, at least 10s [at first: 14d]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    max_age: Option<Duration>,
    /// Copies of the stored output [default: follows --replicas]
    #[arg(long, value_name = "N")]
    output_replicas: Option<usize>,
    /// How long output is kept, at least 10s [at first: 3d]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    output_max_age: Option<Duration>,
    /// The size of all stored output together [at first: 1GiB, or less on small storage]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    output_max_bytes: Option<i64>,
}

impl Action {
    pub async fn run(self, client: &Client, out: Output) -> Result {
        let tasks = &client.tasks();
        match self {
            Self::Limits(flags) => flags.run(tasks, out).await,
            Self::Pause { capability, time, create } => {
                create.check(&capability, tasks).await?;
                pause(&capability, time, tasks, out).await
            }
            Self::Resume { capability } => pause(&capability, Duration::ZERO, tasks, out).await,
            Self::Schedule {
                schedule: Named { capability, name },
                cron,
                body,
                time_zone,
                overlap,
                options,
            } => {
                let mut recurrence = Recurrence::new(name, cron).overlap(overlap);
                recurrence.time_zone = time_zone;
                let options = options.build()?;
                let input = body.read(client, out)?;
                let settings = Box::pin(tasks.configure(&capability, &Limits::new())).await;
                let schedule = tasks.schedule(&capability, &recurrence, input, &options).await?;
                // Like a submission, a schedule may precede the first worker.
                if matches!(settings, Err(Error::Api { code: 404, .. })) {
                    out.note(format!("Warning: {}", unknown(&capability)));
                }
                out.fields(&schedule_json(&schedule))
            }
            Self::Unschedule(Named { capability, name }) => {
                if !tasks.unschedule(&capability, &name).await? {
                    return Err(Status::NotFound.because(format!("{capability} has no schedule {name}")));
                }
                out.line(&json!({ "removed": true }), "Removed")
            }
            Self::Schedules { capability } => {
                let rows =
                    Vec::from_iter(tasks.schedules(capability.as_deref()).await?.iter().map(schedule_json));
                out.table(
                    &[
                        "/capability",
                        "/name",
                        "/cron",
                        "/time_zone",
                        "/next",
                        "/overlap",
                        "/tenant",
                        "/author",
                        "/stopped",
                    ],
                    &rows,
                )
            }
            Self::Setup(setup) => setup.run(tasks, out).await,
        }
    }
}

impl LimitFlags {
    async fn run(self, tasks: &Tasks, out: Output) -> Result {
        let mut limits = Limits::new();
        limits.rate = self.rate;
        limits.concurrency = self.concurrency;
        limits.tenant_rate = self.tenant_rate;
        limits.tenant_concurrency = self.tenant_concurrency;
        limits.tenant_tasks = self.tenant_tasks;
        if limits != Limits::new() {
            limits.tenant.clone_from(&self.tenant);
        }
        limits.keep = self.keep.keep;
        if limits != Limits::new() {
            self.create.check(&self.capability, tasks).await?;
        } else if self.create.create {
            return Err(Status::Usage.because("--create needs a limit to set"));
        }
        let mut settings = tasks.configure(&self.capability, &limits).await?;
        // Among many tenants, the answer may omit this one.
        if let Some(tenant) = self.tenant.as_ref().filter(|_| limits.tenant.is_none())
            && settings.unlisted_tenants > 0
        {
            settings = tasks.configure(&self.capability, &Limits::new().tenant(tenant)).await?;
        }
        settings.tenants.retain(|name, _| self.tenant.as_ref().is_none_or(|wanted| wanted == name));
        let is_shown =
            |pause: &Pause| self.tenant.is_none() || pause.scope != "tenant" || pause.tenant == self.tenant;
        settings.pauses.retain(is_shown);
        let mut fields = json!({
            "attempts": settings.attempts,
            "backoff": settings.backoff,
            "ack_wait": duration_text(settings.ack_wait),
            "attempt_timeout": settings.timeout.map(duration_text),
            "rate": settings.rate.map(|rate| rate.to_string()),
            "concurrency": settings.concurrency,
            "paused_until": settings.paused_until.map(time),
            "tenant": tenant_json(&settings.tenant),
            "tenants": Value::from_iter(settings.tenants.iter().map(|(name, own)| (name, tenant_json(own)))),
            "keep": settings.keep,
        });
        if self.tenant.is_none() && settings.unlisted_tenants > 0 {
            fields["unlisted_tenants"] = settings.unlisted_tenants.into();
        }
        if out.json {
            fields["pauses"] = settings.pauses.iter().map(pause_json).collect();
            return out.fields(&fields);
        }
        out.fields(&fields)?;
        settings.pauses.iter().try_for_each(|pause| out.line(&Value::Null, describe_pause(pause)))
    }
}

impl Setup {
    async fn run(self, tasks: &Tasks, out: Output) -> Result {
        let config = tasks.setup(&Config { replicas: self.replicas, max_age: self.max_age }).await?;
        let mut shown = json!({ "replicas": config.replicas, "max_age": config.max_age.map(duration_text) });
        let mut output = OutputConfig::new();
        output.replicas = self.output_replicas;
        output.max_age = self.output_max_age;
        output.max_bytes = self.output_max_bytes.map(i64::unsigned_abs);
        if output != OutputConfig::new() {
            let OutputConfig { replicas, max_age, max_bytes, .. } = tasks.setup_output(&output).await?;
            let max_age = max_age.map(duration_text);
            shown["output"] = json!({ "replicas": replicas, "max_age": max_age, "max_bytes": max_bytes });
        }
        out.fields(&shown)
    }
}

impl Create {
    /// A change would create the queue of a misspelt capability, and leave the intended one as it is.
    async fn check(&self, capability: &str, tasks: &Tasks) -> Result {
        if self.create {
            return Ok(());
        }
        match tasks.configure(capability, &Limits::new()).await {
            Err(Error::Api { code: 404, .. }) => {
                Err(Status::NotFound.because(format!("{}, or add --create", unknown(capability))))
            }
            settings => Ok(settings.map(drop)?),
        }
    }
}

fn unknown(capability: &str) -> String {
    format!("no worker or task has used the capability {capability}; check the name")
}

async fn pause(capability: &str, length: Duration, tasks: &Tasks, out: Output) -> Result {
    let until = tasks.configure(capability, &Limits::new().pause(length)).await?.paused_until.map(time);
    let text = until.as_ref().map_or("Resumed".to_owned(), |until| format!("Paused until {until}"));
    out.line(&json!({ "paused_until": until }), text)
}

fn pause_json(Pause { until, scope, tenant, task, error, .. }: &Pause) -> Value {
    json!({ "until": until.map(time), "scope": scope, "tenant": tenant, "task": task, "error": error })
}

fn describe_pause(Pause { until, scope, tenant, task, error, .. }: &Pause) -> String {
    let paused = match tenant {
        _ if scope != "tenant" => "all tasks".to_owned(),
        Some(tenant) => format!("tenant {tenant}"),
        None => "the tasks without a tenant".to_owned(),
    };
    let cause = match task {
        Some(task) => format!("task {task}: {}", error.as_deref().unwrap_or_default()),
        None => "hand".to_owned(),
    };
    format!("pause of {paused} until {}, by {cause}", until.map(time).unwrap_or_default())
}

fn tenant_json(limits: &TenantLimits) -> Value {
    let rate = limits.rate.map(|rate| rate.to_string());
    json!({ "rate": rate, "concurrency": limits.concurrency, "tasks": limits.tasks })
}

fn schedule_json(schedule: &Schedule) -> Value {
    json!({
        "capability": schedule.capability,
        "name": schedule.name,
        "cron": schedule.cron,
        "time_zone": schedule.time_zone,
        "next": schedule.next.map(time),
        "overlap": schedule.overlap.to_string(),
        "tenant": schedule.tenant,
        "author": schedule.author,
        "stopped": schedule.stopped,
    })
}

fn duration_text(time: Duration) -> String {
    humantime::format_duration(time).to_string()
}
