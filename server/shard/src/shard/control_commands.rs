//! Applies control commands and verification results.

use crate::auth::{Denial, Grant, UserMatch, Verdict};
use crate::base::close_reason::CloseReason;
use crate::base::ids::ConnectionId;
use crate::budget::steps::{CONNECT_STEPS, steps_of};
use crate::bus::Bus;
use crate::clients::authentication::{AuthResult, Identity};
use crate::clients::{Client, Clients};
use crate::cluster::notes::Dismissal;
use crate::control::{ControlCommand, ControlEvent, SystemMessage};
use crate::event::follow_up::{FollowUp, ServerReply};
use crate::event::turn::Turn;
use crate::message::{Payload, Publication};

/// A client and the input buffered during its verification, to be processed now.
pub type BufferedInput = Option<(ConnectionId, Vec<u8>)>;

pub fn apply(
    command: &ControlCommand,
    clients: &mut Clients,
    bus: &mut Bus,
    turn: &mut Turn<'_>,
) -> BufferedInput {
    turn.charge(steps_of(0));
    match *command {
        ControlCommand::Verdict(id, ref verdict) => {
            let auth_result = verdict.as_ref().map(|grant| Identity::Granted(grant)).map_err(Clone::clone);
            let waited = apply_auth_result(id, auth_result, clients, bus, turn);
            if verdict.is_ok() && !bus.sinks.delivery.is_open(id) {
                turn.effects.notices.push(ControlEvent::Left(id));
            }
            return waited;
        }
        ControlCommand::Amend(id, ref grant) => amend(clients.get_mut(id)?, grant, bus, turn),
        ControlCommand::Dismiss(id, reason) => clients.get_mut(id)?.dismiss(reason, bus, turn),
        ControlCommand::Registry(ref settings) => bus.registry.settings = Some(settings.clone()),
        ControlCommand::InteractiveShards(shards) => bus.sinks.mesh.set_interactive_shards(shards),
        ControlCommand::ClusterName(_) if bus.sinks.links.is_enabled => {}
        ControlCommand::ClusterName(ref name) => bus.sinks.links.view.name.text.clone_from(name),
        ControlCommand::RemoteStreams(ref patterns) => bus.announcer().restore_remote_streams(patterns, turn),
        ControlCommand::SharedMemory(id) => clients.get_mut(id)?.sender_mut().uses_shm = true,
        ControlCommand::AskToLeave(id) => match clients.get_mut(id)? {
            Client::Nats(client) => client.send_info_again(true, bus, turn),
            Client::Native(client) => {
                client.handshake.is_asked_to_leave = true;
                client.send_notices(bus, turn);
            }
            _ => {}
        },
        ControlCommand::Account(number, ref name) => {
            turn.charge(CONNECT_STEPS);
            bus.accounts.add(number, name);
            bus.review_accounts(std::iter::empty());
        }
        ControlCommand::Imports(account, ref links) => {
            turn.charge(bus.accounts.set_imports(account, links));
            bus.review_accounts(
                links.iter().map(|link| link.to).filter(|&to| to != account).chain([account]),
            );
        }
        ControlCommand::Streams(account, limits) => bus.accounts.allow_streams(account, limits),
        ControlCommand::JwtAuthority(account, ref authority) => {
            turn.charge(authority.revocations.len() + 4 * authority.signers.len());
            bus.accounts.jwt_authorities.insert(account, (**authority).clone());
        }
        ControlCommand::Policy(account, ref policy) => {
            turn.charge(CONNECT_STEPS * policy.mappings.len());
            bus.accounts.set_policy(account, policy);
            bus.review_accounts([account].into_iter());
        }
        ControlCommand::Seat(id, is_granted) => return apply_seat(id, is_granted, clients, bus, turn),
        ControlCommand::Barrier(number) => turn.effects.notices.push(ControlEvent::Reached(number)),
        // No message may follow a fence or exceed the payload limit.
        ControlCommand::Publish(ref message) | ControlCommand::Answer(_, ref message)
            if bus.draining
                || message.headers.len() + message.payload.len() > bus.limits().payload_bytes_max => {}
        ControlCommand::Publish(ref message) => publish(message, bus, turn),
        ControlCommand::Answer(client, ref message) => {
            turn.charge(steps_of(message.payload.len()));
            let (reply, words) = (message.subject.as_bytes().into(), message.payload.as_slice().into());
            turn.follow_ups.push(FollowUp::Answer(ServerReply {
                client,
                account: message.account,
                reply,
                words,
            }));
        }
        ControlCommand::Served(id) => bus.sinks.request_served(id, turn),
        ControlCommand::Lease(ref lease) => bus.buckets.leased(lease, turn.now),
    }
    None
}

/// Applies the verification result for a configured user.
pub fn verified(
    id: ConnectionId,
    verdict: Verdict,
    clients: &mut Clients,
    bus: &mut Bus,
    turn: &mut Turn<'_>,
) -> BufferedInput {
    let user = clients.get(id)?.sender().principal.pending_auth.as_ref()?.user;
    let auth_result = user.filter(|_| verdict == Verdict::Proven).map(Identity::Listed);
    apply_auth_result(id, auth_result.ok_or_else(|| UserMatch::WRONG.into()), clients, bus, turn)
}

fn apply_auth_result(
    id: ConnectionId,
    auth_result: AuthResult<'_>,
    clients: &mut Clients,
    bus: &mut Bus,
    turn: &mut Turn<'_>,
) -> BufferedInput {
    turn.charge(CONNECT_STEPS);
    let client = clients.get_mut(id).filter(|_| bus.sinks.delivery.is_open(id))?;
    let is_leaf = client.is_link();
    // A link has its own list of users, so it claims their seats itself.
    if let Ok(identity) = &auth_result
        && (!is_leaf || matches!(identity, Identity::Granted(_)))
        && client.sender_mut().awaits_seat(identity, is_leaf, bus, turn)
    {
        return None;
    }
    Some((id, client.apply_auth_result(auth_result, bus, turn)))
}

/// Completes the login that waited for a seat, or disconnects a client that has lost its seat.
fn apply_seat(
    id: ConnectionId,
    is_granted: bool,
    clients: &mut Clients,
    bus: &mut Bus,
    turn: &mut Turn<'_>,
) -> BufferedInput {
    let (client, reason) = (clients.get_mut(id)?, CloseReason::AccountConnectionsMax);
    let pending = client.sender_mut().principal.pending_auth.as_mut().filter(|pending| pending.awaits_seat);
    let Some(pending) = pending else {
        client.dismiss(reason, bus, turn);
        return None;
    };
    let (grant, listed) = (pending.grant.take(), pending.user.map_or(Identity::Anyone, Identity::Listed));
    let auth_result = match is_granted {
        true => Ok(grant.as_deref().map_or(listed, Identity::Granted)),
        false => Err(Denial::new(reason, "the account has reached its limit of connections")),
    };
    apply_auth_result(id, auth_result, clients, bus, turn)
}

fn amend(client: &mut Client, grant: &Grant, bus: &mut Bus, turn: &mut Turn<'_>) {
    if let Some(waiting) =
        client.sender_mut().principal.pending_auth.as_mut().and_then(|own| own.grant.as_mut())
    {
        return grant.clone_into(waiting);
    }
    if client.sender().principal.grant.is_none() || !bus.sinks.delivery.is_open(client.id()) {
        return;
    }
    // A leaf node learns its permissions in the handshake.
    if let Client::Link(link) = client
        && link.sender.principal.permissions().map(|own| &**own) != grant.permissions.as_ref()
    {
        return link.dismiss(Dismissal::Removed, bus, turn);
    }
    if let Err(denial) = client.sender_mut().apply_grant(grant, bus, turn) {
        return client.dismiss(denial.reason, bus, turn);
    }
    match client {
        Client::Native(client) => {
            client.take_limits(bus.limits());
            client.welcome(0, bus, turn);
        }
        Client::Nats(client) => client.change_limits(bus, turn),
        Client::Mqtt(_) => {}
        Client::Link(client) => client.change_limits(bus),
    }
}

fn publish(message: &SystemMessage, bus: &mut Bus, turn: &mut Turn<'_>) {
    let whole = [&message.headers[..], &message.payload].concat();
    turn.charge(CONNECT_STEPS + steps_of(whole.len()));
    let publication = Publication {
        account: message.account,
        reply: message.reply.as_deref().map(str::as_bytes),
        header_bytes: message.headers.len() as u32,
        payload: Payload::Copied(&whole),
        ..Publication::EMPTY
    };
    bus.publish_as_server(&message.subject, &publication, turn);
}

/// Disconnects clients with expired grants, within the budget.
pub fn expire(clients: &mut Clients, bus: &mut Bus, turn: &mut Turn<'_>) {
    while turn.has_budget()
        && let Some((_, id)) = bus.next_expiry().filter(|&(at, _)| at <= turn.now)
    {
        bus.expiries.pop_first();
        let client = clients.get_mut(id).expect("closing removes the expiry");
        let (_, reason) = client
            .sender()
            .principal
            .grant()
            .and_then(|grant| grant.expiry)
            .expect("the grant has an expiry");
        client.dismiss(reason, bus, turn);
    }
}
