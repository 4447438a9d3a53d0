//! `/connz`: open and closed connections.

use super::connections::{Patterns, closed, open, patterns_of};
use super::layout::render;
use super::time;
use crate::io::admin::query::Query;
use crate::io::admin::state::{AdminState, Response, TEXT};
use ringbolt_shard::auth::tls::PeerCertificate;
use ringbolt_shard::auth::{GLOBAL_ACCOUNT, Protocol};
use ringbolt_shard::monitoring::connections::{ConnectionReport, PatternReport};
use serde::Serialize;
use std::cmp::{Ordering, Reverse};

/// The default page size.
pub(super) const LIMIT_DEFAULT: usize = 1024;

#[derive(Serialize)]
struct Page<'s> {
    server_id: &'s str,
    now: String,
    num_connections: usize,
    total: usize,
    offset: usize,
    limit: usize,
    connections: Vec<Connection<'s>>,
}

#[derive(Serialize)]
struct Connection<'r> {
    cid: u64,
    kind: &'static str,
    #[serde(rename = "type")]
    dialect: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    transport: Option<&'static str>,
    ip: String,
    port: u16,
    start: String,
    last_activity: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    stop: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    rtt: String,
    uptime: String,
    idle: String,
    pending_bytes: usize,
    in_msgs: u64,
    out_msgs: u64,
    in_bytes: u64,
    out_bytes: u64,
    subscriptions: usize,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'r str,
    #[serde(skip_serializing_if = "str::is_empty")]
    lang: &'r str,
    #[serde(skip_serializing_if = "str::is_empty")]
    version: &'r str,
    #[serde(skip_serializing_if = "str::is_empty")]
    tls_version: &'r str,
    #[serde(skip_serializing_if = "str::is_empty")]
    tls_cipher_suite: &'r str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    tls_peer_certs: &'r [PeerCertificate],
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tls_first: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    authorized_user: &'r str,
    #[serde(skip_serializing_if = "str::is_empty")]
    account: &'r str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subscriptions_list: Vec<&'r str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subscriptions_list_detail: Vec<Subscription<'r>>,
    #[serde(skip_serializing_if = "str::is_empty")]
    name_tag: &'r str,
    #[serde(skip_serializing_if = "str::is_empty")]
    mqtt_client: &'r str,
    #[serde(skip_serializing_if = "str::is_empty")]
    issuer_key: &'r str,
    #[serde(skip_serializing_if = "Option::is_none")]
    in_msgs_per_second: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    in_bytes_per_second: Option<u64>,
}

/// One subscription. The account is included only in lists that span accounts.
#[derive(Serialize)]
pub(super) struct Subscription<'r> {
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<&'r str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    account_tag: Option<&'r str>,
    subject: &'r str,
    #[serde(skip_serializing_if = "Option::is_none")]
    qgroup: Option<&'r str>,
    sid: &'r str,
    msgs: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    max: Option<u64>,
    cid: u64,
}

impl<'r> Subscription<'r> {
    pub(super) fn new(report: &'r PatternReport, account: Option<&'r str>) -> Subscription<'r> {
        Subscription {
            account,
            account_tag: account,
            subject: &report.pattern,
            qgroup: report.group.as_deref(),
            sid: &report.id,
            msgs: report.delivered,
            max: report.deliveries_max,
            cid: report.number,
        }
    }
}

/// The query parameters.
struct Options {
    open: bool,
    closed: bool,
    /// The account filter applies before `total` is counted; the id and user filters apply after.
    number: u64,
    user: Option<String>,
    account: Option<String>,
    mqtt: Option<String>,
    with_users: bool,
    patterns: bool,
    details: bool,
    offset: usize,
    limit: usize,
}

impl Options {
    fn read(query: &Query<'_>) -> Result<Options, Response> {
        let with_users = query.boolean("auth")?;
        let (patterns, details) = query.details("subs")?;
        let (offset, limit) = paging(query)?;
        let number = query.number("cid")?;
        let (open, closed) = match query.text("state").unwrap_or_default().to_ascii_lowercase().as_str() {
            "" | "open" => (true, false),
            "closed" => (false, true),
            "any" | "all" => (true, true),
            _ => {
                let state = query.text("state").unwrap_or_default();
                return Err((400, TEXT, format!("Error decoding state for {state}")));
            }
        };
        let [user, account] = ["user", "acc"].map(|key| query.text(key).map(String::from));
        let mqtt = query.text("mqtt_client").map(String::from);
        let limit = if number > 0 { 1 } else { limit };
        Ok(Options {
            open,
            closed,
            number,
            user,
            account,
            mqtt,
            with_users,
            patterns,
            details,
            offset,
            limit,
        })
    }

    fn takes(&self, report: &ConnectionReport) -> bool {
        let is_user = self.user.as_ref().is_none_or(|user| *user == report.user);
        let is_client =
            self.mqtt.as_ref().is_none_or(|id| report.protocol() == Protocol::Mqtt && *id == report.name);
        (self.number == 0 || self.number == report.number) && is_user && is_client
    }
}

/// `offset` and `limit`.
pub(super) fn paging(query: &Query<'_>) -> Result<(usize, usize), Response> {
    let (offset, limit) = (query.integer("offset")?, query.integer("limit")?);
    let limit = usize::try_from(limit).unwrap_or_default();
    Ok((usize::try_from(offset).unwrap_or_default(), if limit == 0 { LIMIT_DEFAULT } else { limit }))
}

pub(super) async fn page(state: &AdminState, query: &Query<'_>) -> Result<Response, Response> {
    let wanted = Options::read(query)?;
    let order = order(&query.text("sort").unwrap_or_default(), &wanted)?;
    let mut reports = if wanted.open { open(state).await? } else { Vec::new() };
    if wanted.closed {
        reports.extend(closed(state).await?);
    }
    reports.retain(|report| wanted.account.as_ref().is_none_or(|account| *account == report.account));
    let total = reports.len();
    reports.retain(|report| wanted.takes(report));
    reports.sort_by(|left, right| order(left, right).then(left.number.cmp(&right.number)));
    let listed: Vec<ConnectionReport> = reports.into_iter().skip(wanted.offset).take(wanted.limit).collect();
    let patterns = if wanted.patterns { patterns_of(state, &listed).await? } else { Patterns::new() };
    let now = time::now();
    Ok(render(&Page {
        server_id: &state.info.server_id,
        now: time::rfc3339(now),
        num_connections: listed.len(),
        total,
        offset: wanted.offset,
        limit: wanted.limit,
        connections: listed.iter().map(|report| connection(report, &patterns, now, &wanted)).collect(),
    }))
}

fn connection<'r>(
    report: &'r ConnectionReport,
    patterns: &'r Patterns,
    now: u64,
    wanted: &Options,
) -> Connection<'r> {
    let own = patterns.get(&report.at).filter(|_| report.ended.is_none()).map_or(&[][..], Vec::as_slice);
    let (brief, detailed) = if wanted.details { (&[][..], own) } else { (own, &[][..]) };
    let until = report.ended.map_or(now, |ended| ended.unix_nanos);
    let account = if report.account == GLOBAL_ACCOUNT { "" } else { report.account.as_str() };
    let secured = report.secured.as_deref();
    let render = |text: &'r str| if wanted.with_users { text } else { "" };
    Connection {
        cid: report.number,
        kind: "Client",
        dialect: report.kind(),
        transport: report.native_transport(),
        ip: report.peer.map(|peer| peer.ip().to_string()).unwrap_or_default(),
        port: report.peer.map_or(0, |peer| peer.port()),
        start: time::rfc3339(report.opened),
        last_activity: time::rfc3339(report.heard),
        stop: report.ended.map(|ended| time::rfc3339(ended.unix_nanos)),
        reason: report.ended.map(|ended| ended.reason),
        rtt: time::duration(report.round_trip_nanos),
        uptime: time::since(until.saturating_sub(report.opened)),
        idle: time::since(until.saturating_sub(report.heard)),
        pending_bytes: report.pending_bytes,
        in_msgs: report.traffic.messages_in,
        out_msgs: report.traffic.messages_out,
        in_bytes: report.traffic.bytes_in,
        out_bytes: report.traffic.bytes_out,
        subscriptions: report.subscriptions,
        name: &report.name,
        mqtt_client: if report.protocol() == Protocol::Mqtt { &report.name } else { "" },
        lang: &report.lang,
        version: &report.version,
        tls_version: secured.map_or("", |secured| &secured.version),
        tls_cipher_suite: secured.map_or("", |secured| &secured.cipher_suite),
        tls_peer_certs: secured.filter(|_| wanted.with_users).map_or(&[], |secured| &secured.certificates),
        tls_first: secured.is_some_and(|secured| secured.first),
        authorized_user: render(&report.user),
        account: render(account),
        subscriptions_list: brief.iter().map(|pattern| pattern.pattern.as_str()).collect(),
        subscriptions_list_detail: detailed.iter().map(|pattern| Subscription::new(pattern, None)).collect(),
        name_tag: render(account),
        issuer_key: render(&report.issuer),
        in_msgs_per_second: report.rate.map(|[messages, _]| messages),
        in_bytes_per_second: report.rate.map(|[_, bytes]| bytes),
    }
}

type Order = fn(&ConnectionReport, &ConnectionReport) -> Ordering;

/// The comparison for the `sort` parameter.
fn order(by: &str, wanted: &Options) -> Result<Order, Response> {
    macro_rules! by {
        ($report:ident => $key:expr) => {
            |left, right| {
                let key = |$report: &ConnectionReport| $key;
                key(left).cmp(&key(right))
            }
        };
    }
    let order: Order = match by {
        "" | "cid" => by!(report => report.number),
        "start" => by!(report => report.opened),
        "subs" => by!(report => Reverse(report.subscriptions)),
        "pending" => by!(report => Reverse(report.pending_bytes)),
        "msgs_to" => by!(report => Reverse(report.traffic.messages_out)),
        "msgs_from" => by!(report => Reverse(report.traffic.messages_in)),
        "bytes_to" => by!(report => Reverse(report.traffic.bytes_out)),
        "bytes_from" => by!(report => Reverse(report.traffic.bytes_in)),
        "last" => by!(report => Reverse(report.heard)),
        "idle" => by!(report => report.heard),
        "uptime" => by!(report => Reverse(report.opened)),
        "rtt" => by!(report => Reverse(report.round_trip_nanos)),
        "stop" | "reason" if wanted.open => {
            return Err((400, TEXT, format!("sort by {by} only valid on closed connections")));
        }
        "stop" => by!(report => Reverse(report.ended.map(|ended| ended.unix_nanos))),
        "reason" => by!(report => report.ended.map(|ended| ended.reason)),
        _ => return Err((400, TEXT, format!("invalid sorting option: {by}"))),
    };
    Ok(order)
}
