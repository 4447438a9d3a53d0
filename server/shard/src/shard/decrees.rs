//! What the authority and the services of the server have decided, carried out.

use crate::access::{Claim, Grant, Verdict};
use crate::bus::Bus;
use crate::clients::admission::{Finding, Identity};
use crate::clients::{Client, Clients};
use crate::identity::ConnectionId;
use crate::message::{Payload, Publication};
use crate::outcome::{Answer, Outcome};
use crate::post::{Bulletin, Decree, Notice};
use crate::steps::{CONNECT_STEPS, steps_of};
use crate::turn::Turn;

/// A client, and what it said while its credentials were checked: that is to be handled now.
pub type Waited = Option<(ConnectionId, Vec<u8>)>;

pub fn obey(decree: &Decree, clients: &mut Clients, bus: &mut Bus, turn: &mut Turn<'_>) -> Waited {
    turn.charge(steps_of(0));
    match *decree {
        Decree::Verdict(id, ref verdict) => {
            let finding = verdict.as_ref().map(|grant| Identity::Granted(grant)).map_err(Clone::clone);
            let waited = found(id, finding, clients, bus, turn);
            if verdict.is_ok() && !bus.outlets.delivery.is_open(id) {
                turn.effects.notices.push(Notice::Left(id));
            }
            return waited;
        }
        Decree::Amend(id, ref grant) => amend(clients.get_mut(id)?, grant, bus, turn),
        Decree::Dismiss(id, reason) => clients.get_mut(id)?.dismiss(reason, bus, turn),
        Decree::AskToLeave(id) => {
            if let Client::Nats(client) = clients.get(id)? {
                client.send_info_again(true, bus, turn);
            }
        }
        Decree::Account(number, ref name) => {
            turn.charge(CONNECT_STEPS);
            bus.accounts.add(number, name);
        }
        Decree::Imports(account, ref links) => turn.charge(bus.accounts.links.replace(account, links)),
        Decree::Streams(account, limits) => bus.accounts.allow_streams(account, limits),
        Decree::Barrier(number) => turn.effects.notices.push(Notice::Reached(number)),
        // Nothing follows a fence, and nobody is promised more than a payload.
        Decree::Publish(ref message) | Decree::Answer(_, ref message)
            if bus.draining
                || message.headers.len() + message.payload.len() > bus.limits().payload_bytes_max => {}
        Decree::Publish(ref message) => publish(message, bus, turn),
        Decree::Answer(client, ref message) => {
            turn.charge(steps_of(message.payload.len()));
            let (reply, words) = (message.subject.as_bytes().into(), message.payload.as_slice().into());
            turn.outcomes.push(Outcome::Answer(Answer { client, account: message.account, reply, words }));
        }
        Decree::Served(id) => bus.outlets.delivery.let_go(id, turn),
        Decree::Lease(ref lease) => bus.buckets.leased(lease, turn.now),
    }
    None
}

/// The proof of a user of the list was checked.
pub fn verified(
    id: ConnectionId,
    verdict: Verdict,
    clients: &mut Clients,
    bus: &mut Bus,
    turn: &mut Turn<'_>,
) -> Waited {
    let user = clients.get(id)?.sender().principal.attempt.as_ref()?.user;
    let finding = user.filter(|_| verdict == Verdict::Proven).map(Identity::Listed);
    found(id, finding.ok_or_else(|| Claim::WRONG.into()), clients, bus, turn)
}

fn found(
    id: ConnectionId,
    finding: Finding<'_>,
    clients: &mut Clients,
    bus: &mut Bus,
    turn: &mut Turn<'_>,
) -> Waited {
    turn.charge(CONNECT_STEPS);
    let client = clients.get_mut(id).filter(|_| bus.outlets.delivery.is_open(id))?;
    Some((id, client.found(finding, bus, turn)))
}

fn amend(client: &mut Client, grant: &Grant, bus: &mut Bus, turn: &mut Turn<'_>) {
    if client.sender().principal.grant.is_none() || !bus.outlets.delivery.is_open(client.id()) {
        return;
    }
    if let Err(denial) = client.sender_mut().take_grant(grant, bus, turn) {
        return client.dismiss(denial.reason, bus, turn);
    }
    match client {
        Client::Native(client) => {
            client.take_limits(bus.limits());
            client.welcome(0, bus, turn);
        }
        Client::Nats(client) => client.change_limits(bus, turn),
    }
}

fn publish(message: &Bulletin, bus: &mut Bus, turn: &mut Turn<'_>) {
    let whole = [&message.headers[..], &message.payload].concat();
    turn.charge(CONNECT_STEPS + steps_of(whole.len()));
    let publication = Publication {
        account: message.account,
        reply: message.reply.as_deref().map(str::as_bytes),
        header_bytes: message.headers.len() as u32,
        payload: Payload::Copied(&whole),
        ..Publication::EMPTY
    };
    bus.say(&message.subject, &publication, turn);
}

/// Ends connections whose grants have, as far as the turn goes.
pub fn expire(clients: &mut Clients, bus: &mut Bus, turn: &mut Turn<'_>) {
    while turn.may_go_on()
        && let Some((_, id)) = bus.next_expiry().filter(|&(at, _)| at <= turn.now)
    {
        bus.expiries.pop_first();
        let client = clients.get_mut(id).expect("who leaves gives its grant back");
        let (_, reason) =
            client.sender().principal.grant().and_then(|grant| grant.expiry).expect("it is listed for that");
        client.dismiss(reason, bus, turn);
    }
}
