//! Clients by address and by certificate, and servers for them.

pub use crate::harness::server::program;
use crate::harness::server::{PATIENCE, Server};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa,
    KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use socket2::{Domain, Socket, Type};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;

pub const HELLO: &str = "CONNECT {\"verbose\":false}\r\nPING\r\n";
pub const UPGRADE: &str = "GET / HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                           Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n";

/// It trusts 127.0.0.1 alone.
pub fn server(flags: &str) -> Server {
    let flags = format!("--trusted-addresses 127.0.0.1 --websocket 127.0.0.1:0 --log off {flags}");
    Server::start(&flags.split_whitespace().collect::<Vec<_>>())
}

pub fn drop_in(flags: &str) -> Server {
    let folder = tempfile::tempdir().expect("a temporary directory");
    Server::start_as_nats(folder, program(), &flags.split_whitespace().collect::<Vec<_>>())
}

/// A connection from 127.0.0.`host`.
pub fn from(host: u8, address: &str) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.bind(&SocketAddr::from(([127, 0, 0, host], 0)).into()).expect("an address of loopback");
    socket.connect(&address.parse::<SocketAddr>().expect("an address").into()).expect("it listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("an option");
    socket.set_tcp_nodelay(true).expect("an option");
    socket.into()
}

/// Says something, and returns what is heard up to these words, or to the end.
pub fn ask(stream: &mut (impl Read + Write), words: impl AsRef<[u8]>, until: &str) -> String {
    // Who is refused may be cut while it speaks.
    let _ = stream.write_all(words.as_ref());
    let (mut heard, mut bytes) = (String::new(), [0; 4096]);
    while until.is_empty() || !heard.contains(until) {
        match stream.read(&mut bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                panic!("neither {until:?} nor the end: {heard}")
            }
            Ok(0) | Err(_) => break,
            Ok(count) => heard += &String::from_utf8_lossy(&bytes[..count]),
        }
    }
    heard
}

pub fn is_served(stream: &mut (impl Read + Write)) -> bool {
    ask(stream, HELLO, "PONG").contains("PONG")
}

pub fn await_limited(server: &Server, reason: &str, count: u8) {
    server
        .await_metric(&format!("ringbolt_limited_total{{reason=\"{reason}\""), |now| now == f64::from(count));
}

/// Signs certificates. Each is in a file of its name, with its key.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    folder: tempfile::TempDir,
}

impl Authority {
    pub fn new() -> Authority {
        Authority::under(None, |_| {})
    }

    /// One that another has signed is called `below`.
    pub fn under(root: Option<&Authority>, change: fn(&mut CertificateParams)) -> Authority {
        let (name, key) = (root.map_or("ca", |_| "below"), KeyPair::generate().expect("a key"));
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(Vec::from(name).into());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let issuer = match root {
            Some(root) => CertifiedIssuer::signed_by(params, key, &root.issuer),
            None => CertifiedIssuer::self_signed(params, key),
        };
        let issuer = issuer.expect("a certificate");
        let authority = Authority { issuer, folder: tempfile::tempdir().expect("a temporary directory") };
        authority.write("ca", &authority.issuer.pem());
        ["localhost", "ann", "bob"].into_iter().for_each(|name| authority.issue(name, name));
        authority
    }

    pub fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).expect("a file")
    }

    /// Whole, for who looks meanwhile.
    pub fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path("next"), text).expect("writes");
        std::fs::rename(self.path("next"), self.path(name)).expect("renames");
    }

    pub fn issue(&self, file: &str, name: &str) {
        self.certify(file, name, &KeyPair::generate().expect("a key"));
    }

    pub fn issue_for_names(&self, file: &str, names: &[&str]) {
        let params = CertificateParams::new(Vec::from_iter(names.iter().map(|&name| name.to_owned())));
        self.sign(file, &params.expect("names"), &KeyPair::generate().expect("a key"));
    }

    /// The certificate is valid from the start of the first year to the start of the last.
    pub fn issue_for_years(&self, file: &str, name: &str, years: Range<i32>) {
        let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
        [params.not_before, params.not_after] =
            [years.start, years.end].map(|year| date_time_ymd(year, 1, 1));
        self.sign(file, &params, &KeyPair::generate().expect("a key"));
    }

    pub fn certify(&self, file: &str, name: &str, key: &KeyPair) {
        let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
        params.serial_number = Some(Vec::from(name).into());
        self.sign(file, &params, key);
    }

    pub fn sign(&self, file: &str, params: &CertificateParams, key: &KeyPair) {
        self.write(file, &(params.signed_by(key, &self.issuer).expect("signs").pem() + &key.serialize_pem()));
    }

    /// Writes the file `crl`.
    pub fn revoke(&self, name: &str) {
        let (serial_number, revocation_time) = (Vec::from(name).into(), date_time_ymd(2020, 1, 1));
        let revoked =
            RevokedCertParams { serial_number, revocation_time, reason_code: None, invalidity_date: None };
        let list = CertificateRevocationListParams {
            this_update: revocation_time,
            next_update: date_time_ymd(4000, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        self.write("crl", &list.signed_by(&self.issuer).and_then(|list| list.pem()).expect("a list"));
    }

    /// Of a server whose clients all begin with the handshake.
    pub fn flags(&self) -> String {
        let (own, ca) = (self.path("localhost"), self.path("ca"));
        format!("--tls-cert-file {own} --tls-key-file {own} --tls-ca-file {ca} --tls-handshake-first yes")
    }

    pub fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone()).expect("one to trust");
        roots
    }

    /// A client that is `own`, and looks for `host`.
    pub fn secure(
        &self,
        stream: TcpStream,
        own: &str,
        host: &'static str,
    ) -> StreamOwned<ClientConnection, TcpStream> {
        let chain = CertificateDer::pem_file_iter(self.path(own)).expect("a file").flatten().collect();
        let key = PrivateKeyDer::from_pem_file(self.path(own)).expect("a key");
        let config = ClientConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(self.roots());
        let config = config.with_client_auth_cert(chain, key).expect("they match");
        let client = ClientConnection::new(config.into(), host.try_into().expect("a name"));
        StreamOwned::new(client.expect("a client"), stream)
    }
}
