//! The compression modes of routes and leaf node connections, and how two servers agree on one.

use serde::{Deserialize, Serialize};

/// How hard a server compresses what it sends. Each side of a link has its own level.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CompressionLevel {
    /// S2 framing without compression.
    Uncompressed,
    Fast,
    Better,
    Best,
}

/// What a server asks for in the `compression` field of its `INFO`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum CompressionMode {
    #[default]
    Off,
    /// Compress only if the peer asks for it.
    Accept,
    /// Choose the level by the round-trip time.
    Auto,
    Level(CompressionLevel),
}

impl CompressionMode {
    /// The modes with their names on the wire.
    pub const NAMES: [(&'static str, CompressionMode); 7] = [
        ("off", CompressionMode::Off),
        ("accept", CompressionMode::Accept),
        ("s2_auto", CompressionMode::Auto),
        ("s2_uncompressed", CompressionMode::Level(CompressionLevel::Uncompressed)),
        ("s2_fast", CompressionMode::Level(CompressionLevel::Fast)),
        ("s2_better", CompressionMode::Level(CompressionLevel::Better)),
        ("s2_best", CompressionMode::Level(CompressionLevel::Best)),
    ];

    pub fn name(self) -> &'static str {
        CompressionMode::NAMES.iter().find(|(_, mode)| *mode == self).map_or("", |(name, _)| name)
    }

    /// A peer that names no known mode does not compress.
    pub fn of_peer(name: &str) -> CompressionMode {
        let known = CompressionMode::NAMES.iter().find(|(known, _)| *known == name);
        known.map_or(CompressionMode::Off, |&(_, mode)| mode)
    }

    /// The mode in which this side sends. If it is `Off`, the peer's is too. It is never `Accept`.
    pub fn agreed_with(self, peer: CompressionMode) -> CompressionMode {
        match (self, peer) {
            (CompressionMode::Off, _)
            | (_, CompressionMode::Off)
            | (CompressionMode::Accept, CompressionMode::Accept) => CompressionMode::Off,
            (CompressionMode::Accept, CompressionMode::Auto) => {
                CompressionMode::Level(CompressionLevel::Fast)
            }
            (CompressionMode::Accept, asked) => asked,
            (own, _) => own,
        }
    }
}

impl CompressionLevel {
    const ALL: [CompressionLevel; 4] = [
        CompressionLevel::Uncompressed,
        CompressionLevel::Fast,
        CompressionLevel::Better,
        CompressionLevel::Best,
    ];

    /// The level of [`CompressionMode::Auto`]. `thresholds` holds the longest round trip of each level,
    /// lowest first. Beyond them, the level is `Best` if there are at least three, and else the last one's.
    pub fn for_round_trip(nanos: u64, thresholds: &[u64]) -> CompressionLevel {
        let beyond = if thresholds.len() >= 3 { 3 } else { thresholds.len().saturating_sub(1) };
        let index = thresholds.iter().position(|&most| most > 0 && nanos <= most).unwrap_or(beyond);
        CompressionLevel::ALL[index.min(3)]
    }
}
