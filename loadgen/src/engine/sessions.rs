//! Deletes the persistent MQTT sessions of a run, which would otherwise collect the messages of later runs.

use crate::dialect::mqtt;
use ringbolt_ring::Address;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(10);

pub fn delete(address: &Address) -> Result<(), String> {
    let Address::Inet(address) = address else { return Ok(()) };
    let delete = |packets: Vec<u8>| -> io::Result<()> {
        let mut stream = TcpStream::connect_timeout(address, PATIENCE)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(&packets)?;
        stream.read_exact(&mut [0; 4])
    };
    mqtt::session_deletions()
        .try_for_each(delete)
        .map_err(|error| format!("cannot delete the MQTT sessions of the run: {error}"))
}
