//! Agrees on the compression of a route or a leaf link. The I/O layer compresses.
//!
//! The first `INFO` of the side that accepts names its mode. If the modes agree, the side that dials sends an
//! `INFO` with its own, which is the last plain text. The other side answers with a compressed `INFO`, and
//! the handshake goes on.

use super::{LinkClient, Phase};
use crate::bus::Bus;
use crate::cluster::{Compression, LinkEffect, LinkSettings};
use crate::event::Transport;
use crate::event::turn::Turn;
use ringbolt_protocol::nats::link::{CompressionLevel, CompressionMode, Info, InfoExtension, encode};

impl LinkClient {
    pub(super) fn compression_settings<'s>(&'s self, settings: &'s LinkSettings) -> Option<&'s Compression> {
        match self.remote() {
            // nats-server would compress the frames of a WebSocket, which no proxy could read then.
            _ if self.is_gateway || self.is_channel() || self.sender.transport == Transport::WebSocket => {
                None
            }
            Some(remote) => Some(&remote.compression),
            None if self.sender.is_route => Some(&settings.routes.as_ref()?.compression),
            None => Some(&settings.leaf_listener.as_ref()?.compression),
        }
    }

    /// The mode in this server's `INFO`. Once it has dialled, a server names only a mode that it uses.
    pub(super) fn offered_compression(&self, bus: &Bus) -> CompressionMode {
        match self.attempt {
            Some(_) if self.compression.is_none() => CompressionMode::Off,
            _ => self.own_compression(bus),
        }
    }

    fn own_compression(&self, bus: &Bus) -> CompressionMode {
        self.compression_settings(&bus.sinks.links.settings).map_or(CompressionMode::Off, |own| own.mode)
    }

    /// The level that suits the modes and the round-trip time, or `None` without compression.
    fn wanted_level(&self, bus: &Bus) -> Option<CompressionLevel> {
        let own = self.compression_settings(&bus.sinks.links.settings)?;
        match own.mode.agreed_with(self.peer_compression) {
            CompressionMode::Off | CompressionMode::Accept => None,
            CompressionMode::Auto => {
                Some(CompressionLevel::for_round_trip(self.round_trip_nanos.max(1), &own.thresholds_nanos))
            }
            CompressionMode::Level(level) => Some(level),
        }
    }

    /// Whether both sides choose by the round-trip time, and can do without framing if that is short.
    pub(super) fn compresses_only_if_far(&self, bus: &Bus) -> bool {
        let is_auto = [self.own_compression(bus), self.peer_compression] == [CompressionMode::Auto; 2];
        is_auto && !self.info.ringbolt.is_empty()
    }

    /// Whether this is a hub that still takes the frames with which a leaf node agrees on compression.
    pub(super) fn may_agree_before_login(&self, bus: &Bus) -> bool {
        !self.sender.is_route
            && self.compression.is_none()
            && self.own_compression(bus) != CompressionMode::Off
    }

    /// Starts to compress if the modes agree, and returns whether it has. `info` describes this server.
    pub(super) fn begin_compression(&mut self, info: &Info, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let Some(level) = self.wanted_level(bus).filter(|_| self.compression.is_none()) else { return false };
        let has_dialled = self.attempt.is_some();
        if has_dialled && level == CompressionLevel::Uncompressed && self.compresses_only_if_far(bus) {
            return false;
        }
        self.compression = Some(level);
        let mode = self.own_compression(bus).agreed_with(self.peer_compression);
        let extension = InfoExtension { compression: mode.name().to_owned(), ..self.own_extension(bus) };
        let mut line = Vec::new();
        encode::extended_info(&mut line, info, &extension);
        let (plain, compressed) = if has_dialled { (line, Vec::new()) } else { (Vec::new(), line) };
        turn.effects.links.push(LinkEffect::Compress {
            connection: self.sender.id,
            level,
            plain,
            compressed,
        });
        if has_dialled {
            self.enter(Phase::Compression, turn.now);
        }
        true
    }

    /// Whether the link can do what the current settings ask for without a new handshake.
    pub(super) fn keeps_compression(&self, before: &LinkSettings, bus: &Bus) -> bool {
        let mode = self.compression_settings(before).map_or(CompressionMode::Off, |own| own.mode);
        mode == self.own_compression(bus) || self.compression.is_some() && self.wanted_level(bus).is_some()
    }

    /// Follows a new round-trip time or new settings.
    pub(super) fn adapt_compression(&mut self, bus: &Bus, turn: &mut Turn<'_>) {
        if let Some((current, level)) = self.compression.zip(self.wanted_level(bus))
            && current != level
        {
            self.compression = Some(level);
            turn.effects.links.push(LinkEffect::SetCompression(self.sender.id, level));
        }
    }
}
