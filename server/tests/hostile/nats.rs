//! A NATS client that says what an attack says, and reads or does not.

use memchr::memmem;
use socket2::{Domain, Socket, Type};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// Only a broken server takes this long to take or to answer something.
pub const PATIENCE: Duration = Duration::from_secs(60);

const PING: &[u8] = b"PING\r\n";

/// Who is not read from gives up.
const PATIENCE_OF_DEAF: Duration = Duration::from_secs(2);

/// An attacker shares the server's cores. Once the scheduler has given it one, it would keep that from a
/// shard until the next tick, whatever its policy, and 4 ms would be measured that are not the server's.
pub fn give_way() {
    std::thread::yield_now();
}

/// Writes in pieces, each of which takes the kernel little time.
pub fn write_all(stream: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    bytes.chunks(256 << 10).try_for_each(|piece| stream.write_all(piece).map(|()| give_way()))
}

/// A socket that takes little, from the start: one that takes back a window it has offered drops what comes,
/// acknowledgements too, and can say no more itself.
pub fn narrow(address: &str) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_recv_buffer_size(4096).expect("a TCP socket");
    socket.connect(&address.parse::<SocketAddr>().expect("an address").into()).expect("it listens");
    socket.into()
}

pub struct Nats {
    stream: TcpStream,
    heard: Vec<u8>,
}

impl Nats {
    pub fn connect(address: &str) -> Nats {
        Nats::connect_as(address, None)
    }

    /// As a user whose password is its name.
    pub fn connect_as(address: &str, user: Option<&str>) -> Nats {
        Nats::greet(TcpStream::connect(address).expect("it listens"), user)
    }

    fn greet(stream: TcpStream, user: Option<&str>) -> Nats {
        stream.set_nodelay(true).expect("a TCP socket");
        stream.set_read_timeout(Some(PATIENCE)).expect("a time");
        stream.set_write_timeout(Some(PATIENCE)).expect("a time");
        let mut nats = Nats { stream, heard: Vec::new() };
        let user = user.map(|name| format!(",\"user\":\"{name}\",\"pass\":\"{name}\"")).unwrap_or_default();
        let options = "\"verbose\":false,\"pedantic\":false,\"headers\":true,\"no_responders\":true";
        nats.say(&format!("CONNECT {{{options}{user}}}\r\n"));
        nats.sync();
        nats
    }

    /// One whose socket takes little that it does not read.
    pub fn connect_deaf(address: &str) -> Nats {
        let nats = Nats::greet(narrow(address), None);
        nats.stream.set_write_timeout(Some(PATIENCE_OF_DEAF)).expect("a time");
        nats
    }

    pub fn say(&mut self, words: &str) {
        write_all(&mut self.stream, words.as_bytes()).expect("the server takes it");
    }

    /// Says line by line, in parts, and waits until the server has handled them.
    pub fn say_all(&mut self, mut lines: impl Iterator<Item = String>) {
        // Never all at once: while much memory is given back, the thread that measures stands still.
        loop {
            let some: String = lines.by_ref().take(1000).collect();
            if some.is_empty() {
                break;
            }
            self.say(&some);
        }
        self.sync();
    }

    /// Says something, and reads nothing, until the server has had enough of it. Returns whether it took all.
    pub fn say_deaf(&mut self, words: &str) -> bool {
        write_all(&mut self.stream, words.as_bytes()).is_ok()
    }

    /// Says as much as the server takes within a moment.
    pub fn say_in_vain(&mut self, words: &str) {
        self.stream.set_write_timeout(Some(Duration::from_millis(50))).expect("a time");
        let _all = write_all(&mut self.stream, words.as_bytes());
    }

    /// Waits until all it said was handled, or the server ends the connection.
    pub fn try_sync(&mut self) {
        let mut buffer = vec![0; 1 << 16];
        if !self.say_deaf("PING\r\n") {
            return;
        }
        loop {
            match self.stream.read(&mut buffer) {
                Ok(0) | Err(_) => return,
                Ok(read) if buffer[..read].ends_with(b"PONG\r\n") => return,
                Ok(_) => give_way(),
            }
        }
    }

    /// Waits until all it said was handled.
    pub fn sync(&mut self) {
        self.say("PING\r\n");
        self.await_word("PONG\r\n");
    }

    /// Reads what comes and forgets it, until nothing has come for a while.
    pub fn listen(&mut self) {
        let mut buffer = vec![0; 1 << 16];
        self.stream.set_read_timeout(Some(Duration::from_millis(300))).expect("a time");
        while self.stream.read(&mut buffer).is_ok_and(|read| read > 0) {
            give_way();
        }
    }

    fn last_words(&self) -> String {
        let from = self.heard.len().saturating_sub(100);
        String::from_utf8_lossy(&self.heard[from..]).into_owned()
    }

    /// Reads until that was said, and forgets what came before it. Asked whether it is there, it answers.
    pub fn await_word(&mut self, word: &str) -> Vec<u8> {
        let mut buffer = [0; 1 << 16];
        let (mut searched, mut answered_to, since) = (0, 0, Instant::now());
        loop {
            if let Some(place) = memmem::find(&self.heard[searched..], word.as_bytes()) {
                let rest = self.heard.split_off(searched + place + word.len());
                return std::mem::replace(&mut self.heard, rest);
            }
            searched = self.heard.len().saturating_sub(word.len());
            let read = match self.stream.read(&mut buffer) {
                // A read with a timeout is not restarted after a signal (signal(7)).
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read.expect("the server answers"),
            };
            assert!(read > 0, "the server ended the connection: {}", self.last_words());
            self.heard.extend_from_slice(&buffer[..read]);
            let asked = memmem::find_iter(&self.heard[answered_to..], PING).count();
            assert!(asked == 0 || since.elapsed() < 3 * PATIENCE, "the server asks, and does not answer");
            self.say(&"PONG\r\n".repeat(asked));
            answered_to = self.heard.len().saturating_sub(PING.len() - 1);
            give_way();
        }
    }
}
