//! Finds the table of a path and fills it.

use super::rates::{Baselines, SPAN_MIN};
use super::summary::{TABLES, summary};
use super::table::Table;
use super::tasks::Viewer;
use super::{clients, load, peers, queues, storage};
use crate::io::admin::query::Query;
use crate::io::admin::state::{AdminState, JSON, Response, TEXT};
use serde_json::Value;
use std::sync::atomic::Ordering;

pub const PATH: &str = "/overview";

/// `stuck` is a shard that makes no progress.
pub async fn answer(
    state: &AdminState,
    baselines: &Baselines,
    stuck: Option<usize>,
    path: &str,
    query: &Query<'_>,
    viewer: Viewer,
) -> Response {
    let page = match path.strip_prefix("/overview/") {
        None if path == PATH => summary(state, stuck, viewer),
        name => table(state, baselines, name.unwrap_or_default(), query).await,
    };
    page.map_or_else(|refusal| refusal, |page| (200, JSON, page.to_string()))
}

async fn table(
    state: &AdminState,
    baselines: &Baselines,
    name: &str,
    query: &Query<'_>,
) -> Result<Value, Response> {
    let Some(layout) = TABLES.into_iter().find(|layout| layout.name == name) else {
        return Err((
            404,
            TEXT,
            format!("not found: the tables are {}\n", TABLES.map(|one| one.name).join(", ")),
        ));
    };
    if !state.ready.load(Ordering::Relaxed) {
        return Err((503, TEXT, "the server is starting\n".to_owned()));
    }
    let mut has_waited = false;
    loop {
        let before = baselines.get(name);
        let mut table = Table::new(layout, query, before.clone())?;
        fill(state, name, &mut table).await?;
        let lacks_rates = before.is_none() && !table.totals.is_empty();
        baselines.record(layout.name, std::mem::take(&mut table.totals));
        if !lacks_rates || has_waited {
            return Ok(table.finish());
        }
        tokio::time::sleep(SPAN_MIN).await;
        has_waited = true;
    }
}

async fn fill(state: &AdminState, name: &str, table: &mut Table) -> Result<(), Response> {
    match name {
        "connections" => clients::connections(state, table).await,
        "closed" => clients::closed(state, table).await,
        "shards" => load::shards(state, table),
        "subjects" => load::subjects(state, "busiest", table),
        "drops" => load::subjects(state, "drops", table),
        "stalls" => load::stalls(state, table),
        "hints" => load::hints(state, table),
        "streams" => storage::streams(state, table).await,
        "consumers" => storage::consumers(state, table).await,
        "queues" => queues::queues(state, table).await,
        "dead-letters" => storage::dead_letters(state, table).await,
        "nodes" => peers::nodes(state, table).await,
        "agents" => peers::agents(state, table).await,
        _ => unreachable!("every table has a source"),
    }
}
