//! Attacks by who one claims to be.

use super::nats::Nats;
use crate::harness::server::{Server, await_some, program};
use socket2::{Domain, Socket, Type};
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

const GUESSES: usize = 300;

/// Claims to be somebody, from another address than all others, and does not wait for an answer.
fn guess(address: &str) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.bind(&SocketAddr::from(([127, 0, 0, 2], 0)).into()).expect("an address of this host");
    socket.connect(&address.parse::<SocketAddr>().expect("an address").into()).expect("it listens");
    let mut stream = TcpStream::from(socket);
    stream.write_all(b"CONNECT {\"user\":\"ann\",\"pass\":\"guess\"}\r\n").expect("the server takes it");
    stream
}

fn login(server: &Server) -> Duration {
    let since = Instant::now();
    Nats::connect_as(&server.nats, Some("ann"));
    since.elapsed()
}

#[test]
fn passwords_are_guessed() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("settings");
    let hash = bcrypt::hash("ann", 10).expect("a hash");
    let users = format!("authorization {{ timeout: 60, users: [{{user: ann, password: \"{hash}\"}}] }}");
    std::fs::write(&file, users).expect("a writable file");
    let program = program();
    let flags = ["-c", file.to_str().expect("UTF-8"), "-cores", "0,1"];
    let server = Server::start_as_nats(tempfile::tempdir().expect("a temporary directory"), program, &flags);
    let calm = login(&server);
    let waiting = || server.metric("ringbolt_offload_waiting{reason=\"password_hash\"") as usize;
    let guesses: Vec<TcpStream> = (0..GUESSES).map(|_| guess(&server.nats)).collect();
    let most = await_some("the guesses", || Some(waiting()).filter(|&waiting| waiting > GUESSES * 3 / 4));
    let attacked = login(&server);
    let left = waiting();
    println!("B12 {GUESSES} guessed passwords: a login takes {calm:?} calm, {attacked:?} under attack");
    assert!(left > most / 2, "the login waited until {left} of {most} were left");
    drop(guesses);
}
