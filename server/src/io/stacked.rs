//! One layer inside another, as WebSocket in TLS: the inner one takes what the outer one unpacked.

use super::layer::{Layer, Next, Unpacked, Wrap};
use ringbolt_shard::{CloseReason, Nanos, Tls};
use std::cell::Cell;
use std::sync::Arc;

thread_local! {
    /// For what lies between two layers during a call: an idle connection keeps no buffer.
    static BETWEEN: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Has connections of a listener go through both.
pub fn stack(outer: Wrap, inner: Wrap) -> Wrap {
    Arc::new(move |accepted| {
        let (outer, inner) = (outer(accepted), inner(accepted));
        Box::new(Stacked { outer, inner, outer_said: None })
    })
}

#[derive(Debug)]
struct Stacked {
    outer: Box<dyn Layer>,
    inner: Box<dyn Layer>,
    /// What the outer one waits for, while the inner one is behind: that is given no more until it is not.
    outer_said: Option<Next>,
}

impl Stacked {
    /// Hands what the inner layer writes to the outer one, if that can take it.
    fn pack_again(&mut self, into: &mut Vec<u8>, write: impl FnOnce(&mut dyn Layer, &mut Vec<u8>)) {
        let mut between = BETWEEN.take();
        between.clear();
        write(&mut *self.inner, &mut between);
        if !between.is_empty() && self.outer.is_open() {
            self.outer.pack(&[&between], into);
        }
        BETWEEN.set(between);
    }
}

impl Layer for Stacked {
    fn unpack(&mut self, now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        debug_assert!(self.outer_said.is_none() || received.is_empty(), "nothing comes before its turn");
        let plain = std::mem::replace(&mut into.plain, BETWEEN.take());
        into.plain.clear();
        let outer = self.outer_said.take().unwrap_or_else(|| self.outer.unpack(now, received, into));
        let (mut between, answered) = (std::mem::replace(&mut into.plain, plain), into.answer.len());
        let inner = self.inner.unpack(now, &mut between, into);
        BETWEEN.set(between);
        if into.answer.len() > answered {
            let answer = into.answer.split_off(answered);
            self.pack_again(&mut into.answer, |_, between| between.extend(answer));
        }
        match (outer, inner) {
            (_, Next::Turn | Next::HeavyTurn) => {
                self.outer_said = Some(outer);
                inner
            }
            (Next::Peer, _) | (_, Next::End | Next::Failure(_)) => inner,
            _ => outer,
        }
    }

    fn is_open(&self) -> bool {
        self.outer.is_open() && self.inner.is_open()
    }

    fn pack(&mut self, parts: &[&[u8]], into: &mut Vec<u8>) {
        self.pack_again(into, |inner, between| inner.pack(parts, between));
    }

    fn close(&mut self, reason: CloseReason, into: &mut Vec<u8>) {
        self.pack_again(into, |inner, between| inner.close(reason, between));
        self.outer.close(reason, into);
    }

    fn deadline(&self) -> Option<Nanos> {
        let both = [self.outer.deadline(), self.inner.deadline()];
        both.into_iter().flatten().min()
    }

    fn held_bytes(&self) -> usize {
        self.outer.held_bytes() + self.inner.held_bytes()
    }

    fn tls(&self) -> Tls {
        self.outer.tls()
    }

    fn pack_bytes_max(&self) -> usize {
        self.outer.pack_bytes_max().min(self.inner.pack_bytes_max())
    }

    fn admit(&mut self) {
        self.outer.admit();
        self.inner.admit();
    }

    fn is_revoked(&self) -> bool {
        self.outer.is_revoked()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Turns every byte by a number, is open after its first byte, and ends with a zero.
    #[derive(Debug)]
    struct Turning {
        by: u8,
        open: bool,
    }

    impl Layer for Turning {
        fn unpack(&mut self, _now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
            let mut next = Next::Peer;
            for byte in received.iter().map(|byte| byte.wrapping_sub(self.by)) {
                match byte {
                    0 => next = Next::End,
                    b'?' => into.answer.push(b'!'.wrapping_add(self.by)),
                    _ if self.open => into.plain.push(byte),
                    _ => self.open = true,
                }
            }
            next
        }

        fn is_open(&self) -> bool {
            self.open
        }

        fn pack(&mut self, parts: &[&[u8]], into: &mut Vec<u8>) {
            into.extend(parts.concat().iter().map(|byte| byte.wrapping_add(self.by)));
        }

        fn close(&mut self, _reason: CloseReason, into: &mut Vec<u8>) {
            into.push(self.by);
        }

        fn deadline(&self) -> Option<Nanos> {
            (!self.open).then_some(Nanos(self.by.into()))
        }

        fn held_bytes(&self) -> usize {
            0
        }
    }

    /// Passes on so many bytes a turn, and ends with a zero.
    #[derive(Debug)]
    struct Slow {
        at_once: usize,
        rest: Vec<u8>,
    }

    impl Layer for Slow {
        fn unpack(&mut self, _now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
            assert!(self.rest.is_empty() || received.is_empty(), "who asked for a turn is given nothing");
            self.rest.extend_from_slice(received);
            into.plain.extend(self.rest.drain(..self.at_once.min(self.rest.len())));
            match (self.rest.is_empty(), into.plain.pop_if(|byte| *byte == 0)) {
                (_, Some(_)) => Next::End,
                (true, None) => Next::Peer,
                (false, None) => Next::Turn,
            }
        }

        fn is_open(&self) -> bool {
            true
        }

        fn pack(&mut self, _parts: &[&[u8]], _into: &mut Vec<u8>) {}

        fn close(&mut self, _reason: CloseReason, _into: &mut Vec<u8>) {}

        fn deadline(&self) -> Option<Nanos> {
            None
        }

        fn held_bytes(&self) -> usize {
            self.rest.len()
        }
    }

    #[test]
    fn both_may_ask_for_turns_at_once() {
        let wrap = |at_once| -> Wrap { Arc::new(move |_| Box::new(Slow { at_once, rest: Vec::new() })) };
        for (outer, inner) in [(1, 3), (3, 1), (4, 3), (99, 2), (2, 99)] {
            for (end, last) in [("", Next::Peer), ("\0", Next::End)] {
                let (mut both, mut into) = (stack(wrap(outer), wrap(inner))(Nanos(0)), Unpacked::default());
                let mut next = both.unpack(Nanos(0), &mut format!("many words{end}").into_bytes(), &mut into);
                while next == Next::Turn {
                    next = both.unpack(Nanos(0), &mut [], &mut into);
                }
                assert_eq!((next, &into.plain[..]), (last, &b"many words"[..]), "{outer} and {inner}");
            }
        }
    }

    #[test]
    fn what_is_packed_twice_is_unpacked_twice() {
        let wrap = |by| -> Wrap { Arc::new(move |_| Box::new(Turning { by, open: false })) };
        let mut both = stack(wrap(1), wrap(10))(Nanos(0));
        assert_eq!((both.deadline(), both.is_open()), (Some(Nanos(1)), false));
        // What the outer layer is told, then what the inner one is.
        let mut hear = |bytes: &[u8], by: u8| {
            let mut received: Vec<u8> = bytes.iter().map(|byte| byte.wrapping_add(by)).collect();
            let mut unpacked = Unpacked::default();
            let next = both.unpack(Nanos(0), &mut received, &mut unpacked);
            (next, unpacked.plain, unpacked.answer, both.deadline())
        };
        let none = Vec::new;
        assert_eq!(hear(b"x", 1), (Next::Peer, none(), none(), Some(Nanos(10))));
        assert_eq!(hear(b"x", 11), (Next::Peer, none(), none(), None));
        assert_eq!(hear(b"hello", 11), (Next::Peer, b"hello".to_vec(), none(), None));
        // Each answers its own peer: the inner one through the outer.
        assert_eq!(hear(b"?", 1), (Next::Peer, none(), vec![b'!' + 1], None));
        assert_eq!(hear(b"?", 11), (Next::Peer, none(), vec![b'!' + 11], None));
        assert_eq!(hear(b"bye\0", 11), (Next::End, b"bye".to_vec(), none(), None));
        let mut out = Vec::new();
        both.pack(&[b"a", b"b"], &mut out);
        both.close(CloseReason::Client, &mut out);
        assert_eq!(out, [b'a' + 11, b'b' + 11, 11, 1]);
    }
}
