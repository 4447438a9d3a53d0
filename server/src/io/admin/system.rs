//! `$SYS.REQ.SERVER.…`, `$SYS.REQ.ACCOUNT.…` and `$SYS.REQ.USER.INFO`: the monitoring pages as messages, in
//! the forms of nats-server.

use super::cluster;
use super::nats;
use super::operations;
use super::query::Query;
use super::shard_queries::link_status;
use super::state::{AdminState, Response, TEXT};
use crate::audit::Event;
use crate::auth::{ServerKeys, omit_empty};
use crate::io::channels::control::QueueReceiver;
use crate::io::os::clock::{agreed_unix_nanos, unix_nanos};
use ringbolt_shard::auth::{Rule, Rules};
use ringbolt_shard::cluster::Role;
use ringbolt_shard::control::{ControlCommand, Request, Service};
use serde_json::{Value, json};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

const HEARTBEAT_FIRST: Duration = Duration::from_secs(1);
const HEARTBEAT: Duration = Duration::from_secs(10);
/// Request options and the corresponding query parameters.
const OPTIONS: [(&str, &str); 19] = [
    ("sort", "sort"),
    ("auth", "auth"),
    ("subscriptions", "subs"),
    ("offset", "offset"),
    ("limit", "limit"),
    ("cid", "cid"),
    ("user", "user"),
    ("acc", "acc"),
    ("account", "acc"),
    ("test", "test"),
    ("accounts", "accounts"),
    ("streams", "streams"),
    ("consumer", "consumers"),
    ("direct_consumer", "direct-consumers"),
    ("config", "config"),
    ("leader_only", "leader-only"),
    ("stream_leader_only", "stream-leader-only"),
    ("raft", "raft"),
    ("include_unused", "unused"),
];
const GATEWAY_OPTIONS: [(&str, &str); 3] =
    [("name", "gw_name"), ("accounts", "accs"), ("account_name", "acc_name")];

/// Serves requests one at a time, and optionally publishes the `STATSZ` heartbeat.
pub fn serve_requests(
    requests: &QueueReceiver<Box<Request>>,
    sends_heartbeats: bool,
    server: &ServerKeys,
    state: &AdminState,
) {
    let (control, mut executor, mut beat) = (state.control(), None, Instant::now() + HEARTBEAT_FIRST);
    loop {
        if Instant::now() >= beat {
            beat = Instant::now() + HEARTBEAT;
            let system = state.system_account().filter(|_| sends_heartbeats);
            executor = executor.or_else(|| system.and_then(|_| start()));
            if let Some((system, executor)) = system.zip(executor.as_ref()) {
                server.set_cluster(executor.block_on(link_status(state)).name);
                control.publish(
                    0,
                    system,
                    format!("$SYS.SERVER.{}.STATSZ", server.id),
                    server.encode_message(executor.block_on(statistics(state)), unix_nanos()),
                );
            }
        }
        let Some(request) = requests.take(beat.saturating_duration_since(Instant::now())) else { continue };
        executor = executor.or_else(start);
        let payload =
            executor.as_ref().and_then(|executor| executor.block_on(answer(&request, server, state)));
        let at = request.client.at;
        payload
            .and_then(|payload| request.answer(payload))
            .into_iter()
            .for_each(|answer| control.send_command(at.shard, answer));
        control.send_command(at.shard, ControlCommand::Served(at.connection));
    }
}

/// Shard queries need this runtime's timers.
fn start() -> Option<Runtime> {
    let executor = Builder::new_current_thread().enable_time().build();
    executor.inspect_err(|error| tracing::error!("cannot answer a $SYS request: {error}")).ok()
}

/// Returns `None` if the request is for other servers or is unknown.
async fn answer(request: &Request, server: &ServerKeys, state: &AdminState) -> Option<Vec<u8>> {
    if request.message.subject.starts_with("$JS.API.") {
        return cluster::answer_system(state, request).await;
    }
    let error = |code: u16, text: &str| {
        server.encode_message(json!({ "error": { "code": code, "description": text } }), unix_nanos())
    };
    let options = match serde_json::from_slice(&request.message.payload) {
        _ if request.message.payload.is_empty() => json!({}),
        Ok(Value::Null) => json!({}),
        Ok(options @ Value::Object(_)) => options,
        _ => return Some(error(400, "the request payload must be a JSON object")),
    };
    server.set_cluster(link_status(state).await.name);
    let handler = SystemRequest { state, options: matches_filters(&options, server).then_some(options)? };
    let own = request.client.account.as_str();
    let members = match request.message.subject.split('.').collect::<Vec<&str>>()[2..] {
        ["USER", _] => Ok(user(request, state)),
        [_, _, name] if request.service == Service::Own => handler.of_account(Some(own), name).await?,
        ["SERVER", _, "IDZ"] => {
            return Some(
                json!({ "name": server.name, "host": server.host, "id": server.id }).to_string().into(),
            );
        }
        ["SERVER", _] | ["SERVER", _, "STATSZ"] => Ok(statistics(state).await),
        ["SERVER", id, name @ ("RELOAD" | "KICK" | "LDM")] if id == server.id => {
            handler.operate(name, request).await
        }
        ["SERVER", _, name] => handler.of_server(name).await?,
        ["ACCOUNT", "PING", name @ "STATZ"] => handler.of_account(None, name).await?,
        ["ACCOUNT", account, name] => handler.of_account(Some(account), name).await?,
        _ => return None,
    };
    let payload = members.map_or_else(
        |(_, _, text)| error(500, text.trim()),
        |members| server.encode_message(members, unix_nanos()),
    );
    let fits = payload.len() <= state.settings().payload_bytes_max;
    Some(if fits {
        payload
    } else {
        error(500, "the response exceeds max_payload: page it with limit and offset")
    })
}

/// Whether the request's filters select this server.
fn matches_filters(options: &Value, server: &ServerKeys) -> bool {
    let fits = |key: &str, own: &str| match options[key].as_str().unwrap_or_default() {
        wanted if options["exact_match"] == true => wanted.is_empty() || wanted == own,
        wanted => own.contains(wanted),
    };
    let mut tags = options["tags"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let domain = server.streams_domain.as_deref().unwrap_or_default();
    let names = [
        ("server_name", &*server.name),
        ("host", &server.host),
        ("cluster", &server.cluster()),
        ("domain", domain),
    ];
    names.iter().all(|(key, own)| fits(key, own)) && tags.all(|tag| server.tags.contains(&tag.to_lowercase()))
}

struct SystemRequest<'s> {
    state: &'s AdminState,
    options: Value,
}

impl SystemRequest<'_> {
    async fn of_server(&self, name: &str) -> Option<Result<Value, Response>> {
        let data = match name {
            "VARZ" | "CONNZ" | "SUBSZ" | "ROUTEZ" | "GATEWAYZ" | "LEAFZ" | "ACCOUNTZ" => {
                self.page(&name.to_lowercase(), &[]).await
            }
            "JSZ" => match self.page("jsz", &[]).await {
                Err((_, _, text)) if text == nats::jsz::NOT_LEADER => return None,
                page => page,
            },
            "HEALTHZ" if self.state.draining.load(Ordering::Relaxed) => {
                Ok(json!({ "status": "error", "status_code": 500 }))
            }
            "HEALTHZ" => self.page("accstatz", &[]).await.map(|_| match self.health_problem() {
                Some(error) => json!({ "status": "unavailable", "status_code": 503, "error": error }),
                None => json!({ "status": "ok", "status_code": 200 }),
            }),
            "RAFTZ" => Ok(json!({})),
            _ => return None,
        };
        Some(data.map(|data| json!({ "data": data })))
    }

    fn health_problem(&self) -> Option<String> {
        nats::health_problem(self.state, |switch| self.options[switch] == true)
    }

    /// Options cannot override `account`, because other accounts may import this service. Only `STATZ` can
    /// cover all accounts.
    async fn of_account(&self, account: Option<&str>, name: &str) -> Option<Result<Value, Response>> {
        let only = [("acc", account.unwrap_or_default()), ("unused", "1"), ("subs", "1")];
        let data = match name {
            _ if account == Some("") => return None,
            "CONNZ" | "LEAFZ" => self.page(&name.to_lowercase(), &only[..1]).await,
            "SUBSZ" => self.page("subsz", &only).await.map(|mut page| {
                // The other figures span all accounts.
                let kept = ["server_id", "now", "total", "offset", "limit", "subscriptions_list"];
                page.as_object_mut().expect("a page").retain(|key, _| kept.contains(&key.as_str()));
                page["num_subscriptions"] = page["total"].clone();
                page
            }),
            "INFO" => self.page("accountz", &only).await.map(|mut page| page["account_detail"].take()),
            // As in nats-server, this request has no `leader_only`.
            "JSZ" => self.page("jsz", &[only[0], ("leader-only", "0")]).await.and_then(|page| {
                page["account_details"].get(0).cloned().ok_or((500, TEXT, "jetstream not enabled".to_owned()))
            }),
            "STATZ" | "CONNS" => {
                self.page("accstatz", if name == "CONNS" { &only } else { &[] }).await.map(|mut page| {
                    let named = account.map_or_else(
                        || self.options["accounts"].as_array().cloned().unwrap_or_default(),
                        |one| vec![json!(one)],
                    );
                    page["account_statz"]
                        .as_array_mut()
                        .expect("a list")
                        .retain(|one| named.is_empty() || named.contains(&one["acc"]));
                    page
                })
            }
            _ => return None,
        };
        if name == "CONNS" {
            let mut members = data.ok()?["account_statz"].get(0)?.clone();
            members["type"] = json!("io.nats.server.advisory.v1.account_connections");
            return Some(Ok(members));
        }
        Some(data.map(|data| json!({ "data": data })))
    }

    /// `fixed` overrides the request's options, because the first value of a parameter wins.
    async fn page(&self, name: &str, fixed: &[(&str, &str)]) -> Result<Value, Response> {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(fixed);
        query.extend_pairs(
            (self.options["subscriptions_detail"] == true && ["connz", "gatewayz"].contains(&name))
                .then_some(("subs", "detail")),
        );
        let state =
            self.options["state"].as_u64().and_then(|state| ["open", "closed", "all"].get(state as usize));
        query.extend_pairs(state.map(|state| ("state", state)));
        let of_gateways = GATEWAY_OPTIONS.into_iter().filter(|_| name == "gatewayz");
        for (option, key) in OPTIONS.into_iter().chain(of_gateways) {
            match &self.options[option] {
                Value::Null => &mut query,
                Value::String(text) => query.append_pair(key, text),
                other => query.append_pair(key, &other.to_string()),
            };
        }
        match nats::page(self.state, &format!("/{name}"), &Query(&query.finish()))
            .await
            .expect("the page exists")
        {
            (200, _, text) => Ok(text.parse().expect("monitoring pages are JSON")),
            refusal => Err(refusal),
        }
    }

    async fn operate(&self, name: &str, request: &Request) -> Result<Value, Response> {
        let (state, number) = (self.state, self.options["cid"].as_u64());
        let done = match name {
            "RELOAD" => operations::reload(state).await,
            "KICK" => operations::kick(state, number.unwrap_or(0)).await,
            _ => operations::command_connection(state, number.unwrap_or(0), ControlCommand::AskToLeave).await,
        };
        let data = json!({
            "path": request.message.subject, "about": number.map(|number| number.to_string()),
            "status": operations::to_response(done.clone()).0, "account": request.client.account,
            "user": request.client.user, "address": request.client.peer.map(|peer| peer.ip()),
        });
        state.control().audit(|| Event::new("admin.request", data));
        done.map(|()| json!({}))
    }
}

async fn statistics(state: &AdminState) -> Value {
    let varz = nats::varz(state, link_status(state).await);
    let same = [
        "start",
        "mem",
        "cores",
        "cpu",
        "connections",
        "total_connections",
        "subscriptions",
        "slow_consumers",
        "slow_consumer_stats",
        "stale_connections",
        "stalled_clients",
        "gomaxprocs",
    ];
    let mut all: Value = same.into_iter().map(|key| (key, varz[key].clone())).collect();
    for (key, way) in [
        ("sent", "out"),
        ("sent_to_clients", "out_client"),
        ("received", "in"),
        ("received_from_clients", "in_client"),
    ] {
        all[key] = json!({ "msgs": varz[format!("{way}_msgs")], "bytes": varz[format!("{way}_bytes")] });
    }
    (all["active_accounts"], all["active_servers"]) =
        (json!(state.settings().account_names().len()), json!(1 + varz["remotes"].as_u64().unwrap_or(0)));
    let links = nats::links(state, false).await.unwrap_or_default();
    let routes = links.iter().filter(|link| link.role == Role::Route).map(|link| {
        let (route, traffic) = (&link.connection, &link.connection.traffic);
        json!({
            "rid": route.number, "name": route.name.as_str(), "pending": route.pending_bytes,
            "sent": { "msgs": traffic.messages_out, "bytes": traffic.bytes_out },
            "received": { "msgs": traffic.messages_in, "bytes": traffic.bytes_in },
        })
    });
    (all["routes"], all["gateways"]) = (routes.collect(), nats::gatewayz::statistics(&links));
    omit_empty(&mut all);
    if let Some(jetstream) = nats::jsz::statsz(state).await {
        all["jetstream"] = jetstream;
    }
    json!({ "statsz": all })
}

fn user(request: &Request, state: &AdminState) -> Value {
    let text = |rule: &Rule| {
        rule.group.as_ref().map_or(rule.pattern.clone(), |group| format!("{} {group}", rule.pattern))
    };
    let list = |rules: &[Rule]| rules.iter().map(text).collect::<Vec<String>>();
    let rules = |of: &Rules| json!({ "allow": of.allow.as_deref().map(list), "deny": list(&of.deny) });
    let permissions = request.permissions.as_ref().map(|own| {
        let or_none = |limit: Option<u64>| limit.map_or(json!(-1), Value::from);
        let responses =
            own.responses.map(|rule| (or_none(rule.messages_max.map(u64::from)), or_none(rule.nanos_max)));
        let responses = responses.map(|(max, ttl)| json!({ "max": max, "ttl": ttl }));
        json!({ "publish": rules(&own.publish), "subscribe": rules(&own.subscribe), "responses": responses })
    });
    let client = &request.client;
    let mut data = json!({
        "user": client.user, "account": client.account, "account_name": state.account_name(&client.account),
        "permissions": permissions,
        "expires": client.expires.map(|at| at.saturating_sub(agreed_unix_nanos())),
    });
    omit_empty(&mut data);
    json!({ "data": data })
}
