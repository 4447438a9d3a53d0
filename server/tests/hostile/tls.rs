//! Attacks by who speaks TLS, or begins to, beside clients that speak without.

use super::victim::during_within;
use crate::harness::server::{await_some, program};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, Stream};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

const TIME: Duration = Duration::from_secs(2);
/// Of the whole server: half of what the unfinished handshakes would take.
const BYTES_MAX: u64 = 32 << 20;

/// Attacks a server that takes clients with TLS and without.
fn attack<T>(name: &str, attack: impl Fn(&str, &Arc<ClientConfig>) -> T + Sync) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut command = program();
    let made = command.arg("dev-certs").arg(folder.path()).output().expect("it runs");
    assert!(made.status.success(), "{made:?}");
    let path = |name: &str| folder.path().join(name).display().to_string();
    let (certificate, key) = (path("server.pem"), path("server-key.pem"));
    let flags = ["--tls-cert-file", &certificate, "--tls-key-file", &key, "--tls-nats", "optional"];
    let config = trusting(&folder.path().join("ca.pem"));
    during_within(name, BYTES_MAX, &flags, |server| attack(&server.nats, &config));
}

fn trusting(ca: &Path) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(PathBuf::from(ca)).expect("a certificate")).expect("a root");
    Arc::new(
        ClientConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth(),
    )
}

/// A socket of somebody who has read INFO.
fn greeted(address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_nodelay(true).expect("a TCP socket");
    let mut byte = [0];
    while byte != *b"\n" {
        stream.read_exact(&mut byte).expect("INFO");
    }
    stream
}

/// Completes a handshake. It tries again because on a starved host the server's timeout can come first.
fn protected(address: &str, config: &Arc<ClientConfig>) -> (TcpStream, ClientConnection) {
    await_some("a TLS handshake", || {
        let mut stream = greeted(address);
        let name = ServerName::try_from("localhost").expect("a name");
        let mut connection = ClientConnection::new(Arc::clone(config), name).expect("a configuration");
        while connection.is_handshaking() {
            connection.complete_io(&mut stream).ok()?;
        }
        Some((stream, connection))
    })
}

/// Bytes are cheap to the shard, and records are not.
#[test]
fn each_record_has_one_byte() {
    attack("40 whose TLS records have one byte each", |address, config| {
        let mut all = Vec::new();
        for _ in 0..40 {
            let (mut stream, mut connection) = protected(address, config);
            Stream::new(&mut connection, &mut stream)
                .write_all(b"CONNECT {\"verbose\":false}\r\n")
                .expect("it is taken");
            all.push((stream, connection));
        }
        let since = Instant::now();
        thread::scope(|scope| {
            for some in all.chunks_mut(20) {
                scope.spawn(|| {
                    while since.elapsed() < TIME {
                        for (stream, connection) in &mut *some {
                            let mut records = Vec::new();
                            for byte in b"SUB a 1\r\nUNSUB 1\r\n".repeat(50).chunks(1) {
                                connection.writer().write_all(byte).expect("it is open");
                                connection.write_tls(&mut records).expect("a buffer");
                            }
                            stream.write_all(&records).expect("the server takes it");
                        }
                    }
                });
            }
        });
        all
    });
}

/// What came of a handshake is kept until it is whole.
#[test]
#[ignore = "long tier"]
fn very_many_handshakes_stay_unfinished() {
    attack("4000 that send 12 KB of a handshake message and no more", |address, _| {
        let begun = [&[0x16, 3, 1, 0x40, 0, 1, 0, 0x3f, 0xfc], vec![0; 12_000].as_slice()].concat();
        let since = Instant::now();
        let mut all: Vec<TcpStream> = (0..4000).map(|_| greeted(address)).collect();
        // Who is closed for it is not asked.
        all.iter_mut().for_each(|stream| drop(stream.write_all(&begun)));
        thread::sleep(TIME.saturating_sub(since.elapsed()));
        all
    });
}

/// Keys are agreed on in time that others do not need.
#[test]
#[ignore = "long tier"]
fn handshakes_come_all_the_time() {
    attack("handshakes by eight at a time", |address, config| {
        let since = Instant::now();
        thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    while since.elapsed() < TIME {
                        drop(protected(address, config));
                    }
                });
            }
        });
    });
}
