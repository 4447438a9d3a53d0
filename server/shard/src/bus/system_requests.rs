//! Requests to the server's `$SYS` subjects. The control plane answers them while the client is paused, so
//! each client has one message in progress.

use super::Bus;
use crate::auth::Delegation;
use crate::base::ids::{AccountId, ConnectionId};
use crate::base::reserved::SERVER_INBOX;
use crate::budget::steps::{INFO_STEPS, steps_of};
use crate::control::{Service, SystemMessage};
use crate::event::follow_up::FollowUp;
use crate::event::turn::Turn;
use crate::metrics::Counter;

pub const USER_INFO: &str = "$SYS.REQ.USER.INFO";

/// Through imports, one message may be many requests.
const UNDER_WAY_MAX: u32 = 4;
/// A link carries the requests of many clients and is not paused.
const UNDER_WAY_PER_LINK_MAX: u32 = 256;

/// The service that handles a subject in an account.
#[cold]
pub fn service(bus: &Bus, account: AccountId, subject: &[u8]) -> Option<Service> {
    let access = bus.accounts.access();
    if subject.starts_with(SERVER_INBOX.as_bytes()) {
        return (access.delegation != Delegation::None).then_some(Service::Inbox);
    }
    if access.system_account.is_none()
        && !(access.has_default_system_account && subject == USER_INFO.as_bytes())
    {
        return None;
    }
    let is_system = access.system_account == Some(account.0);
    let asked = std::str::from_utf8(subject.strip_prefix(b"$SYS.REQ.")?).ok()?;
    match *asked.splitn(4, '.').collect::<Vec<&str>>() {
        ["USER", "INFO"] | ["ACCOUNT", "PING", "CONNZ"] => Some(Service::Own),
        ["SERVER", "PING", "CONNZ"] | ["ACCOUNT", "PING", "STATZ"] if !is_system => Some(Service::Own),
        _ if !is_system => None,
        ["CLAIMS", _] | ["ACCOUNT", _, "CLAIMS", _] => {
            (access.delegation == Delegation::Operator).then_some(Service::Claims)
        }
        ["SERVER", "PING"] | ["SERVER", "PING", _] | ["ACCOUNT", _, _] => Some(Service::Server),
        ["SERVER", id, _] if id == bus.identity.server_id => Some(Service::Server),
        _ => None,
    }
}

/// The patterns of the services that other servers can ask. Requests about a client's own user stay local.
pub fn patterns(bus: &Bus, account: AccountId) -> Vec<String> {
    let (access, own) = (bus.accounts.access(), format!("SERVER.{}.*", bus.identity.server_id));
    let claims =
        ["CLAIMS.*", "ACCOUNT.*.CLAIMS.*"].into_iter().filter(|_| access.delegation == Delegation::Operator);
    let all = ["SERVER.PING", "SERVER.PING.*", "ACCOUNT.*.*", &own].into_iter().chain(claims);
    all.filter(|_| access.system_account == Some(account.0)).map(|rest| format!("$SYS.REQ.{rest}")).collect()
}

/// Passes a message to the control plane if it serves the subject. Returns whether it does.
#[cold]
pub fn submit(
    bus: &mut Bus,
    (client, account): (ConnectionId, AccountId),
    subject: &[u8],
    reply: Option<&[u8]>,
    payload: &[u8],
    turn: &mut Turn<'_>,
) -> bool {
    service(bus, account, subject)
        .is_some_and(|service| submit_to(service, bus, (client, account), (subject, reply), payload, turn))
}

pub fn submit_to(
    service: Service,
    bus: &mut Bus,
    (client, account): (ConnectionId, AccountId),
    (subject, reply): (&[u8], Option<&[u8]>),
    payload: &[u8],
    turn: &mut Turn<'_>,
) -> bool {
    let port = bus.sinks.links.ports.get_mut(&client);
    if !bus.sinks.delivery.is_open(client) || port.is_some() && service == Service::Own {
        return false;
    }
    turn.counters.add(Counter::SystemRequests, 1);
    let bytes_max = match service {
        Service::Claims => 1 << 20,
        // Resolvers answer with an account JWT, or with the keys of all their accounts.
        Service::Inbox if bus.accounts.access().system_account == Some(account.0) => 4 << 20,
        Service::Inbox => 64 << 10,
        Service::Server | Service::Own => 4 << 10,
    };
    let pauses = bus.sinks.delivery.receivers.get(client).map_or(0, |receiver| receiver.pauses);
    let is_busy =
        port.as_ref().map_or(pauses >= UNDER_WAY_MAX, |port| port.requests >= UNDER_WAY_PER_LINK_MAX);
    if payload.len() > bytes_max || is_busy || bus.draining {
        turn.counters.add(Counter::SystemRequestsDropped, 1);
        return true;
    }
    turn.charge(INFO_STEPS + steps_of(payload.len()));
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let (subject, reply) = (text(subject), reply.map(text));
    let message = SystemMessage { account, subject, reply, headers: Vec::new(), payload: payload.to_vec() };
    turn.follow_ups.push(FollowUp::Request(client, service, Box::new(message)));
    match port {
        Some(port) => port.requests += 1,
        None => bus.sinks.delivery.pause_and_yield(client, turn),
    }
    true
}
