//! Checks the wake-up protocol in every interleaving, with loom.

#[allow(clippy::duplicate_mod, reason = "this copy uses loom's atomics")]
#[path = "../wakeup.rs"]
mod wakeup;

use loom::sync::atomic::{self, AtomicU64, Ordering};
use loom::sync::{Arc, mpsc};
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
