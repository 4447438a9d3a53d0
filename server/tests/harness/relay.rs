//! A TCP relay that delays and counts the bytes of each direction, as a long line would.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// Its threads end with the test process.
pub struct Relay {
    pub address: String,
    bytes: Arc<AtomicUsize>,
}

impl Relay {
    pub fn start(listen: &str, target: &str, delay: Duration) -> Relay {
        let (listener, target) = (TcpListener::bind(listen).expect("a free port"), target.to_owned());
        let relay =
            Relay { address: listener.local_addr().expect("an address").to_string(), bytes: Arc::default() };
        let bytes = Arc::clone(&relay.bytes);
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let (target, bytes) = (target.clone(), Arc::clone(&bytes));
                std::thread::spawn(move || {
                    let Ok(far) = TcpStream::connect(target) else { return };
                    let (near, far) = (Arc::new(near), Arc::new(far));
                    copy(Arc::clone(&near), Arc::clone(&far), delay, Arc::clone(&bytes));
                    copy(far, near, delay, bytes);
                });
            }
        });
        relay
    }

    /// The bytes of both directions so far.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

fn copy(from: Arc<TcpStream>, to: Arc<TcpStream>, delay: Duration, bytes: Arc<AtomicUsize>) {
    let (sender, line) = mpsc::sync_channel::<(Instant, Vec<u8>)>(4096);
    std::thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = (&*from).read(&mut buffer) {
            bytes.fetch_add(count, Ordering::Relaxed);
            if sender.send((Instant::now() + delay, buffer[..count].to_vec())).is_err() {
                return;
            }
        }
    });
    std::thread::spawn(move || {
        let _either_end_may_be_gone = to.set_nodelay(true).and_then(|()| {
            line.into_iter().try_for_each(|(due, chunk)| {
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                (&*to).write_all(&chunk)
            })
        });
        let _may_be_closed = to.shutdown(Shutdown::Both);
    });
}
