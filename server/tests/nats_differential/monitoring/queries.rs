//! What is asked, and what is left of an answer when all that may differ is taken away.

use super::pages::Known;
use super::people::People;
use crate::harness::dice::Dice;
use serde_json::{Map, Value, json};

pub struct Query {
    page: &'static str,
    parameters: Vec<(&'static str, String)>,
    /// The number of that connection is asked for.
    person: Option<String>,
}

/// What only one of them has: it is about the system account, about how subscriptions are found, or about the
/// software.
const ELSEWHERE: &[&str] = &[
    "system_account",
    "imports",
    "sublist_stats",
    "subscriptions",
    "num_subscriptions",
    "num_cache",
    "num_inserts",
    "num_removes",
    "num_matches",
    "cache_hit_rate",
    "max_fanout",
    "avg_fanout",
    "git_commit",
    "go",
    "version",
    "ringbolt",
    "feature_flags",
    "disk_io_wait_stats",
    "mem",
    "cpu",
    "gomaxprocs",
    "http_req_stats",
];

/// Parameters, and what they may be.
type Choices = &'static [(&'static str, &'static [&'static str])];

const CONNECTIONS: Choices = &[
    ("state", &["open", "closed", "any", "all", "CLOSED", "gone", "closed", "any"]),
    ("auth", &["1", "true", "0", "", "yes", "True", "t"]),
    ("subs", &["1", "true", "detail", "false", "DETAIL", "more"]),
    ("user", &["ann", "bob", "eve", "nobody", ""]),
    ("acc", &["A", "B", "$G", "C"]),
    ("filter_subject", &["a", "nobody.has"]),
    ("sort", &["cid", "start", "subs", "pending", "msgs_to", "msgs_from", "bytes_to", "bytes_from"]),
    ("sort", &["last", "idle", "uptime", "rtt", "stop", "reason", "CID", "x"]),
    ("limit", &["0", "1", "3", "-1", "x", "99999999999999999999", "%2b2"]),
    ("offset", &["0", "1", "3", "-1", "x", "9223372036854775807", "1000000"]),
    ("cid", &["-1", "x", "0", "%2b1"]),
    ("other", &["1"]),
];
const SUBSCRIPTIONS: Choices = &[
    ("subs", &["1", "true", "x", "0", "detail", "1", "1"]),
    ("test", &["a", "a.b", "a.*", "a..b", "b.c.d", "nothing.at.all"]),
    ("acc", &["A", "B", "C"]),
    ("limit", &["0", "-1", "x"]),
    ("offset", &["0", "-1", "x"]),
];
const OTHERS: &[(&str, Choices)] = &[
    ("/varz", &[]),
    ("/accountz", &[("acc", &["A", "B", "C", ""])]),
    ("/accstatz", &[("unused", &["1", "0", "x"])]),
    ("/routez", &[("subs", &["1", "x", "detail"])]),
    ("/leafz", &[("subs", &["1", "x", "detail"])]),
    ("/gatewayz", &[("accs", &["1", "x"]), ("gw_name", &["x"])]),
    ("/jsz", &[("accounts", &["1", "x"]), ("limit", &["1", "x"]), ("acc", &["A"]), ("streams", &["1", "x"])]),
    (
        "/healthz",
        &[("details", &["1", "x"]), ("js-enabled-only", &["0", "x"]), ("js-server-only", &["0", "x"])],
    ),
    ("/nothing", &[]),
    ("/connz/", &[]),
];

pub fn query(dice: &mut Dice, people: &People, unordered: bool) -> Query {
    let (page, choices) = match dice.below(10) {
        0..5 => ("/connz", CONNECTIONS),
        5 | 6 => (dice.pick(&["/subsz", "/subscriptionsz"]), SUBSCRIPTIONS),
        _ => OTHERS[dice.below(OTHERS.len() as u64) as usize],
    };
    let mut parameters: Vec<(&str, String)> = Vec::new();
    for _ in 0..dice.below(4).min(choices.len() as u64) {
        let (key, values) = choices[dice.below(choices.len() as u64) as usize];
        parameters.push((key, dice.pick(values).to_owned()));
    }
    let names: Vec<&String> = people.open.iter().map(|person| &person.name).chain(&people.gone).collect();
    let person = (page == "/connz" && !names.is_empty() && dice.chance(15))
        .then(|| names[dice.below(names.len() as u64) as usize].clone());
    let mut query = Query { page, parameters, person };
    if page == "/connz" && (unordered || !query.is_ordered()) {
        // A part of the list would have others on it.
        query.parameters.retain(|(key, _)| !matches!(*key, "limit" | "offset"));
        query.parameters.push(("limit", "1000000".to_owned()));
    }
    query
}

impl Query {
    pub fn path(&self, known: &Known) -> String {
        let cid = self.person.iter().map(|name| format!("cid={}", known[name]));
        let others = self.parameters.iter().map(|(key, value)| format!("{key}={value}"));
        let parameters: Vec<String> = cid.chain(others).collect();
        format!("{}?{}", self.page, parameters.join("&"))
    }

    fn value(&self, key: &str) -> &str {
        self.parameters.iter().find(|(name, _)| *name == key).map_or("", |(_, value)| value)
    }

    /// Whether no two connections are equals in the order that is asked for.
    fn is_ordered(&self) -> bool {
        matches!(self.value("sort"), "" | "cid" | "start")
    }

    /// What both servers say alike.
    pub fn comparable(&self, (status, body): &(u16, String), known: &Known) -> Value {
        let Ok(Value::Object(mut page)) = serde_json::from_str(body) else {
            // The one names its software where there is no page.
            let words = if *status == 404 { "" } else { body.as_str() };
            return json!({ "status": status, "words": words });
        };
        page.retain(|key, _| !ELSEWHERE.contains(&key.as_str()));
        without_chance(&mut page);
        match self.page {
            "/accountz" => {
                if let Some(Value::Object(detail)) = page.get_mut("account_detail") {
                    detail.retain(|key, _| !ELSEWHERE.contains(&key.as_str()));
                    without_chance(detail);
                }
                if let Some(Value::Array(accounts)) = page.get_mut("accounts") {
                    accounts.retain(|account| *account != "$SYS");
                    accounts.sort_by_key(Value::to_string);
                }
            }
            "/accstatz" => compare_traffic(&mut page),
            "/connz" => self.compare_connections(&mut page, known),
            "/subsz" | "/subscriptionsz" => self.compare_subscriptions(&mut page, known),
            _ => {}
        }
        json!({ "status": status, "page": page })
    }

    fn compare_connections(&self, page: &mut Map<String, Value>, known: &Known) {
        if page["connections"].is_null() {
            page["connections"] = json!([]);
        }
        let Some(Value::Array(connections)) = page.get_mut("connections") else { return };
        for connection in connections.iter_mut().filter_map(Value::as_object_mut) {
            name(connection, known);
            if connection.contains_key("stop") {
                // How much of its last words had been written by then.
                connection.remove("pending_bytes");
                connection.retain(|key, _| !key.starts_with("subscriptions_list"));
            }
            without_chance(connection);
            if let Some(Value::Array(patterns)) = connection.get_mut("subscriptions_list") {
                patterns.sort_by_key(Value::to_string);
            }
            if let Some(Value::Array(patterns)) = connection.get_mut("subscriptions_list_detail") {
                patterns.iter_mut().filter_map(Value::as_object_mut).for_each(|pattern| name(pattern, known));
                patterns.sort_by_key(Value::to_string);
            }
        }
        if self.value("limit") == "1000000" {
            connections.sort_by_key(Value::to_string);
        }
    }

    fn compare_subscriptions(&self, page: &mut Map<String, Value>, known: &Known) {
        if self.value("test").is_empty() {
            page.remove("total");
        }
        let list = page.remove("subscriptions_list").unwrap_or_else(|| json!([]));
        let Value::Array(mut patterns) = list else { return };
        let is_own = |pattern: &Value| !pattern["subject"].as_str().is_some_and(|text| text.starts_with('$'));
        patterns.retain(is_own);
        patterns.iter_mut().filter_map(Value::as_object_mut).for_each(|pattern| name(pattern, known));
        patterns.sort_by_key(Value::to_string);
        page.insert("patterns".to_owned(), json!(patterns));
    }
}

/// By account, without what each server counts in its own way.
fn compare_traffic(page: &mut Map<String, Value>) {
    let Some(Value::Array(accounts)) = page.get_mut("account_statz") else { return };
    accounts.retain(|account| account["acc"] != "$SYS");
    for account in accounts.iter_mut() {
        for key in ["sent", "received"] {
            account[key]["msgs"] = json!(account[key]["msgs"].is_u64());
            account[key]["bytes"] = json!(account[key]["bytes"].is_u64());
        }
        account["num_subscriptions"] = json!(account["num_subscriptions"].is_u64());
    }
    accounts.sort_by_key(Value::to_string);
}

/// Says whose it is instead of by which number.
fn name(entry: &mut Map<String, Value>, known: &Known) {
    let number = entry.get("cid").and_then(Value::as_u64);
    let person = known.iter().find(|(_, own)| Some(**own) == number).map(|(name, _)| name);
    entry.insert("cid".to_owned(), json!(person));
}

/// Leaves the type of what differs from moment to moment, and from server to server.
fn without_chance(entry: &mut Map<String, Value>) {
    const TIMES: &[&str] = &["now", "start", "last_activity", "stop", "config_load_time", "update_time"];
    for (key, value) in entry.iter_mut() {
        if TIMES.contains(&key.as_str()) {
            let text = value.as_str().unwrap_or_default();
            assert!(text.ends_with('Z') && text.contains('T'), "{key}: {text}");
            *value = json!("a time");
        }
        if ["uptime", "idle", "rtt"].contains(&key.as_str()) {
            assert!(value.as_str().is_some_and(|text| text.ends_with('s')), "{key}: {value}");
            *value = json!("a duration");
        }
        if ["server_id", "server_name", "port", "http_port"].contains(&key.as_str()) {
            *value = json!(null);
        }
        // `2.0` and `2` are the same number.
        if let Some(whole) = value.as_f64().filter(|number| number.fract() == 0.0) {
            *value = json!(whole as i64);
        }
    }
}
