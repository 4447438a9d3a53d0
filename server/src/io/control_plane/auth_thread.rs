//! The auth service's thread: it passes requests in and performs the outputs in order.

use super::fetch::Fetcher;
use crate::audit::Event;
use crate::auth::{AuthService, Change, Input, Output};
use crate::io::admin::AdminState;
use crate::io::channels::control::{AuthRequest, QueueReceiver};
use crate::io::os::clock::agreed_unix_nanos;
use crate::io::telemetry::log::LogLimiter;
use ringbolt_shard::control::ControlCommand;
use ringbolt_shard::{CloseReason, ShardId};
use serde_json::json;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The longest wait while a deadline is pending, because the wall clock may be set.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Warnings logged per second.
const WARNINGS: usize = 10;

pub(super) fn run(mut auth: AuthService, requests: &QueueReceiver<AuthRequest>, state: &AdminState) {
    let (control, started) = (state.control(), Instant::now());
    let (mut fetcher, mut warnings) =
        (Fetcher::new(control), [const { LogLimiter::new(POLL_INTERVAL) }; WARNINGS]);
    let mut failed_fetches = Vec::new();
    loop {
        let due = auth.due().map(|due| Duration::from_nanos(due.saturating_sub(agreed_unix_nanos())));
        let (input, _done) = failed_fetches
            .pop()
            .map(|input| (input, None))
            .or_else(|| requests.take(due.map_or(Duration::MAX, |due| due.min(POLL_INTERVAL))))
            .unwrap_or((Input::Tick, None));
        if let Input::Settings(settings) = &input {
            fetcher.watch_keys(settings.trust.oidc.clone());
        }
        for output in auth.handle(agreed_unix_nanos(), input) {
            match output {
                Output::To(shard, command) => {
                    if let ControlCommand::Verdict(_, Err(denial)) = &command
                        && denial.reason == CloseReason::Authorization
                    {
                        // The OIDC provider may have withdrawn a key.
                        fetcher.refresh_keys(0);
                    }
                    control.send_command(shard, command);
                }
                Output::ToAll(command) => {
                    (0..control.shards() as ShardId)
                        .for_each(|shard| control.send_command(shard, command.clone()));
                }
                Output::FetchKeys(request) => fetcher.refresh_keys(request),
                Output::Fetch { account, url } => failed_fetches.extend(fetcher.fetch(account, url)),
                Output::Account { change, number, key, name, issuer } => {
                    state.change_account(number, &key, (change != Change::Deleted).then_some(&name));
                    let kind = match change {
                        Change::Loaded => "account.loaded",
                        Change::Updated => "account.updated",
                        Change::Deleted => "account.deleted",
                    };
                    control.audit(|| {
                        Event::new(kind, json!({ "account": key, "name": name, "issuer": issuer }))
                    });
                }
                Output::Audit(data) => control.audit(|| Event::new("admin.request", data)),
                Output::Incomplete(problem) => report_completeness(problem, state),
                Output::Warning(text) => {
                    if warnings.iter_mut().any(|one| one.record(started.elapsed()).is_some()) {
                        tracing::warn!("{text}");
                    }
                }
            }
        }
        control
            .counts
            .iter()
            .zip(auth.counts())
            .for_each(|(shown, count)| shown.store(count, Ordering::Relaxed));
    }
}

fn report_completeness(problem: Option<String>, state: &AdminState) {
    let problem =
        problem.map(|cause| format!("the account resolver started empty and has not synced: {cause}"));
    tracing::info!("{}", problem.as_deref().unwrap_or("the account resolver has synced"));
    *state.control().resolver_problem() = problem;
}
