//! Proofs of identity that wait to be checked, which takes long: of each address the first, in turn, so that
//! nobody waits for all that a stranger sends.

use ringbolt_shard::ConnectionId;
use ringbolt_shard::auth::{Verification, source};
use std::collections::VecDeque;
use std::net::IpAddr;

type Proof = (ConnectionId, Verification);

/// Those of one kind.
#[derive(Debug, Default)]
pub(super) struct Proofs {
    /// By where they come from, who is next first; each has some.
    lines: VecDeque<(Option<IpAddr>, VecDeque<Proof>)>,
    /// Those that are with the threads, of a kind where that is limited.
    checked: Vec<(ConnectionId, Option<IpAddr>)>,
}

impl Proofs {
    /// If more than `waiting_max` wait then, the last of whoever has most is given up. Returns whose it was.
    pub fn add(&mut self, peer: Option<IpAddr>, proof: Proof, waiting_max: usize) -> Option<ConnectionId> {
        let source = peer.map(source);
        match self.lines.iter_mut().find(|(other, _)| *other == source) {
            Some((_, line)) => line.push_back(proof),
            None => self.lines.push_back((source, VecDeque::from([proof]))),
        }
        if self.len() <= waiting_max {
            return None;
        }
        let (longest, (_, line)) =
            self.lines.iter_mut().enumerate().max_by_key(|(_, (_, line))| line.len())?;
        let (given_up, _) = line.pop_back()?;
        if line.is_empty() {
            self.lines.remove(longest);
        }
        Some(given_up)
    }

    /// The first of whose turn it is. With `threads`, an address has no more until some are [`Proofs::done`].
    pub fn next(&mut self, threads: Option<usize>) -> Option<Proof> {
        let taken = |source| self.checked.iter().filter(|(_, of)| *of == source).count();
        let place = self
            .lines
            .iter()
            .position(|(source, _)| threads.is_none_or(|threads| taken(*source) < threads))?;
        let (source, mut line) = self.lines.remove(place)?;
        let proof = line.pop_front()?;
        if !line.is_empty() {
            self.lines.push_back((source, line));
        }
        self.checked.extend(threads.map(|_| (proof.0, source)));
        Some(proof)
    }

    pub fn done(&mut self, id: ConnectionId) {
        self.checked.retain(|(other, _)| *other != id);
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    pub fn len(&self) -> usize {
        self.lines.iter().map(|(_, line)| line.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: usize = 8;

    fn add(proofs: &mut Proofs, peer: &str, slot: u32) -> Option<u32> {
        let verification = Verification::Bcrypt { hash: String::new(), secret: String::new() };
        let proof = (ConnectionId { slot, generation: 1 }, verification);
        proofs.add(Some(peer.parse().expect("an address")), proof, MOST).map(|id| id.slot)
    }

    fn rest(proofs: &mut Proofs) -> Vec<u32> {
        std::iter::from_fn(|| proofs.next(None)).map(|(id, _)| id.slot).collect()
    }

    #[test]
    fn each_address_has_its_turn_however_much_it_asks() {
        let mut proofs = Proofs::default();
        for (slot, peer) in
            ["10.0.0.1", "10.0.0.1", "::ffff:10.0.0.1", "2001:db8::1", "2001:db8::2", "10.0.0.2"]
                .iter()
                .enumerate()
        {
            assert_eq!(add(&mut proofs, peer, slot as u32), None);
        }
        assert_eq!(rest(&mut proofs), [0, 3, 5, 1, 4, 2]);
    }

    #[test]
    fn who_has_most_gives_up_its_last_when_there_are_too_many() {
        let mut proofs = Proofs::default();
        (0..MOST as u32).for_each(|slot| assert_eq!(add(&mut proofs, "10.0.0.1", slot), None));
        assert_eq!(add(&mut proofs, "10.0.0.1", 8), Some(8));
        assert_eq!(add(&mut proofs, "10.0.0.2", 9), Some(7));
        assert_eq!(proofs.len(), MOST);
        assert_eq!(rest(&mut proofs), [0, 9, 1, 2, 3, 4, 5, 6]);
        for slot in 0..MOST as u32 {
            assert_eq!(add(&mut proofs, &format!("10.0.0.{slot}"), slot), None);
        }
        assert_eq!(add(&mut proofs, "10.0.1.1", 8), Some(8), "nobody has more than another");
    }
}
