//! The options of the verb `configure`, which are stored in the configuration of a queue's consumer.

use crate::base::task_requests::{creates_queue, option_lines};
use ringbolt_protocol::headers;
use ringbolt_streams::group_protocol::{LIMIT_KEYS, PAUSE, QueuePatch, Rate};
use ringbolt_streams::own_api::{ConsumerConfig, ConsumerInfo};
use ringbolt_streams::task_protocol::{
    ACK_WAIT, ATTEMPTS, BACKOFF, BACKOFF_KEY, CONCURRENCY, CREATE, KEEP, KEEP_KEY, RATE, SINCE, TENANT,
    TENANT_CONCURRENCY, TENANT_RATE, TENANT_TASKS, TIMEOUT, TIMEOUT_KEY, decode, is_token,
};
use ringbolt_streams::{duration_text, parse_duration};
use serde_json::{Value, json};

/// The header of each limit, and its name in the metadata.
const LIMITS: [(&str, &str); 5] = [
    (RATE, "rate"),
    (CONCURRENCY, "concurrency"),
    (TENANT_RATE, "tenant_rate"),
    (TENANT_CONCURRENCY, "tenant_concurrency"),
    (TENANT_TASKS, "tenant_tasks"),
];
const OF_TENANT: &str = "tenant_";

const ATTEMPTS_MAX: i64 = 100;
const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;
const DAY: u64 = 86_400 * SECOND;

#[derive(Clone, Debug, Default)]
pub struct QueueChange(Box<QueuePatch>);

fn parse_range(text: &str) -> Option<(u64, u64)> {
    let (least, most) = text.split_once("..")?;
    Some((parse_duration(least)?, parse_duration(most)?))
}

/// The value to store for a limit, or `None` to remove it. The error describes the valid values.
fn limit_value(limit: &str, text: &str) -> Result<Option<String>, &'static str> {
    if text == "0" {
        Ok(None)
    } else if limit.ends_with("rate") {
        Rate::parse(text).ok_or("a rate such as 100/1m with a period from 1ms to 744h, or 0 for none")?;
        Ok(Some(text.to_owned()))
    } else {
        let count: u32 = text.parse().map_err(|_| "a number up to 4294967295, or 0 for none")?;
        Ok((count > 0).then(|| count.to_string()))
    }
}

impl QueueChange {
    /// Reads the headers of a request. The error names the first invalid one.
    pub fn read(block: &[u8]) -> Result<QueueChange, String> {
        let mut change = QueueChange::default();
        let tenant = headers::find(block, TENANT).and_then(|name| str::from_utf8(name).ok());
        let tenant = tenant.filter(|name| is_token(name));
        change.0.since = headers::find(block, SINCE).map(|time| String::from_utf8_lossy(time).into_owned());
        for line in option_lines(block) {
            let line = String::from_utf8_lossy(line);
            let (name, text) = line.split_once(':').unwrap_or((&line, ""));
            let text = text.trim();
            let is_known = change
                .set(name, text, tenant)
                .map_err(|expected| format!("the header {name} must be {expected}, not \"{text:.64}\""))?;
            if !is_known {
                return Err(format!("configure takes no header {name:.64}"));
            }
        }
        let QueuePatch { attempts, ack_wait, pause, metadata, .. } = &*change.0;
        let only_reads = !creates_queue(block)
            && (attempts.is_none() && ack_wait.is_none() && pause.is_none() && metadata.is_empty());
        if tenant.is_some() && !only_reads && !metadata.keys().any(|key| key.contains(OF_TENANT)) {
            return Err(format!(
                "the header {TENANT} needs {TENANT}-Rate, {TENANT}-Concurrency or {TENANT}-Tasks"
            ));
        }
        Ok(change)
    }

    /// Returns whether the header is known. The error describes its valid values.
    fn set(&mut self, name: &str, text: &str, tenant: Option<&str>) -> Result<bool, &'static str> {
        let patch = &mut self.0;
        match name {
            ATTEMPTS => {
                let attempts = text.parse().ok().filter(|count| (1..=ATTEMPTS_MAX).contains(count));
                patch.attempts = Some(attempts.ok_or("a number from 1 to 100")?);
            }
            ACK_WAIT => {
                let wait = parse_duration(text).filter(|wait| (SECOND..=DAY).contains(wait));
                patch.ack_wait = Some(wait.ok_or("a duration from 1s to 24h")? as i64);
            }
            BACKOFF => {
                let range = parse_range(text).filter(|&(least, most)| least <= most && most <= DAY);
                let (least, most) = range.ok_or("a range such as 1s..5m, up to 24h")?;
                let range = format!("{}..{}", duration_text(least), duration_text(most));
                patch.metadata.insert(BACKOFF_KEY.into(), Some(range));
            }
            TIMEOUT => {
                let timeout = parse_duration(text).filter(|&time| time == 0 || time >= MILLISECOND);
                let timeout = timeout.ok_or("a duration of at least 1ms, or 0s for none")?;
                patch.metadata.insert(TIMEOUT_KEY.into(), (timeout > 0).then(|| duration_text(timeout)));
            }
            PAUSE => {
                let pause = parse_duration(text).filter(|&pause| pause <= 365 * DAY);
                patch.pause = Some(pause.ok_or("a duration up to 8760h, or 0s to resume")?);
            }
            KEEP => {
                let keeps: bool = text.parse().map_err(|_| "true or false")?;
                patch.metadata.insert(KEEP_KEY.into(), keeps.then(|| text.to_owned()));
            }
            CREATE => return Err("false, after one space"),
            TENANT if tenant == Some(text) => patch.tenant = Some(text.to_owned()),
            TENANT => return Err("one percent-encoded name of at most 200 bytes"),
            _ => {
                let Some((_, limit)) = LIMITS.into_iter().find(|&(header, _)| header == name) else {
                    return Ok(false);
                };
                let key = match tenant.filter(|_| limit.starts_with(OF_TENANT)) {
                    Some(tenant) => format!("{LIMIT_KEYS}{limit}.{tenant}"),
                    None => format!("{LIMIT_KEYS}{limit}"),
                };
                patch.metadata.insert(key, limit_value(limit, text)?);
            }
        }
        Ok(true)
    }

    /// The configuration with which to update the consumer, unless it is known to stay the same. Only the
    /// consumer's leader knows whether a pause is over, and the limits that the metadata lacks.
    pub fn apply(&self, info: &ConsumerInfo) -> Option<ConsumerConfig> {
        let found = &info.config;
        let QueuePatch { attempts, ack_wait, pause, metadata, .. } = &*self.0;
        let may_differ = attempts.is_some_and(|attempts| found.max_deliver != attempts)
            || ack_wait.is_some_and(|wait| found.ack_wait != wait)
            || pause.is_some()
            || info.stored_tenants > 0
            || found.pause_until.is_some()
            || metadata.iter().any(|(key, text)| found.metadata.get(key) != text.as_ref());
        may_differ.then(|| {
            let mut config = found.clone();
            config.metadata.insert(QueuePatch::KEY.into(), json!(self.0).to_string());
            config
        })
    }
}

/// The answer to `configure`.
pub fn describe(info: &ConsumerInfo, may_read_tasks: bool) -> String {
    let ConsumerInfo { config, pauses, shown_tenants, stored_tenants } = info;
    let option = |key| config.metadata.get(key).map(String::as_str);
    let mut answer = json!({ "attempts": config.max_deliver, "ack_wait": config.ack_wait });
    if option(KEEP_KEY) == Some("true") {
        answer["keep"] = true.into();
    }
    if !pauses.is_empty() {
        let without_cause = |pause: &Value| json!({ "scope": pause["scope"], "until": pause["until"] });
        let shown = |pause: &Value| if may_read_tasks { pause.clone() } else { without_cause(pause) };
        answer["pauses"] = pauses.iter().map(shown).collect();
    }
    if let Some(range) = option(BACKOFF_KEY) {
        answer["backoff"] = range.into();
    }
    if let Some(timeout) = option(TIMEOUT_KEY).and_then(parse_duration) {
        answer["timeout"] = timeout.into();
    }
    if let Some(time) = config.pause_until {
        answer["paused_until"] = time.to_string().into();
    }
    for (tenant, limits) in shown_tenants {
        answer["tenants"][decode(tenant.as_bytes())] = limits.clone();
    }
    if let unlisted @ 1.. = stored_tenants.saturating_sub(shown_tenants.len() as u64) {
        answer["unlisted_tenants"] = unlisted.into();
    }
    for (key, text) in &config.metadata {
        let Some(name) = key.strip_prefix(LIMIT_KEYS) else { continue };
        let (limit, tenant) = name.split_once('.').unwrap_or((name, ""));
        let value = text.parse::<u64>().map_or_else(|_| text.as_str().into(), Value::from);
        match limit.strip_prefix(OF_TENANT) {
            _ if LIMITS.iter().all(|&(_, known)| known != limit) => {}
            None => answer[limit] = value,
            Some(limit) if tenant.is_empty() => answer["tenant"][limit] = value,
            Some(limit) => answer["tenants"][decode(tenant.as_bytes())][limit] = value,
        }
    }
    answer.to_string()
}
