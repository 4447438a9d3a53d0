//! Runs each dial on a short-lived thread, so that a slow resolver or peer delays no other link. The core
//! bounds the number of dials in flight.

use crate::config::Links;
use crate::io::transport::dial::{self, DialResult};
use crate::io::transport::tls::TlsAcceptors;
use ringbolt_shard::ShardId;
use ringbolt_shard::cluster::Dial;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, mpsc};
use std::{io, thread};

#[derive(Clone, Debug)]
pub struct Dialler(mpsc::Sender<(ShardId, Dial, Arc<Links>)>);

impl Dialler {
    /// `report` gets the result of each dial exactly once, with its shard and ticket.
    pub fn start(
        acceptors: TlsAcceptors,
        report: impl Fn(ShardId, u64, DialResult) + Clone + Send + 'static,
    ) -> io::Result<Dialler> {
        let (sender, requests) = mpsc::channel::<(ShardId, Dial, Arc<Links>)>();
        // A thread that a shard started would inherit the shard's CPU.
        thread::Builder::new().name("dialler".to_owned()).spawn(move || {
            for (shard, dial, links) in requests {
                let (ticket, acceptors, own_report) = (dial.ticket, acceptors.clone(), report.clone());
                let spawned = thread::Builder::new().name("dial".to_owned()).spawn(move || {
                    let result = catch_unwind(AssertUnwindSafe(|| dial::connect(&dial, &links, &acceptors)));
                    own_report(shard, ticket, result.unwrap_or_else(|_| Err("the dial panicked".to_owned())));
                });
                if let Err(error) = spawned {
                    report(shard, ticket, Err(format!("cannot start a thread: {error}")));
                }
            }
        })?;
        Ok(Dialler(sender))
    }

    pub fn dial(&self, shard: ShardId, dial: Dial, links: &Arc<Links>) {
        self.0.send((shard, dial, Arc::clone(links))).expect("the dialler outlives its handles");
    }
}
