//! Combines two layers, such as WebSocket inside TLS.

use super::layer::{Layer, LayerFactory, Next, Unpacked};
use ringbolt_protocol::nats::link::CompressionLevel;
use ringbolt_shard::{CloseReason, Nanos, Tls};
use std::cell::Cell;
use std::sync::Arc;

thread_local! {
    /// Holds the bytes between the layers during a call, so that idle connections need no buffer.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

pub fn stack(outer: LayerFactory, inner: LayerFactory) -> LayerFactory {
    Arc::new(move |accepted| stacked(outer(accepted), inner(accepted)))
}

pub fn stacked(outer: Box<dyn Layer>, inner: Box<dyn Layer>) -> Box<dyn Layer> {
    Box::new(Stacked { outer, inner, outer_next: None })
}

#[derive(Debug)]
struct Stacked {
    outer: Box<dyn Layer>,
    inner: Box<dyn Layer>,
    /// The outer layer's result, held while the inner layer catches up. The inner one gets no input until
    /// then.
    outer_next: Option<Next>,
}

impl Stacked {
    /// Packs the inner layer's output with the outer layer, if that is open.
    fn pack_again(&mut self, into: &mut Vec<u8>, write: impl FnOnce(&mut dyn Layer, &mut Vec<u8>)) {
        let mut scratch = SCRATCH.take();
        scratch.clear();
        write(&mut *self.inner, &mut scratch);
        if !scratch.is_empty() && self.outer.is_open() {
            self.outer.pack(&[&scratch], into);
        }
        SCRATCH.set(scratch);
    }
}

impl Layer for Stacked {
    fn unpack(&mut self, now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        debug_assert!(self.outer_next.is_none() || received.is_empty(), "a busy layer gets no input");
        let plain = std::mem::replace(&mut into.plain, SCRATCH.take());
        into.plain.clear();
        let outer = self.outer_next.take().unwrap_or_else(|| self.outer.unpack(now, received, into));
        let (mut scratch, answered) = (std::mem::replace(&mut into.plain, plain), into.answer.len());
        let inner = self.inner.unpack(now, &mut scratch, into);
        SCRATCH.set(scratch);
        if into.answer.len() > answered {
            let answer = into.answer.split_off(answered);
            self.pack_again(&mut into.answer, |_, scratch| scratch.extend(answer));
        }
        match (outer, inner) {
            (_, Next::Turn | Next::HeavyTurn) => {
                self.outer_next = Some(outer);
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
        self.pack_again(into, |inner, scratch| inner.pack(parts, scratch));
    }

    fn close(&mut self, reason: CloseReason, into: &mut Vec<u8>) {
        self.pack_again(into, |inner, scratch| inner.close(reason, scratch));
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

    fn set_compression(&mut self, level: CompressionLevel) {
        self.inner.set_compression(level);
    }

    fn is_revoked(&self) -> bool {
        self.outer.is_revoked()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a constant to every byte. It opens after its first byte and closes on a zero.
    #[derive(Debug)]
    struct Shift {
        by: u8,
        open: bool,
    }

    impl Layer for Shift {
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

    /// Yields `at_once` bytes per turn and closes on a zero.
    #[derive(Debug)]
    struct Slow {
        at_once: usize,
        rest: Vec<u8>,
    }

    impl Layer for Slow {
        fn unpack(&mut self, _now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
            assert!(self.rest.is_empty() || received.is_empty(), "a busy layer gets no input");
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
        let wrap =
            |at_once| -> LayerFactory { Arc::new(move |_| Box::new(Slow { at_once, rest: Vec::new() })) };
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
        let wrap = |by| -> LayerFactory { Arc::new(move |_| Box::new(Shift { by, open: false })) };
        let mut both = stack(wrap(1), wrap(10))(Nanos(0));
        assert_eq!((both.deadline(), both.is_open()), (Some(Nanos(1)), false));
        // A shift of 1 addresses the outer layer, and 11 the inner one.
        let mut feed = |bytes: &[u8], by: u8| {
            let mut received: Vec<u8> = bytes.iter().map(|byte| byte.wrapping_add(by)).collect();
            let mut unpacked = Unpacked::default();
            let next = both.unpack(Nanos(0), &mut received, &mut unpacked);
            (next, unpacked.plain, unpacked.answer, both.deadline())
        };
        let none = Vec::new;
        assert_eq!(feed(b"x", 1), (Next::Peer, none(), none(), Some(Nanos(10))));
        assert_eq!(feed(b"x", 11), (Next::Peer, none(), none(), None));
        assert_eq!(feed(b"hello", 11), (Next::Peer, b"hello".to_vec(), none(), None));
        // The inner layer's replies pass through the outer one.
        assert_eq!(feed(b"?", 1), (Next::Peer, none(), vec![b'!' + 1], None));
        assert_eq!(feed(b"?", 11), (Next::Peer, none(), vec![b'!' + 11], None));
        assert_eq!(feed(b"bye\0", 11), (Next::End, b"bye".to_vec(), none(), None));
        let mut out = Vec::new();
        both.pack(&[b"a", b"b"], &mut out);
        both.close(CloseReason::Client, &mut out);
        assert_eq!(out, [b'a' + 11, b'b' + 11, 11, 1]);
    }
}
