//! Times 64-byte requests of polling connections, and prints the median in nanoseconds.
//! `benches/c_client.py` compares the C library with this.
//!
//! The role `both` runs the caller and the service in one thread, on two connections. With `sleep`, a
//! connection blocks instead of polling.

use ringbolt_client::{ConnectOptions, Connection, Error, Publish, Result};
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

const USAGE: &str = "usage: round-trip serve|call|both ADDRESS COUNT [sleep]";
const TIMEOUT: Duration = Duration::from_secs(60);
const PAYLOAD: [u8; 64] = [0; 64];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (role, address, count, spin) = match &arguments[..] {
        [role, address, count] => (role, address, count, TIMEOUT),
        [role, address, count, mode] if mode == "sleep" => (role, address, count, Duration::ZERO),
        _ => return Err(USAGE.into()),
    };
    let connect = || Connection::connect(address, ConnectOptions::new().spin(spin));
    let (count, request) = (count.parse()?, Publish::new("echo", &PAYLOAD));
    match role.as_str() {
        "serve" => {
            let mut service = connect()?;
            service.subscribe("echo")?;
            measure(count, || serve(&mut service))?;
        }
        "call" => {
            let mut caller = connect()?;
            measure(count, || caller.send_request(request.correlated(), TIMEOUT).map(drop))?;
        }
        "both" => {
            let (mut caller, mut service) = (connect()?, connect()?);
            service.subscribe("echo")?;
            caller.subscribe("reply")?;
            measure(count, || {
                caller.send(request.reply("reply"))?;
                caller.write();
                serve(&mut service)?;
                let replies =
                    caller.poll(TIMEOUT, |reply, _| assert_eq!(reply.payload.len(), PAYLOAD.len()))?;
                if replies == 0 { Err(Error::TimedOut) } else { Ok(()) }
            })?;
        }
        _ => return Err(USAGE.into()),
    }
    Ok(())
}

fn serve(service: &mut Connection) -> Result<()> {
    let mut result = Err(Error::TimedOut);
    service.poll(TIMEOUT, |request, outbox| result = outbox.respond(&request, request.payload))?;
    result.map(drop)
}

fn measure(count: NonZeroUsize, mut round_trip: impl FnMut() -> Result<()>) -> Result<()> {
    let mut times = Vec::with_capacity(count.get());
    println!("ready");
    for _ in 0..count.get() {
        let start = Instant::now();
        round_trip()?;
        times.push(start.elapsed());
    }
    times.sort();
    println!("median {}", times[times.len() / 2].as_nanos());
    Ok(())
}
