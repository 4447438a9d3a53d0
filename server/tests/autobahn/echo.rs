//! Sends back what WebSocket clients say, by the codec and the ring of the server, for test suites that want
//! an echo. `cargo run --example websocket_echo 127.0.0.1:9001`

use ringbolt_protocol::websocket::encode::Frame;
use ringbolt_protocol::websocket::upgrade::{HeadEnd, Refusal, Request, Rules};
use ringbolt_protocol::websocket::{Channel, Deflate};
use ringbolt_ring::{
    AcceptOutcome, BufferRingConfig, Chunk, Completion, ReceiveOutcome, Ring, RingConfig, Slot, Wait,
};
use std::collections::HashMap;
use std::io::{self, Write};
use std::net::TcpListener;
use std::os::fd::AsFd;

/// A client: its request, then its messages.
#[derive(Default)]
struct Client {
    head: Vec<u8>,
    head_end: HeadEnd,
    channel: Option<Channel>,
    message: Vec<u8>,
    /// To be sent.
    out: Vec<u8>,
    sending: bool,
    /// Closed once all is sent.
    ends: bool,
    /// It left while something was sent.
    gone: bool,
}

impl Client {
    fn hear(&mut self, mut bytes: &mut [u8], deflate: &mut Deflate) {
        let Some(channel) = &mut self.channel else {
            self.head.extend_from_slice(bytes);
            match self.request() {
                Ok(channel) => self.channel = channel,
                Err(refusal) => {
                    refusal.answer(&mut self.out);
                    self.ends = true;
                }
            }
            return;
        };
        let end = loop {
            match channel.next(&mut bytes, deflate) {
                Ok(Some(data)) => {
                    // Pings that came before are answered before.
                    channel.answer(&mut self.out);
                    self.message.extend_from_slice(data.bytes);
                    if data.last {
                        let opcode = data.opcode;
                        let compressed =
                            channel.compresses().then(|| deflate.compress(&self.message)).flatten();
                        let payload = compressed.unwrap_or(&self.message);
                        let head = Frame { opcode, ..Frame::message(payload.len()) }.head();
                        self.out.extend_from_slice(&if compressed.is_some() {
                            head.compressed()
                        } else {
                            head
                        });
                        self.out.extend_from_slice(payload);
                        self.message.clear();
                    }
                }
                Ok(None) => return channel.answer(&mut self.out),
                Err(end) => break end,
            }
        };
        channel.answer(&mut self.out);
        channel.end(end, &mut self.out);
        self.ends = true;
    }

    fn request(&mut self) -> Result<Option<Channel>, Refusal> {
        let Some(length) = self.head_end.find(&self.head)? else { return Ok(None) };
        let rules = Rules { compression: true, ..Rules::default() };
        let upgrade = Request::parse(&self.head[..length])?.judge(&rules)?;
        upgrade.answer(&rules, &mut self.out);
        let mut channel = Channel::new(&upgrade);
        channel.admit();
        Ok(Some(channel))
    }
}

fn main() -> io::Result<()> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9001".to_owned());
    let listener = TcpListener::bind(address)?;
    socket2::SockRef::from(&listener).set_tcp_nodelay(true)?;
    writeln!(io::stdout(), "{}", listener.local_addr()?)?;
    let buffers = BufferRingConfig { buffer_bytes: 32 << 10, buffers: 64, favoured: None, huge_pages: false };
    let mut ring = Ring::new(RingConfig { entries: 256, completion_entries: 1024, slots: 256, buffers })?;
    ring.accept(0, listener.as_fd())?;
    let mut clients: HashMap<Slot, Client> = HashMap::new();
    let mut deflate = Deflate::default();
    loop {
        ring.turn(Wait::Block(None))?;
        while let Some(completion) = ring.next() {
            let slot = match completion {
                Completion::Accepted { outcome: AcceptOutcome::Connection(slot), armed, .. } => {
                    if !armed {
                        ring.accept(0, listener.as_fd())?;
                    }
                    clients.insert(slot, Client::default());
                    ring.receive(slot)?;
                    continue;
                }
                Completion::Received { slot, outcome: ReceiveOutcome::Data { mut buffer, armed } } => {
                    if let Some(client) = clients.get_mut(&slot).filter(|client| !client.ends) {
                        client.hear(ring.bytes_mut(&mut buffer), &mut deflate);
                    }
                    ring.recycle(buffer);
                    if !armed {
                        ring.receive(slot)?;
                    }
                    slot
                }
                Completion::Received { slot, outcome: ReceiveOutcome::BuffersExhausted } => {
                    ring.receive(slot)?;
                    slot
                }
                Completion::Received { slot, .. } => {
                    if let Some(client) = clients.get_mut(&slot) {
                        client.gone = true;
                        ring.shut_down(slot)?;
                    }
                    slot
                }
                Completion::Sent { slot, .. } => {
                    if let Some(client) = clients.get_mut(&slot) {
                        client.sending = false;
                    }
                    slot
                }
                _ => continue,
            };
            let Some(client) = clients.get_mut(&slot).filter(|client| !client.sending) else { continue };
            if client.gone {
                clients.remove(&slot);
                ring.close(slot)?;
            } else if !client.out.is_empty() {
                client.sending = true;
                ring.send(slot, vec![Chunk::Owned(std::mem::take(&mut client.out))])?;
            } else if client.ends {
                ring.shut_down_writes(slot)?;
            }
        }
    }
}
