//! Routes and leaf connections: passes the core's dials to the dialler, and attaches the sockets it returns.

use super::ShardLoop;
use super::state::link_io::FIRST_ADOPTION;
use crate::config::LeafSigner;
use crate::io::platform::{Platform, Ring};
use crate::io::transport::connection::ConnectionKind;
use crate::io::transport::dial::{DialResult, Dialled};
use crate::io::transport::listeners::LinkListener;
use crate::io::workers::dialler::Dialler;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ringbolt_ring::AcceptOutcome;
use ringbolt_shard::cluster::{LinkEffect, LinkEvent, LinkOpening};
use ringbolt_shard::{ConnectionId, Dialect, Event, Nanos};
use std::io;

impl<P: Platform> ShardLoop<P> {
    /// Call this before the first turn. The ring numbers `listeners` after those of clients.
    pub(crate) fn enable_links(&mut self, dialler: Dialler, listeners: Vec<LinkListener>) -> io::Result<()> {
        self.links.dialler = Some(dialler);
        listeners.into_iter().for_each(|listener| self.listeners.add(listener));
        self.configure_links(self.platform.now())?;
        self.listeners.arm(&mut self.ring)
    }

    /// Gives the core the latest link settings, if the server has any.
    pub(super) fn configure_links(&mut self, now: Nanos) -> io::Result<()> {
        let Some(links) = self.commands.links() else { return Ok(()) };
        // Pending dials refer to remotes by their old indices.
        self.apply_link_effects(now)?;
        let event = LinkEvent::Configure(Box::new(links.settings.clone()));
        self.links.settings = links;
        self.handle(now, Event::Link(&event))
    }

    #[cold]
    pub(super) fn apply_link_effects(&mut self, now: Nanos) -> io::Result<()> {
        while let Some(effect) = self.links.effects.pop_front() {
            match effect {
                LinkEffect::Dial(dial) => {
                    let dialler = self.links.dialler.as_ref().expect("only a core with links dials");
                    dialler.dial(self.shard.id(), dial, &self.links.settings);
                }
                LinkEffect::Sign { connection, nonce, .. } => self.sign(now, connection, &nonce)?,
            }
        }
        Ok(())
    }

    fn sign(&mut self, now: Nanos, connection: ConnectionId, nonce: &str) -> io::Result<()> {
        // There is none if a reload added the key during the dial.
        let Some(LeafSigner { key, jwt }) = self.links.signers.remove(&connection) else {
            return self.disconnect(now, connection);
        };
        let signature = URL_SAFE_NO_PAD.encode(key.sign(nonce.as_bytes()).expect("the key has its seed"));
        let nkey = if jwt.is_empty() { key.public_key() } else { String::new() };
        self.handle(now, Event::Link(&LinkEvent::Signed { connection, jwt, nkey, signature }))
    }

    /// Handles the result of a dial.
    pub(super) fn dialled(&mut self, now: Nanos, ticket: u64, result: DialResult) -> io::Result<()> {
        match result {
            Ok((socket, dialled)) => {
                let number =
                    self.links.adoptions.last_key_value().map_or(FIRST_ADOPTION, |(last, _)| last + 1);
                self.links.adoptions.insert(number, (ticket, dialled));
                self.ring.adopt(number, socket)
            }
            Err(error) => self.handle(now, Event::Link(&LinkEvent::DialFailed { ticket, error })),
        }
    }

    /// Announces a dialled connection that has got its slot.
    #[cold]
    pub(super) fn adopted(&mut self, now: Nanos, number: u32, outcome: AcceptOutcome) -> io::Result<()> {
        let (ticket, dialled) = self.links.adoptions.remove(&number).expect("an adoption completes once");
        let Dialled { peer, transport, layer, received, signer } = *dialled;
        let slot = match outcome {
            AcceptOutcome::Connection(slot) => slot,
            AcceptOutcome::Ended(error) => {
                return self.dialled(now, ticket, Err(format!("{error}: check connections_max")));
            }
        };
        self.links.opening = Some(LinkOpening::Dialled(ticket));
        let id =
            self.attach_at(now, slot, ConnectionKind { dialect: Dialect::Nats, transport }, layer, peer)?;
        self.links.signers.extend(signer.map(|signer| (id, signer)));
        if let Some(secured) = received.secured {
            self.handle(now, Event::Secured(id, &secured))?;
        }
        if !received.plain.is_empty() {
            self.handle(now, Event::Bytes(id, &received.plain))?;
        }
        Ok(())
    }
}
