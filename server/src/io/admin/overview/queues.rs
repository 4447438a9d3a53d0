//! The table of ack groups.

use super::columns::{Column, Unit::*};
use super::table::{Layout, Table};
use crate::io::admin::queues::{Queue, fresh_survey};
use crate::io::admin::state::{AdminState, Response};
use crate::io::telemetry::profile::seconds;
use serde_json::json;
use tokio::task::yield_now;

/// Other requests are served between this many rows.
const ROWS_AT_ONCE: usize = 1024;

pub const QUEUES: Layout = Layout {
    name: "queues",
    title: "Queues",
    sort: "waiting",
    note: "Ack groups in this server's memory, and the durable ones that it leads. Stuck ones are marked.",
    empty: "This server holds no ack group.",
    columns: &[
        Column("name", "Queue", Text),
        Column("state", "State", Text),
        Column("waiting", "Waiting", Count),
        Column("oldest_seconds", "Oldest", Seconds),
        Column("in_flight", "In flight", Count),
        Column("members", "Members", Count),
        Column("free_slots", "Free slots", Count),
        Column("open_breakers", "Open breakers", Count),
        Column("in_backoff", "In backoff", Count),
        Column("no_progress_seconds", "No progress", Seconds),
        Column("storage", "Storage", Text),
        Column("account", "Account", Text),
    ],
};

pub async fn queues(state: &AdminState, table: &mut Table) -> Result<(), Response> {
    let survey = fresh_survey(state).await?;
    for some in survey.queues.chunks(ROWS_AT_ONCE) {
        for queue in some {
            let (Queue { id, figures, stalled }, cause) = (queue, queue.stuck());
            let has_waiting = figures.waiting > 0;
            let row = json!({
                "name": id.name, "storage": id.storage(), "account": state.account_name(&id.account),
                "state": queue.state(),
                "waiting": figures.waiting, "in_backoff": figures.in_backoff, "in_flight": figures.in_flight,
                "members": figures.members, "free_slots": figures.free_slots,
                "open_breakers": figures.open_breakers,
                "oldest_seconds": has_waiting.then_some(seconds(figures.oldest_nanos)),
                "no_progress_seconds": has_waiting.then_some(stalled.as_secs()),
            });
            table.push(id, cause.is_some(), row);
        }
        yield_now().await;
    }
    Ok(())
}
