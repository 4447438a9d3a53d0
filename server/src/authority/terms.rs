//! What the terms of a user come to: permissions, and whether it may connect this way, from there, now.

use super::claims::{Hours, Sources, Subjects, Terms};
use super::token::Fault;
use ipnet::IpNet;
use jiff::Timestamp;
use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use ringbolt_shard::auth::{Login, Permissions, Responses, Rule, Rules, Transport};

/// A message is held against each of these for each wildcard subscription that may reach one.
const DENIED_SUBSCRIPTIONS_MAX: usize = 128;
const RULES_MAX: usize = 4096;

impl Terms {
    /// Whether they say nothing, as those of a scope's user must.
    pub fn are_empty(&self) -> bool {
        let limits = [self.subs, self.data, self.payload];
        limits.iter().flatten().all(|&limit| limit == 0)
            && Terms { subs: None, data: None, payload: None, ..self.clone() } == Terms::default()
    }

    /// Nothing, if they say nothing of subjects.
    pub fn permissions(&self) -> Result<Option<Permissions>, Fault> {
        let (mut publish, subscribe) = (rules(&self.publish, false)?, rules(&self.sub, true)?);
        if subscribe.deny.len() > DENIED_SUBSCRIPTIONS_MAX || publish.count() + subscribe.count() > RULES_MAX
        {
            return Err("the JWT has too many permission rules");
        }
        let responses = self.resp.as_ref().map(|said| {
            // Answers are an exception from nothing else, then.
            publish.allow.get_or_insert_default();
            Responses {
                messages_max: if said.max == 0 {
                    Responses::DEFAULT.messages_max
                } else {
                    said.max.try_into().ok()
                },
                nanos_max: if said.ttl == 0 {
                    Responses::DEFAULT.nanos_max
                } else {
                    said.ttl.try_into().ok()
                },
            }
        });
        Ok(Some(Permissions { publish, subscribe, responses }).filter(|all| *all != Permissions::default()))
    }

    /// Whether they let this client in. Returns until when, if only at some times of the day.
    pub fn admit(&self, login: &Login, now: u64) -> Result<Option<u64>, Fault> {
        let way = if login.transport == Transport::WebSocket { "WEBSOCKET" } else { "STANDARD" };
        let ways = &self.allowed_connection_types;
        if self.proxy_required
            || !ways.is_empty() && !ways.iter().any(|allowed| allowed.eq_ignore_ascii_case(way))
        {
            return Err("the connection type is not in the user's allowed_connection_types");
        }
        let networks: Result<Vec<IpNet>, _> = match &self.src {
            None => Ok(Vec::new()),
            Some(Sources::List(list)) => list.iter().map(|text| text.parse()).collect(),
            Some(Sources::WithCommas(text)) => {
                text.split_terminator(',').map(|text| text.trim().parse()).collect()
            }
        };
        let networks = networks.map_err(|_| "the src claim is not a list of CIDR networks")?;
        if !networks.is_empty()
            && !login.peer.is_some_and(|peer| networks.iter().any(|network| network.contains(&peer.ip())))
        {
            return Err("the client address is not in the user's src networks");
        }
        self.end_of_hours(now)
    }

    fn end_of_hours(&self, now: u64) -> Result<Option<u64>, Fault> {
        let zone = match self.times_location.as_str() {
            "" | "Local" => None,
            name => Some(
                TimeZone::get(name).map_err(|_| "times_location is not in this host's time zone database")?,
            ),
        };
        if self.times.is_empty() {
            return Ok(None);
        }
        let zone = zone.unwrap_or_else(TimeZone::system);
        let now = zone.to_datetime(Timestamp::from_nanosecond(now.into()).expect("584 years fit"));
        let ends: Result<Vec<Option<u64>>, _> =
            self.times.iter().map(|hours| end_of(hours, now, &zone)).collect();
        let last = ends.map_err(|_| "the times claim must use HH:MM:SS")?.into_iter().flatten().max();
        last.map(Some).ok_or("the user may not connect at this time")
    }
}

/// When these hours are over, if they have begun; they may pass midnight.
fn end_of(hours: &Hours, now: DateTime, zone: &TimeZone) -> Result<Option<u64>, jiff::Error> {
    let (start, end) = (Time::strptime("%H:%M:%S", &hours.start)?, Time::strptime("%H:%M:%S", &hours.end)?);
    let day = match (start <= now.time(), now.time() < end) {
        (true, true) => now.date(),
        (false, true) if end < start => now.date(),
        (true, false) if end < start => now.date().tomorrow()?,
        _ => return Ok(None),
    };
    Ok(zone.to_timestamp(day.to_datetime(end))?.as_nanosecond().try_into().ok())
}

fn rules(list: &Subjects, has_groups: bool) -> Result<Rules, Fault> {
    let rule = |text: &String| {
        Rule::parse(text).filter(|rule| text.trim() == text && (has_groups || rule.group.is_none()))
    };
    let each = |texts: &Vec<String>| {
        texts.iter().map(rule).collect::<Option<Vec<Rule>>>().ok_or("a permission has an invalid subject")
    };
    // By itself an empty list says nothing.
    let allow = list.allow.as_ref().filter(|allow| !allow.is_empty() || !list.deny.is_empty());
    Ok(Rules { allow: allow.map(each).transpose()?, deny: each(&list.deny)? })
}
