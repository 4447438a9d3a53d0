//! Links to other servers: passes the core's dials to the dialler, attaches the sockets it returns, and adds
//! compression.

use super::ShardLoop;
use super::state::link_io::FIRST_ADOPTION;
use super::state::send_queues::SendClass;
use crate::config::LeafSigner;
use crate::io::platform::{Platform, Ring};
use crate::io::transport::compression::Compressed;
use crate::io::transport::connection::ConnectionKind;
use crate::io::transport::dial::{DialResult, Dialled};
use crate::io::transport::layer::{Layer, Placeholder};
use crate::io::transport::layer_stack::stacked;
use crate::io::transport::listeners::LinkListener;
use crate::io::workers::dialler::Dialler;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ringbolt_protocol::nats::link::CompressionLevel;
use ringbolt_ring::AcceptOutcome;
use ringbolt_shard::auth::Protocol;
use ringbolt_shard::cluster::{LinkEffect, LinkEvent, LinkOpening};
use ringbolt_shard::{ConnectionId, Event, Nanos};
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
                LinkEffect::Compress { connection, level, plain, compressed } => {
                    self.compress(connection, level, [&plain, &compressed]);
                }
                LinkEffect::SetCompression(connection, level) => {
                    self.layers.get(connection).into_iter().for_each(|own| own.layer.set_compression(level));
                }
            }
        }
        Ok(())
    }

    /// Sends `plain`, puts the compression inside the connection's TLS, and sends `compressed`.
    fn compress(&mut self, id: ConnectionId, level: CompressionLevel, [plain, compressed]: [&[u8]; 2]) {
        let Some(connection) = self.connections.get(id).filter(|connection| connection.is_open()) else {
            return;
        };
        let mut inner = Box::new(Compressed::new(level));
        if let Some(layered) = self.layers.get(id) {
            if !plain.is_empty() {
                layered.layer.pack(&[plain], &mut layered.packed);
            }
            if layered.admitted {
                inner.admit();
            }
            layered.layer = stacked(std::mem::replace(&mut layered.layer, Box::new(Placeholder)), inner);
        } else {
            self.layers.insert(id, inner, None);
            let layered = self.layers.get(id).expect("the layer was just inserted");
            (connection.layered, layered.follows_plain_send) = (true, connection.sending);
            layered.packed.extend_from_slice(plain);
        }
        if let Some(layered) = self.layers.get(id).filter(|_| !compressed.is_empty()) {
            layered.layer.pack(&[compressed], &mut layered.packed);
        }
        self.note_admission(id);
        self.sends.enqueue(SendClass::Small, id);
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
            self.attach_at(now, slot, ConnectionKind { protocol: Protocol::Nats, transport }, layer, peer)?;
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
