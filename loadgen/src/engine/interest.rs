//! Waits until every node of a cluster knows the subscriptions of all others.
//!
//! A server confirms a subscription before its peers have heard of it, and messages sent in between would
//! count as lost. Interest travels in order, so a later subscription that works proves the earlier ones.

use crate::dialect::{Dialect, Incoming, Outgoing};
use crate::transport::{Transport, Wire};
use crate::workload::Workload;
use ringbolt_protocol::command::Priority;
use ringbolt_ring::Address;
use std::collections::BTreeSet;
use std::error::Error;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const TIME_MAX: Duration = Duration::from_secs(10);

pub(super) fn await_propagation(workload: &Workload, first: &Address) -> Result<(), String> {
    let others = workload.other_nodes.iter().map(|node| (&node.address, &node.transport));
    let nodes = [(first, &workload.transport)].into_iter().chain(others);
    await_interest(workload.dialect, &workload.prefix, nodes)
}

/// The probes use subjects below `prefix`.
pub(crate) fn await_interest<'n>(
    dialect: Dialect,
    prefix: &str,
    nodes: impl Iterator<Item = (&'n Address, &'n Transport)>,
) -> Result<(), String> {
    let mut probes = Vec::new();
    for (address, transport) in nodes {
        let probe = Probe::connect(dialect, address, transport);
        probes.push((address, probe.map_err(|error| format!("cannot connect to {address}: {error}"))?));
    }
    let started = Instant::now();
    // A new link sends the existing interest in any order, so only the second round is sure to follow it.
    for round in 1..=2 {
        let subject = format!("{prefix}.probe.{}.{round}", std::process::id());
        for (_, probe) in &mut probes {
            probe.dialect.subscribe(round, &subject, None, &mut probe.out);
        }
        loop {
            for (number, (address, probe)) in probes.iter_mut().enumerate() {
                probe.publish(&subject, number);
                probe.flush().map_err(|error| format!("{address}: {error}"))?;
            }
            let missing = probes.iter().find_map(|(to, probe)| {
                let from = (0..probes.len()).find(|&from| !probe.heard.contains(&(round, from)))?;
                Some((probes[from].0, to))
            });
            let Some((from, to)) = missing else { break };
            if started.elapsed() > TIME_MAX {
                return Err(format!("messages from {from} do not reach {to}: are both in one cluster?"));
            }
            crate::interrupts::check()?;
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    Ok(())
}

/// A blocking connection to one node.
struct Probe {
    dialect: Dialect,
    stream: TcpStream,
    wire: Option<Box<Wire>>,
    out: Vec<u8>,
    unparsed: Vec<u8>,
    /// The rounds and nodes from which a message has arrived.
    heard: BTreeSet<(u32, usize)>,
}

impl Probe {
    fn connect(dialect: Dialect, address: &Address, transport: &Transport) -> Result<Probe, Box<dyn Error>> {
        let Address::Inet(address) = address else { return Err("cluster nodes need TCP addresses".into()) };
        let stream = TcpStream::connect_timeout(address, TIME_MAX)?;
        stream.set_read_timeout(Some(TIME_MAX)).and(stream.set_nodelay(true))?;
        let (mut out, wire) = (Vec::new(), transport.wire(dialect));
        transport.greet(dialect, &mut out);
        let mut probe = Probe { dialect, stream, wire, out, unparsed: Vec::new(), heard: BTreeSet::new() };
        probe.flush().map(|()| probe)
    }

    fn publish(&mut self, subject: &str, node: usize) {
        let payload = node.to_le_bytes();
        let message = Outgoing {
            number: 0,
            subject,
            reply: None,
            correlation_id: 0,
            sequence: 0,
            timestamp_nanos: 0,
            payload_bytes: payload.len(),
            priority: Priority::Normal,
            key: None,
        };
        self.dialect.publish_head(&message, &mut self.out);
        self.out.extend_from_slice(&payload);
        self.dialect.finish(&mut self.out);
    }

    /// Sends the output, and reads until the server has confirmed it.
    fn flush(&mut self) -> Result<(), Box<dyn Error>> {
        self.dialect.barrier(&mut self.out);
        let (mut buffer, mut plain, mut is_confirmed) = ([0; 4096], Vec::new(), false);
        while !is_confirmed {
            let mut packed = Vec::new();
            match &mut self.wire {
                Some(wire) => wire.pack(&mut self.out, &mut packed),
                None => packed.append(&mut self.out),
            }
            self.stream.write_all(&packed)?;
            let length = match self.stream.read(&mut buffer) {
                // Closing an io_uring instance interrupts the thread that used it.
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                result => result?,
            };
            self.unparsed.extend_from_slice(match &mut self.wire {
                _ if length == 0 => return Err("the server closed the connection".into()),
                Some(wire) => wire.unpack(&mut buffer[..length], &mut plain).map(|()| &plain)?,
                None => &buffer[..length],
            });
            while let Some((incoming, length)) = self.dialect.parse(&self.unparsed)? {
                let mut hear = |round, payload: &[u8]| {
                    self.heard.extend(payload.try_into().map(|node| (round, usize::from_le_bytes(node))));
                };
                match incoming {
                    Incoming::Message(message) | Incoming::Unacknowledged(_, message) => {
                        hear(message.subscription, message.payload);
                    }
                    Incoming::Batch(round, messages) => messages.payloads().for_each(|one| hear(round, one)),
                    Incoming::InForce => is_confirmed = true,
                    Incoming::Ping => self.dialect.pong(&mut self.out),
                    Incoming::Refused(text) | Incoming::Closing(text) => return Err(text.into()),
                    Incoming::Other => {}
                }
                self.unparsed.drain(..length);
            }
        }
        Ok(())
    }
}
