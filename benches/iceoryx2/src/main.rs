//! Measures iceoryx2 between two pinned, polling threads, and prints the figures as JSON.
//!
//! There is no broker. As in the load generator, every payload is written in full and compared in full.
//!
//! Usage: `ringbolt-iceoryx2-peer request|pubsub PAYLOAD_BYTES SECONDS`

use hdrhistogram::Histogram;
use iceoryx2::port::{publisher::Publisher, subscriber::Subscriber};
use iceoryx2::prelude::*;
use std::sync::Barrier;
use std::time::{Duration, Instant};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const QUEUE_MESSAGES: usize = 256;
const OFFSETS: usize = 251;

/// One thread's ports. An empty message ends the run.
struct End {
    publisher: Publisher<ipc::Service, [u8], ()>,
    subscriber: Subscriber<ipc::Service, [u8], ()>,
    pattern: Vec<u8>,
    _node: Node<ipc::Service>,
}

impl End {
    fn open(side: usize, bytes: usize) -> Result<End> {
        let node = NodeBuilder::new().create::<ipc::Service>()?;
        let service = |direction: usize| -> Result<_> {
            let name = format!("ringbolt-peer/{}/{direction}", std::process::id());
            let builder = node.service_builder(&name.as_str().try_into()?).publish_subscribe::<[u8]>();
            let builder =
                builder.max_publishers(1).max_subscribers(1).history_size(0).enable_safe_overflow(false);
            Ok(builder.subscriber_max_buffer_size(QUEUE_MESSAGES).open_or_create()?)
        };
        Ok(End {
            publisher: service(side)?.publisher_builder().initial_max_slice_len(bytes).create()?,
            subscriber: service(1 - side)?.subscriber_builder().create()?,
            pattern: (0..bytes + OFFSETS).map(|at| at as u8).collect(),
            _node: node,
        })
    }

    fn payload(&self, sequence: usize) -> &[u8] {
        &self.pattern[sequence % OFFSETS..][..self.pattern.len() - OFFSETS]
    }

    fn send(&self, payload: &[u8]) -> Result<()> {
        self.publisher.loan_slice_uninit(payload.len())?.write_from_slice(payload).send()?;
        Ok(())
    }

    /// Echoes or checks the next message. Returns false at the end of the run.
    fn receive(&self, sequence: usize, echoes: bool) -> Result<bool> {
        loop {
            let Some(sample) = self.subscriber.receive()? else { continue };
            match sample.payload() {
                [] => return Ok(false),
                payload if echoes => self.send(payload)?,
                payload if payload != self.payload(sequence) => {
                    return Err("a message was lost or corrupted".into());
                }
                _ => {}
            }
            return Ok(true);
        }
    }

    fn measure(&self, is_request: bool, time: Duration, sequence: &mut usize) -> Result<String> {
        let (mut latencies, started, first) = (Histogram::<u64>::new(3)?, Instant::now(), *sequence);
        let mut now = started;
        while now - started < time {
            for _ in 0..if is_request { 1 } else { QUEUE_MESSAGES } {
                self.send(self.payload(*sequence))?;
                *sequence += 1;
            }
            if is_request {
                self.receive(*sequence - 1, false)?;
            }
            let before = std::mem::replace(&mut now, Instant::now());
            latencies.record((now - before).as_nanos() as u64)?;
        }
        let [p50, p99] = [0.5, 0.99].map(|quantile| latencies.value_at_quantile(quantile) as f64 / 1e3);
        let rate = (*sequence - first) as f64 / (now - started).as_secs_f64();
        Ok(if is_request {
            format!(r#"{{"p50": {p50}, "p99": {p99}}}"#)
        } else {
            format!(r#"{{"rate": {rate}}}"#)
        })
    }
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let [workload @ ("request" | "pubsub"), bytes, seconds] = arguments[..] else {
        return Err("usage: request|pubsub PAYLOAD_BYTES SECONDS".into());
    };
    let (is_request, bytes) = (workload == "request", bytes.parse::<std::num::NonZeroUsize>()?.get());
    let time = Duration::try_from_secs_f64(seconds.parse()?)?;
    let [first, .., last] = core_affinity::get_core_ids().unwrap_or_default()[..] else {
        return Err("two cores are required".into());
    };
    set_log_level(LogLevel::Error);
    core_affinity::set_for_current(last);
    static READY: Barrier = Barrier::new(2);
    let end = End::open(0, bytes)?;
    let serve = move || -> Result<()> {
        core_affinity::set_for_current(first);
        let (end, mut sequence) = (End::open(1, bytes)?, 0);
        READY.wait();
        while end.receive(sequence, is_request)? {
            sequence += 1;
        }
        Ok(())
    };
    let peer = std::thread::spawn(move || {
        if let Err(error) = serve() {
            eprintln!("{error}");
            std::process::exit(1);
        }
    });
    READY.wait();
    let mut sequence = 0;
    end.measure(is_request, time.mul_f64(0.4), &mut sequence)?;
    let figures = end.measure(is_request, time, &mut sequence)?;
    end.send(&[])?;
    peer.join().map_err(|_| "the peer panicked")?;
    println!("{figures}");
    Ok(())
}
