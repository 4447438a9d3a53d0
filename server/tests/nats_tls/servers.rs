//! Servers that run in a folder with the nats.conf there.

use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsString;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(10);

pub struct Server {
    child: Child,
    ports: String,
    folder: std::path::PathBuf,
}

pub fn python() -> Option<OsString> {
    std::env::var_os("RINGBOLT_PYTHON")
}

pub fn nats_server() -> Option<Command> {
    Some(Command::new(std::env::var_os("RINGBOLT_NATS_SERVER")?))
}

pub fn ringbolt() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringbolt-server"));
    command.args(["nats", "--shards=1", "--wait=efficient"]);
    command
}

impl Server {
    pub fn start(mut command: Command, folder: &Path) -> Server {
        command.args(["-a", "127.0.0.1", "-p", "-1", "-ms", "-1", "-c", "nats.conf", "-l", "log"]);
        command.arg("--ports_file_dir").arg(folder).current_dir(folder);
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the server starts");
        let path = folder.join(format!("nats-server_{}.ports", child.id()));
        let mut server = Server { child, ports: String::new(), folder: folder.to_owned() };
        let limit = Instant::now() + PATIENCE;
        while !server.ports.trim_end().ends_with('}') {
            let log = || std::fs::read_to_string(folder.join("log")).unwrap_or_default();
            assert!(server.child.try_wait().expect("a child").is_none(), "it ended: {}", log());
            assert!(Instant::now() < limit, "no {}", path.display());
            std::thread::sleep(POLL);
            server.ports = std::fs::read_to_string(&path).unwrap_or_default();
        }
        server
    }

    pub fn port_of(&self, key: &str) -> String {
        let list = self.ports.split(&format!("\"{key}\"")).nth(1).and_then(|rest| rest.split(']').next());
        let url = list.and_then(|list| list.split('"').nth(1)).expect("an address");
        url.rsplit(':').next().expect("a port").to_owned()
    }

    /// Has it read its files again, and waits until it has, or says that it cannot.
    pub fn reload(&self) {
        let log = || std::fs::read_to_string(self.folder.join("log")).expect("a log");
        let count = |text: &str| {
            text.matches("eloaded server configuration").count()
                + text.matches("ailed to reload server configuration").count()
        };
        let before = count(&log());
        kill_process(Pid::from_child(&self.child), Signal::HUP).expect("it runs");
        let limit = Instant::now() + PATIENCE;
        while count(&log()) == before {
            assert!(Instant::now() < limit, "it does not read its file again");
            std::thread::sleep(POLL);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_file(self.folder.join("log"));
    }
}
