//! Both servers with one file, on free ports.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const START_TIME_MAX: Duration = Duration::from_secs(20);

pub struct Server {
    child: Child,
    pub websocket: SocketAddr,
    pub nats: SocketAddr,
    pub admin: SocketAddr,
    /// Removed with it.
    folders: Vec<tempfile::TempDir>,
}

/// A listener for browsers, with these keys in its section.
pub fn section(keys: &str) -> String {
    format!("websocket {{ listen: \"127.0.0.1:-1\", no_tls: true, {keys} }}\n")
}

impl Server {
    pub fn ringbolt(file: &str) -> Server {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringbolt-server"));
        command.args(["nats", "--wait", "efficient", "--shards", "2"]);
        Server::start(command, file)
    }

    /// With settings of its own.
    pub fn native() -> Server {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringbolt-server"));
        for listener in ["--native", "--nats", "--websocket", "--admin"] {
            command.args([listener, "127.0.0.1:0"]);
        }
        command.args(["--wait", "efficient", "--shards", "2", "--nats-ports-directory"]);
        Server::listening(command)
    }

    /// `None`, if there is none to compare with.
    pub fn nats_server(file: &str) -> Option<Server> {
        let Some(program) = std::env::var_os("RINGBOLT_NATS_SERVER") else {
            eprintln!("RINGBOLT_NATS_SERVER names no nats-server: nothing is compared");
            return None;
        };
        Some(Server::start(Command::new(program), file))
    }

    /// This server, and nats-server if there is one.
    pub fn both(file: &str) -> Vec<Server> {
        Server::nats_server(file).into_iter().chain([Server::ringbolt(file)]).collect()
    }

    fn start(mut command: Command, file: &str) -> Server {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join("nats.conf");
        std::fs::write(&path, file).expect("writes");
        command.args(["-a", "127.0.0.1", "-p", "-1", "-m", "-1", "-c"]).arg(path).arg("--ports_file_dir");
        let mut server = Server::listening(command);
        server.folders.push(folder);
        server
    }

    /// Started by a command that ends with the flag for where it says its addresses.
    fn listening(mut command: Command) -> Server {
        let folder = tempfile::tempdir().expect("a temporary directory");
        command.arg(folder.path()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().expect("the server starts");
        let ports = await_ports(&folder.path().join(format!("nats-server_{}.ports", child.id())));
        let [websocket, nats, admin] = [&["ws", "wss"][..], &["nats", "tls"], &["http"]].map(|schemes| {
            let address = schemes.iter().find_map(|scheme| ports.split(&format!("\"{scheme}://")).nth(1));
            let address = address.expect("it listens").split('"').next();
            address.expect("an address").parse().expect("an address")
        });
        Server { child, websocket, nats, admin, folders: vec![folder] }
    }

    /// A page of monitoring.
    pub fn page(&self, path: &str) -> serde_json::Value {
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        let (mut stream, _, mut body) = crate::harness::websocket::ask(self.admin, request.as_bytes());
        std::io::Read::read_to_end(&mut stream, &mut body).expect("the rest");
        let start = body.iter().position(|&byte| byte == b'{').expect("an object");
        let end = body.iter().rposition(|&byte| byte == b'}').expect("its end");
        serde_json::from_slice(&body[start..=end]).expect("JSON")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn await_ports(path: &Path) -> String {
    let started = Instant::now();
    loop {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        if text.trim_end().ends_with('}') {
            return text;
        }
        assert!(started.elapsed() < START_TIME_MAX, "no {}", path.display());
        std::thread::sleep(Duration::from_millis(20));
    }
}
