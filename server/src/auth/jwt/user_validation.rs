//! Converts a user JWT's permissions, and checks its restrictions on connection type, address and time.

use super::claims::{Sources, Subjects, TimeRange, UserLimits};
use super::token::AuthError;
use ipnet::IpNet;
use jiff::Timestamp;
use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use ringbolt_shard::auth::{Login, Permissions, Responses, Rule, Rules, Transport};

/// Each message to an overlapping wildcard subscription is checked against all of these rules.
const DENIED_SUBSCRIPTIONS_MAX: usize = 128;
const RULES_MAX: usize = 4096;

impl UserLimits {
    /// Whether nothing is set, as required for users of a scoped signing key.
    pub fn are_empty(&self) -> bool {
        let limits = [self.subs, self.data, self.payload];
        limits.iter().flatten().all(|&limit| limit == 0)
            && UserLimits { subs: None, data: None, payload: None, ..self.clone() } == UserLimits::default()
    }

    /// Returns `None` if the JWT has no permissions.
    pub fn permissions(&self) -> Result<Option<Permissions>, AuthError> {
        let (mut publish, subscribe) = (rules(&self.publish, false)?, rules(&self.sub, true)?);
        if subscribe.deny.len() > DENIED_SUBSCRIPTIONS_MAX || publish.count() + subscribe.count() > RULES_MAX
        {
            return Err("the JWT has too many permission rules");
        }
        let responses = self.resp.as_ref().map(|value| {
            // Response permissions imply that other publishes are denied by default.
            publish.allow.get_or_insert_default();
            Responses {
                messages_max: if value.max == 0 {
                    Responses::DEFAULT.messages_max
                } else {
                    value.max.try_into().ok()
                },
                nanos_max: if value.ttl == 0 {
                    Responses::DEFAULT.nanos_max
                } else {
                    value.ttl.try_into().ok()
                },
            }
        });
        Ok(Some(Permissions { publish, subscribe, responses }).filter(|all| *all != Permissions::default()))
    }

    /// Checks the connection restrictions. Returns the end of the allowed time range, if there is one.
    pub fn admit(&self, login: &Login, now: u64) -> Result<Option<u64>, AuthError> {
        let connection_type = match (login.is_leaf, login.transport) {
            (true, Transport::WebSocket) => "LEAFNODE_WS",
            (true, _) => "LEAFNODE",
            (false, Transport::WebSocket) if login.is_mqtt => "MQTT_WS",
            (false, _) if login.is_mqtt => "MQTT",
            (false, Transport::WebSocket) => "WEBSOCKET",
            (false, _) => "STANDARD",
        };
        let allowed_types = &self.allowed_connection_types;
        if self.proxy_required
            || !allowed_types.is_empty()
                && !allowed_types.iter().any(|allowed| allowed.eq_ignore_ascii_case(connection_type))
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
        self.time_window_end(now)
    }

    fn time_window_end(&self, now: u64) -> Result<Option<u64>, AuthError> {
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
            self.times.iter().map(|range| end_of(range, now, &zone)).collect();
        let last = ends.map_err(|_| "the times claim must use HH:MM:SS")?.into_iter().flatten().max();
        last.map(Some).ok_or("the user may not connect at this time")
    }
}

/// The end of the range if `now` is within it. A range may cross midnight.
fn end_of(range: &TimeRange, now: DateTime, zone: &TimeZone) -> Result<Option<u64>, jiff::Error> {
    let (start, end) = (Time::strptime("%H:%M:%S", &range.start)?, Time::strptime("%H:%M:%S", &range.end)?);
    let day = match (start <= now.time(), now.time() < end) {
        (true, true) => now.date(),
        (false, true) if end < start => now.date(),
        (true, false) if end < start => now.date().tomorrow()?,
        _ => return Ok(None),
    };
    Ok(zone.to_timestamp(day.to_datetime(end))?.as_nanosecond().try_into().ok())
}

fn rules(list: &Subjects, has_groups: bool) -> Result<Rules, AuthError> {
    let rule = |text: &String| {
        Rule::parse(text).filter(|rule| text.trim() == text && (has_groups || rule.group.is_none()))
    };
    let each = |texts: &Vec<String>| {
        texts.iter().map(rule).collect::<Option<Vec<Rule>>>().ok_or("a permission has an invalid subject")
    };
    // An empty allow list alone does not restrict anything.
    let allow = list.allow.as_ref().filter(|allow| !allow.is_empty() || !list.deny.is_empty());
    Ok(Rules { allow: allow.map(each).transpose()?, deny: each(&list.deny)? })
}
