//! The interest of streams. Every shard enters it for itself: none of it is announced.

use crate::bus::Bus;
use crate::identity::AccountId;
use crate::turn::Turn;
use ringbolt_streams::StreamId;

/// How the names of such groups begin: no client's has a blank.
pub const HIDDEN: char = ' ';

/// Of a stream, or of requests.
pub fn listen(
    bus: &mut Bus,
    (account, pattern): (AccountId, &str),
    stream: Option<StreamId>,
    listens: bool,
    turn: &mut Turn<'_>,
) {
    let name = stream
        .map_or(HIDDEN.into(), |id| format!("{HIDDEN}{}", id.number << u16::BITS | u64::from(id.volume)));
    debug_assert_eq!(stream_of(&name), stream, "the name says whose it is");
    bus.interest_of_shard(bus.outlets.own, account, (pattern, Some(&name)), listens.into(), turn);
}

pub fn stream_of(group: &str) -> Option<StreamId> {
    debug_assert!(group.starts_with(HIDDEN), "no other group has a member there");
    group[1..].parse().ok().map(|both: u64| StreamId { volume: both as u16, number: both >> u16::BITS })
}
