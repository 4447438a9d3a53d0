//! Request/reply on the single-threaded driver. The argument is an address such as `shm:///run/bus.sock`.

use ringbolt_client::{ConnectOptions, Connection, Publish};
use std::error::Error;
use std::io::Write;
use std::time::Duration;

const REQUESTS: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(30);

fn main() -> Result<(), Box<dyn Error>> {
    run(&std::env::args().nth(1).unwrap_or("127.0.0.1:7700".into()), &mut std::io::stdout())
}

pub fn run(addresses: &str, out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    let mut service = Connection::connect(addresses, ConnectOptions::new())?;
    service.subscribe("echo")?;
    let service = std::thread::spawn(move || {
        let mut served = 0;
        while served < REQUESTS {
            let mut result = Ok(0);
            served += service.poll(TIMEOUT, |request, outbox| {
                result = result.clone().and(outbox.respond(&request, request.payload));
            })?;
            result?;
        }
        service.close()
    });

    let mut caller = Connection::connect(addresses, ConnectOptions::new())?;
    for _ in 0..REQUESTS {
        let reply = caller.send_request(Publish::new("echo", b"ping").correlated(), TIMEOUT)?;
        assert_eq!(reply.payload, b"ping");
    }
    writeln!(out, "{REQUESTS} round trips over {}", caller.server_info().transport)?;
    Ok(service.join().expect("the service does not panic")?)
}
