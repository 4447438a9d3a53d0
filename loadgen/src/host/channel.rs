//! Lines between the generator and its helper on the server's host.
//!
//! A cut cable closes no pipe, and TCP takes many minutes to notice it. So each end sends an empty line while
//! it has nothing else to send, and takes a long silence for the end of the connection.

use std::io::{BufRead, BufReader, Read, Write};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const HEARTBEAT: Duration = Duration::from_secs(2);
pub const SILENCE_MAX: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);
/// The last line. A terminal, as that of `ssh -tt`, does not pass on that its input was closed.
const END: &str = "end";

#[derive(Debug)]
pub struct Channel {
    out: Option<SyncSender<String>>,
    lines: Receiver<String>,
    last_input: Arc<Mutex<Instant>>,
}

impl Channel {
    pub fn new(input: impl Read + Send + 'static, mut output: impl Write + Send + 'static) -> Channel {
        let ((out, unsent), (received, lines)) = (sync_channel::<String>(1), sync_channel(1));
        std::thread::spawn(move || {
            loop {
                let line = match unsent.recv_timeout(HEARTBEAT) {
                    Err(RecvTimeoutError::Disconnected) => return,
                    line => line.unwrap_or_default() + "\n",
                };
                if output.write_all(line.as_bytes()).and_then(|()| output.flush()).is_err() {
                    return;
                }
            }
        });
        let last_input = Arc::new(Mutex::new(Instant::now()));
        let clock = Arc::clone(&last_input);
        std::thread::spawn(move || {
            for line in BufReader::new(input).split(b'\n').map_while(Result::ok) {
                *clock.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
                let line = String::from_utf8_lossy(line.trim_ascii_end()).into_owned();
                if line == END || !line.is_empty() && received.send(line).is_err() {
                    return;
                }
            }
        });
        Channel { out: Some(out), lines, last_input }
    }

    /// A closed connection is noticed when the answer is missing.
    pub fn send(&self, line: String) {
        let _ = self.out.as_ref().map(|out| out.send(line));
    }

    /// The next line, or `None` once the other end has closed or is silent, or `gives_up` holds.
    pub fn receive(&self, silence_max: Duration, gives_up: fn() -> bool) -> Option<String> {
        let silence = || self.last_input.lock().unwrap_or_else(PoisonError::into_inner).elapsed();
        loop {
            match self.lines.recv_timeout(POLL) {
                Err(RecvTimeoutError::Timeout) if silence() < silence_max && !gives_up() => {}
                line => return line.ok(),
            }
        }
    }

    /// Closes the output, and waits until the other end has done the same.
    pub fn close(&mut self) {
        self.send(END.to_owned());
        self.out = None;
        while self.receive(SILENCE_MAX, || false).is_some() {}
    }
}
