//! The thread of the authority: errands in, and what it asks for done in order.

use super::fetch::Fetcher;
use crate::audit::Event;
use crate::authority::{Authority, Change, Input, Output};
use crate::io::admin::AdminState;
use crate::io::clock::unix_nanos;
use crate::io::log::Seldom;
use crate::io::post::{Errand, Tray};
use ringbolt_shard::control::ControlCommand;
use ringbolt_shard::{CloseReason, ShardId};
use serde_json::json;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// While something is due it looks this often: the wall clock may be set.
const PATIENCE_MAX: Duration = Duration::from_secs(1);
/// So many warnings are logged at once, and then as many a second.
const WARNINGS: usize = 10;

pub(super) fn run(mut authority: Authority, errands: &Tray<Errand>, state: &AdminState) {
    let (post, started) = (state.post(), Instant::now());
    let (mut fetcher, mut warnings) = (Fetcher::new(post), [const { Seldom::new(PATIENCE_MAX) }; WARNINGS]);
    let mut failed_fetches = Vec::new();
    loop {
        let due = authority.due().map(|due| Duration::from_nanos(due.saturating_sub(unix_nanos())));
        let (input, _done) = failed_fetches
            .pop()
            .map(|input| (input, None))
            .or_else(|| errands.take(due.map_or(Duration::MAX, |due| due.min(PATIENCE_MAX))))
            .unwrap_or((Input::Tick, None));
        if let Input::Settings(settings) = &input {
            fetcher.watch_keys(settings.trust.oidc.clone());
        }
        for output in authority.handle(unix_nanos(), input) {
            match output {
                Output::To(shard, decree) => {
                    if let ControlCommand::Verdict(_, Err(denial)) = &decree
                        && denial.reason == CloseReason::Authorization
                    {
                        // The provider may have a new key.
                        fetcher.doubt_keys();
                    }
                    post.decree(shard, decree);
                }
                Output::ToAll(decree) => {
                    (0..post.shards() as ShardId).for_each(|shard| post.decree(shard, decree.clone()));
                }
                Output::Fetch { account, url } => failed_fetches.extend(fetcher.fetch(account, url)),
                Output::Account { change, number, key, name, issuer } => {
                    state.change_account(number, &key, (change != Change::Deleted).then_some(&name));
                    let kind = match change {
                        Change::Loaded => "account.loaded",
                        Change::Updated => "account.updated",
                        Change::Deleted => "account.deleted",
                    };
                    post.audit(|| {
                        Event::new(kind, json!({ "account": key, "name": name, "issuer": issuer }))
                    });
                }
                Output::Asked(data) => post.audit(|| Event::new("admin.request", data)),
                Output::Warning(words) => {
                    if warnings.iter_mut().any(|one| one.happened(started.elapsed()).is_some()) {
                        tracing::warn!("{words}");
                    }
                }
            }
        }
        post.counts
            .iter()
            .zip(authority.counts())
            .for_each(|(shown, count)| shown.store(count, Ordering::Relaxed));
    }
}
