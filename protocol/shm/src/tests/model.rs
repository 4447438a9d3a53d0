//! Checks the rings, the loans and the wake-up protocol in every interleaving, with loom.
#![allow(clippy::duplicate_mod, dead_code, reason = "these copies use loom's atomics")]
#![allow(clippy::arc_with_non_send_sync, reason = "loom runs its threads on one of the system")]

#[path = "../channel.rs"]
mod channel;
#[path = "../loan.rs"]
mod loan;
mod region;
#[path = "../wakeup.rs"]
mod wakeup;

use crate::Layout;
use channel::Channel;
use loan::Lender;
use loom::sync::atomic::{self, AtomicU64, Ordering};
use loom::sync::{Arc, mpsc};
use region::Region;
use wakeup::{Interest, Wakeups, load};

/// Loom reports a lost wake-up as a deadlock.
#[test]
fn a_waiter_sees_every_position_and_gets_at_most_one_wakeup_per_request() {
    for (wanted, given) in [(Interest::Read, Interest::Read), (Interest::Both, Interest::Write)] {
        loom::model(move || {
            let words = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
            let (shared, (sender, socket)) = (Arc::clone(&words), mpsc::channel());
            let peer = loom::thread::spawn(move || {
                let ([position, request], mut wakeups, mut sent) = (&*shared, Wakeups::default(), 0);
                for value in 1..=2 {
                    position.store(value, Ordering::Release);
                    if wakeups.must_wake(request, given) {
                        sender.send(()).expect("the receiver lives");
                        sent += 1;
                    }
                }
                sent
            });
            let ([position, request], mut wakeups, mut seen) = (&*words, Wakeups::default(), 0);
            while seen < 2 {
                wakeups.request(request, wanted);
                if load(position) == seen {
                    socket.recv().expect("a wake-up");
                }
                wakeups.cancel(request);
                seen = load(position);
            }
            assert!(peer.join().expect("the peer ends") <= wakeups.requests);
        });
    }
}

const LAYOUT: Layout = Layout { ring_bytes: 2, slots: 1, slot_bytes: 1 };

/// Runs the client and the server on a thread each. The server must read the bytes 1, 2, 3 and so on, and
/// finally as many as the client returns. Neither waits, so loom tries each step before and after the peer's.
fn check_stream(reads: usize, client: fn(&mut Channel) -> u8) {
    loom::model(move || {
        let [first, second] = [LAYOUT.client_bytes(), LAYOUT.server_bytes()].map(Region::new);
        let mut writer = Channel::new(first.clone(), second.clone(), LAYOUT.without_slots());
        let mut reader = Channel::new(second, first, LAYOUT);
        let server = loom::thread::spawn(move || {
            let bytes: Vec<u8> = (0..reads).filter_map(|_| read_byte(&mut reader)).collect();
            (reader, bytes)
        });
        let written = client(&mut writer);
        let (mut reader, mut bytes) = server.join().expect("the server ends");
        bytes.extend(std::iter::from_fn(|| read_byte(&mut reader)));
        assert_eq!(bytes, Vec::from_iter(1..=written));
    });
}

fn read_byte(channel: &mut Channel) -> Option<u8> {
    let mut byte = [0];
    (channel.read(&mut byte).expect("a correct peer") == 1).then_some(byte[0])
}

/// Returns the number of bytes that fitted.
fn write(channel: &mut Channel, bytes: &[u8]) -> u8 {
    let written = channel.write(bytes).expect("a correct peer");
    channel.flush();
    written as u8
}

/// Returns the number of bytes that fitted.
fn lend(lender: &Lender, channel: &mut Channel, byte: u8) -> u8 {
    let Some(mut loan) = lender.loan(1) else { return 0 };
    loan[0] = byte;
    lender.send(loan, channel).expect("the lender's own loan");
    1
}

#[test]
fn ring_bytes_are_read_after_they_are_written_and_before_they_are_overwritten() {
    check_stream(2, |channel| write(channel, &[1, 2]) + write(channel, &[3, 4]));
}

#[test]
fn a_slot_is_read_after_it_is_filled_and_before_it_is_lent_again() {
    check_stream(2, |channel| {
        let lender = Lender::new(channel, LAYOUT);
        lend(&lender, channel, 1) + lend(&lender, channel, 2)
    });
}

#[test]
fn a_loan_keeps_its_position_between_ring_bytes() {
    check_stream(2, |channel| {
        let lender = Lender::new(channel, LAYOUT);
        write(channel, &[1]) + lend(&lender, channel, 2) + write(channel, &[3])
    });
}
