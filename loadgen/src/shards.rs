//! Connects to a chosen shard of ringbolt.

use crate::dialect::nats::operation;
use ringbolt_protocol::nats::client::ServerOp;
use serde_json::Value;
use std::io::{self, BufRead, BufReader, Read};
use std::net::{SocketAddr, TcpStream};
use std::str::FromStr;
use std::time::Duration;

/// A server that balances its connections needs at most six. Where the kernel assigns them at random, these
/// all miss a shard once in 10^13 runs.
const ATTEMPTS_PER_SHARD: usize = 30;
const INFO_BYTES_MAX: u64 = 1 << 20;

/// One of a server's `count` shards.
#[derive(Clone, Copy, Debug)]
pub struct Shard {
    pub index: usize,
    pub count: usize,
}

/// The shard of ringbolt that gave a connection this number.
pub fn shard_of(client_id: u64, shards: usize) -> usize {
    (client_id.wrapping_sub(1) % shards as u64) as usize
}

impl Shard {
    /// Connects until a connection lands on this shard. Also returns what was read after `INFO`.
    pub fn connect(self, address: SocketAddr, patience: Duration) -> io::Result<(TcpStream, Vec<u8>)> {
        for _ in 0..ATTEMPTS_PER_SHARD * self.count {
            let socket = TcpStream::connect_timeout(&address, patience)?;
            socket.set_nodelay(true).and(socket.set_read_timeout(Some(patience)))?;
            let mut reader = BufReader::new((&socket).take(INFO_BYTES_MAX));
            let mut line = Vec::new();
            reader.read_until(b'\n', &mut line)?;
            let Some((ServerOp::Info(info), _)) = operation(&line).map_err(io::Error::other)? else {
                return Err(io::Error::other("the server did not send INFO"));
            };
            let client_id = serde_json::from_slice::<Value>(info)?["client_id"].as_u64();
            if self.count == 1 || client_id.map(|id| shard_of(id, self.count)) == Some(self.index) {
                let input = reader.buffer().to_vec();
                return Ok((socket, input));
            }
        }
        Err(io::Error::other(format!("no connection reached shard {}", self.index)))
    }
}

impl FromStr for Shard {
    type Err = String;

    fn from_str(text: &str) -> Result<Shard, String> {
        match text.split_once('/').map(|(index, count)| (index.parse(), count.parse())) {
            Some((Ok(index), Ok(count @ 1..=128))) if index < count => Ok(Shard { index, count }),
            _ => Err("write a shard from 0 and the number of shards, such as 0/2 or 1/2".to_owned()),
        }
    }
}
