//! The tools that read the admin API.

use crate::arguments::Parameters;
use crate::bus::Bus;
use crate::reply::{self, Outcome, Problem, Reply};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringbolt_cli::admin::TABLES;
use rmcp::schemars::{self, JsonSchema};
use rmcp::{tool, tool_router};
use serde::Deserialize;
use serde_json::{Map, Value, json};

const NEEDS_TOKEN: &str = "reading single dead letters needs the administrator's token in --admin-token-file";

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Inspect {
    #[schemars(extend("enum" = TABLES))]
    table: String,
    /// A field of the rows. Numbers sort from high to low. By default, rows with `alert` come first.
    sort: Option<String>,
    /// Only rows that contain this text.
    filter: Option<String>,
    /// 10 by default, at most 100.
    limit: Option<usize>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Queues {
    /// A field of the rows, such as oldest_seconds. By default stuck queues come first, then the deepest.
    sort: Option<String>,
    /// Only queues whose name, state, storage or account contains this text.
    filter: Option<String>,
    /// 10 by default, at most 100.
    limit: Option<usize>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Letters {
    /// Returns this dead letter with its headers and payload. Excludes the other arguments.
    id: Option<String>,
    /// Only dead letters whose subject or reason contains this text.
    filter: Option<String>,
    /// 10 by default, at most 100.
    limit: Option<usize>,
}

#[tool_router(router = diagnosis_tools, vis = "pub")]
impl Bus {
    /// The health of the server: message rates, latency, drops, memory, and hints that name current problems
    /// with advice. `tables_with_alerts` says where to continue with bus_inspect.
    #[tool]
    async fn bus_status(&self) -> Outcome {
        let summary = self.http("GET", "/overview", Value::Null).await?;
        let figure = |one: &Value| Some((one["key"].as_str()?.to_owned(), one["value"].clone()));
        let figures: Map<_, _> = items(&summary["figures"]).filter_map(figure).collect();
        let alerts: Vec<_> =
            items(&summary["tables"]).filter(|one| one["alert"] == true).map(|one| &one["name"]).collect();
        Ok(Reply(json!({
            "server": summary["server"], "version": summary["version"], "uptime": summary["uptime"],
            "status": summary["status"], "figures": figures, "hints": summary["hints"],
            "tables_with_alerts": alerts,
        })))
    }

    /// One table of the server's state. To find a slow consumer, use `connections` (its backlog is
    /// pending_bytes), `closed` (clients that were disconnected, and why) or `consumers` (of streams).
    /// `subjects` has the busiest subjects, `drops` lost messages, `shards` load and latency per thread,
    /// `stalls` pauses of those threads, and `nodes` the cluster.
    #[tool]
    async fn bus_inspect(&self, Parameters(wanted): Parameters<Inspect>) -> Outcome {
        self.table(wanted).await.map(Reply)
    }

    /// The work queues (ack groups) of this server: jobs that are waiting, in backoff and in flight, the age
    /// of the oldest waiting job, members, free slots and open circuit breakers. A stuck queue has its likely
    /// cause and a remedy. A deep queue in state `ok` is busy or has only just stopped.
    #[tool]
    async fn queues(&self, Parameters(wanted): Parameters<Queues>) -> Outcome {
        let Queues { sort, filter, limit } = wanted;
        let mut table = self.table(Inspect { table: "queues".into(), sort, filter, limit }).await?;
        table["rows"] = items(&table["rows"]).map(explain_queue).collect();
        Ok(Reply(table))
    }

    /// Explains dead letters, the jobs that a work queue has given up on: counts by subject and reason, and
    /// the oldest ones with their ids, the worker's error and a remedy.
    #[tool]
    async fn dead_letters(&self, Parameters(wanted): Parameters<Letters>) -> Outcome {
        let Letters { id, filter, limit } = wanted;
        if let Some(id) = id {
            if filter.is_some() || limit.is_some() {
                return Err(Problem("give either id, or filter and limit".into()));
            }
            let mut letter = explain(&self.letters(json!({ "id": id })).await?);
            let encoded = letter.as_object_mut().and_then(|fields| fields.remove("payload_base64"));
            let payload = encoded.and_then(|text| BASE64_STANDARD.decode(text.as_str()?).ok());
            let payload = payload.ok_or(Problem("the server sent an invalid payload".into()))?;
            return Ok(Reply(self.answers.first_page(letter, &payload)));
        }
        let (text, most) = (filter.clone().unwrap_or_default().to_lowercase(), reply::limit(limit)?);
        let groups = self.table(Inspect { table: "dead-letters".into(), sort: None, filter, limit }).await?;
        let mut result = json!({ "total_groups": groups["total"], "note": groups["note"] });
        result["groups"] = items(&groups["rows"]).map(explain).collect();
        let contains = |field: &Value| field.as_str().unwrap_or_default().to_lowercase().contains(&text);
        match self.letters(json!({ "limit": text.is_empty().then_some(most) })).await {
            Ok(all) => {
                let matching =
                    items(&all).filter(|one| contains(&one["subject"]) || contains(&one["reason"]));
                result["letters"] = matching.take(most).cloned().collect();
            }
            Err(Problem(reason)) => result["letters_unavailable"] = reason.into(),
        }
        Ok(Reply(result))
    }
}

impl Bus {
    async fn table(&self, Inspect { table, sort, filter, limit }: Inspect) -> Outcome<Value> {
        if !TABLES.contains(&table.as_str()) {
            return Err(Problem(format!("table must be one of {}", TABLES.join(", "))));
        }
        let query = json!({ "sort": sort, "filter": filter, "limit": reply::limit(limit)? });
        let table = self.http("GET", &format!("/overview/{table}"), query).await?;
        let rows = items(&table["rows"]).filter_map(|row| {
            let mut values = row["values"].as_object()?.clone();
            values.retain(|_, value| !value.is_null() && *value != "");
            values.extend((row["alert"] == true).then(|| ("alert".to_owned(), true.into())));
            Some(values)
        });
        Ok(json!({ "rows": rows.collect::<Value>(), "total": table["total"], "note": table["note"] }))
    }

    /// A request without credentials would count as a failed login of this host.
    pub async fn letters(&self, query: Value) -> Outcome<Value> {
        if !self.admin.has_credentials {
            return Err(Problem(NEEDS_TOKEN.into()));
        }
        Ok(self.http("GET", "/dead-letters", query).await?)
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn explain_queue(queue: &Value) -> Value {
    let explanation = match queue["state"].as_str().unwrap_or_default() {
        "stuck: no members" => "No worker is subscribed. Start one.",
        "stuck: breakers open" => {
            "Every worker keeps failing or timing out. Read the workers' logs and the dead letters."
        }
        "stuck: all busy" => {
            "The workers hold jobs, but neither finish them nor report progress within the group's wait. \
             Restart them if they hang, or raise wait."
        }
        "stuck: no eligible member" => {
            "Workers are free, but cannot receive these jobs. Check their subjects and permissions, and that \
             they read from their connections."
        }
        _ => return queue.clone(),
    };
    let mut queue = queue.clone();
    queue["explanation"] = explanation.into();
    queue
}

fn explain(letter: &Value) -> Value {
    let explanation = match letter["reason"].as_str().unwrap_or_default() {
        "exhausted" if letter["class"] == "overload" => {
            "All attempts were used, and the last timed out or asked for a delay. Add workers or raise the \
             group's wait option, then replay."
        }
        "exhausted" => "Every attempt failed or timed out. Replay once the workers are healthy.",
        "expired" => "The deadline passed before a worker finished. Add workers or allow more time.",
        "rejected" => {
            "A worker rejected the message for good. Fix the message or the worker before a replay."
        }
        "poison" => "Several different workers failed on the message, so its content is the likely cause.",
        "unroutable" => "The subject had no subscriber. Check its spelling, or start the worker and replay.",
        _ => return letter.clone(),
    };
    let mut letter = letter.clone();
    letter["explanation"] = explanation.into();
    letter
}
