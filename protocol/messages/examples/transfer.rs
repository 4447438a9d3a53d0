//! Copies standard input to another program's standard output. Start the receiver first.
//!
//! `cargo run --example transfer receive [ADDRESS] >copy`
//! `cargo run --example transfer send [ADDRESS] <original`

use ringbolt_client::{Client, ConnectOptions, Subscriber, Wait};
use ringbolt_messages::transfer::{Options, Receiver, Sender};
use std::error::Error;
use std::io::{self, Read, Write};

pub fn send(client: &Client, mut input: impl Read) -> Result<(), Box<dyn Error>> {
    let mut sender = Sender::offer(client, "files", "input", None, &Options::default()).wait()?;
    let mut buffer = vec![0; 1 << 20];
    while let count @ 1.. = input.read(&mut buffer)? {
        sender.write(&buffer[..count]).wait()?;
    }
    Ok(sender.finish().wait()?)
}

pub fn receive(client: &Client, offers: &Subscriber, mut output: impl Write) -> Result<(), Box<dyn Error>> {
    let offer = offers.next().wait().ok_or("the connection closed")??;
    let mut receiver = Receiver::accept(client, &offer, &Options::default()).wait()?;
    while let Some(chunk) = receiver.read().wait()? {
        output.write_all(&chunk)?;
    }
    output.flush()?;
    Ok(receiver.confirm().wait()?)
}

fn main() -> Result<(), Box<dyn Error>> {
    let [role, address] = [1, 2].map(|at| std::env::args().nth(at));
    let client = ConnectOptions::new().connect_blocking(address.as_deref().unwrap_or("127.0.0.1:7700"))?;
    let result = match role.as_deref() {
        Some("send") => send(&client, io::stdin()),
        Some("receive") => receive(&client, &client.queue_subscribe("files", "copy").wait()?, io::stdout()),
        _ => Err("usage: transfer send|receive [ADDRESS]".into()),
    };
    // Delivers the confirmation or the abort. Frames that a reconnect lost were already sent again.
    _ = client.close().wait();
    result
}
