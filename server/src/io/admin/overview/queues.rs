//! The table of ack groups.

use super::columns::{Column, Unit::*};
use super::table::{Layout, Table};
use super::tasks::time;
use crate::io::admin::queues::{Queue, fresh_survey, is_by_handler, led_elsewhere, pauses};
use crate::io::admin::state::{AdminState, Response};
use crate::io::telemetry::profile::seconds;
use ringbolt_streams::task_protocol::GROUP_PREFIX;
use serde_json::{Value, json};
use tokio::task::yield_now;

/// Other requests are served between this many rows.
const ROWS_AT_ONCE: usize = 1024;

pub const QUEUES: Layout = Layout {
    name: "queues",
    title: "Queues",
    sort: "waiting",
    note: "Durable ack groups, and those in this server's memory. Tasks shows the errors behind pauses.",
    empty: "This server holds no ack group.",
    columns: &[
        Column("name", "Queue", Text),
        Column("state", "State", Text),
        Column("waiting", "Waiting", Count),
        Column("oldest_seconds", "Oldest", Seconds),
        Column("in_flight", "In flight", Count),
        Column("members", "Members", Count),
        Column("pause", "Paused", Text),
        Column("free_slots", "Free slots", Count),
        Column("open_breakers", "Open breakers", Count),
        Column("in_backoff", "In backoff", Count),
        Column("no_progress_seconds", "No progress", Seconds),
        Column("storage", "Storage", Text),
        Column("account", "Account", Text),
    ],
};

pub async fn queues(state: &AdminState, table: &mut Table) -> Result<(), Response> {
    let own = fresh_survey(state).await?;
    let mut of_others = None;
    if state.is_clustered() {
        // This node's groups stay visible while the cluster is unavailable.
        let found = led_elsewhere(state, &own).await;
        table.is_partial = found.is_err();
        of_others = found.ok();
    }
    let others = of_others.iter().flat_map(|(survey, _)| &survey.queues);
    let all = Vec::from_iter(own.queues.iter().chain(others));
    for some in all.chunks(ROWS_AT_ONCE) {
        let pausable = some.iter().filter(|queue| may_have_pauses(queue));
        let pausable = Vec::from_iter(pausable.map(|queue| (&*queue.id.account, &*queue.id.name)));
        let mut pauses = pauses(state, &pausable).await.into_iter();
        for queue in some {
            let own_pauses = if may_have_pauses(queue) { pauses.next() } else { None };
            let mut row = figures(state, queue);
            row["pause"] = describe_pauses(&own_pauses.unwrap_or_default()).into();
            table.push(&queue.id, queue.stuck().is_some(), row);
        }
        yield_now().await;
    }
    for id in of_others.iter().flat_map(|(_, unreported)| unreported) {
        let account = state.account_name(&id.account);
        let row = json!({ "name": id.name, "storage": id.storage(), "account": account, "state": "unknown" });
        table.push(id, true, row);
    }
    Ok(())
}

/// Each such queue costs a request, so idle ones are left out.
fn may_have_pauses(Queue { id, figures, .. }: &Queue) -> bool {
    id.is_durable && id.name.starts_with(GROUP_PREFIX) && (figures.is_paused || figures.depth() > 0)
}

/// Readers see this table, so it has no tenant, task or error. The view of tasks has those.
fn describe_pauses(pauses: &[Value]) -> String {
    let (of_tenants, of_all): (Vec<_>, Vec<_>) = pauses.iter().partition(|pause| pause["scope"] == "tenant");
    let whole = of_all.iter().map(|pause| {
        let cause = if is_by_handler(pause) { "by a handler" } else { "by hand" };
        format!("{cause} until {}", time(&pause["until"]))
    });
    let tenants = match of_tenants.len() {
        0 => None,
        1 => Some("1 tenant by a handler".to_owned()),
        count => Some(format!("{count} tenants by handlers")),
    };
    Vec::from_iter(whole.chain(tenants)).join("; ")
}

fn figures(state: &AdminState, queue: &Queue) -> Value {
    let Queue { id, figures, stalled } = queue;
    let has_waiting = figures.waiting > 0;
    json!({
        "name": id.name, "storage": id.storage(), "account": state.account_name(&id.account),
        "state": queue.state(),
        "waiting": figures.waiting, "in_backoff": figures.in_backoff, "in_flight": figures.in_flight,
        "members": figures.members, "free_slots": figures.free_slots,
        "open_breakers": figures.open_breakers,
        "oldest_seconds": has_waiting.then_some(seconds(figures.oldest_nanos)),
        "no_progress_seconds": has_waiting.then_some(stalled.as_secs()),
    })
}
