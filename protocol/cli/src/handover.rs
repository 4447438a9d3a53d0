//! Keeps messages unacknowledged, and assigned to this client, until another program has taken them.

use crate::failure::{Result, Status};
use crate::output::Output;
use ringbolt_client::{Ack, Client, Error, Message, Subscriber, Wait};
use ringbolt_shm::has_unread_output;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, OFlags, fcntl_getfl, fstat};
use rustix::net::sockopt::{socket_domain, socket_type};
use rustix::net::{AddressFamily, SocketType};
use std::collections::VecDeque;
use std::io::{self, stdout};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// A caller that reads nothing for this long may be waiting for the command to exit first, and is told.
const NOTE_TIME: Duration = Duration::from_secs(5);
const POLL_TIME_MAX: Duration = Duration::from_millis(20);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
const BACKLOG_MAX: usize = 1024;

static IS_OUTPUT_WRITABLE: AtomicBool = AtomicBool::new(true);

/// Runs before `main`, because Rust's runtime replaces a closed standard output with `/dev/null`.
#[ctor::ctor]
fn inspect_output() {
    let is_writable = fcntl_getfl(stdout()).is_ok_and(|mode| mode.intersects(OFlags::WRONLY | OFlags::RDWR));
    IS_OUTPUT_WRITABLE.store(is_writable, Ordering::Relaxed);
}

/// What holds the output until its reader takes it, and loses it if the reader exits.
#[derive(Clone, Copy)]
enum Buffer {
    Pipe,
    UnixSocket,
}

impl Buffer {
    /// `None` for a file or a device, which has the output once it is written.
    fn of_output() -> Result<Option<Buffer>> {
        match fstat(stdout()).map(|file| FileType::from_raw_mode(file.st_mode)) {
            Ok(FileType::Fifo) => Ok(Some(Buffer::Pipe)),
            // TCP tells what the other host has received, and a datagram socket drops its queue in silence.
            Ok(FileType::Socket)
                if socket_domain(stdout()) == Ok(AddressFamily::UNIX)
                    && matches!(socket_type(stdout()), Ok(SocketType::STREAM | SocketType::SEQPACKET))
                    && has_unread_output(stdout()).is_ok() =>
            {
                Ok(Some(Buffer::UnixSocket))
            }
            Ok(FileType::Socket) => Err(Status::Failed.because(
                "standard output is a socket that does not tell whether a message was read, so an \
                 acknowledged one could be lost: use a pipe or a file",
            )),
            _ => Ok(None),
        }
    }

    fn has_unread(self) -> io::Result<bool> {
        match self {
            Buffer::Pipe => Ok(rustix::io::ioctl_fionread(stdout())? > 0),
            Buffer::UnixSocket => {
                // A reader that leaves data behind sets the error before the kernel empties its queue.
                let (is_queued, socket) = (has_unread_output(stdout())?, stdout());
                let mut events = [PollFd::new(&socket, PollFlags::ERR)];
                rustix::io::retry_on_intr(|| poll(&mut events, Some(&Timespec::default())))?;
                Ok(is_queued || events[0].revents().contains(PollFlags::ERR))
            }
        }
    }
}

/// Standard output, for a command that acknowledges what it prints.
pub struct Handover {
    out: Output,
    buffer: Option<Buffer>,
    has_noted_wait: bool,
}

impl Handover {
    pub fn new(out: Output) -> Result<Handover> {
        if !IS_OUTPUT_WRITABLE.load(Ordering::Relaxed) {
            return Err(Status::Failed
                .because("standard output is closed: to discard the messages, redirect it to /dev/null"));
        }
        Ok(Handover { out, buffer: Buffer::of_output()?, has_noted_wait: false })
    }

    /// Waits until the reader of a pipe or a socket has taken all output.
    pub fn await_reader(&mut self, mut meanwhile: impl FnMut()) -> Result {
        let (start, output) = (Instant::now(), stdout());
        while let Some(buffer) = self.buffer {
            // Linux has no event for an empty buffer, only for a closed one.
            let pause = Timespec::try_from((start.elapsed() / 4).min(POLL_TIME_MAX)).expect("it is short");
            let is_closed = poll(&mut [PollFd::new(&output, PollFlags::ERR)], Some(&pause)) == Ok(1);
            meanwhile();
            if !buffer.has_unread().map_err(|error| Status::Failed.because(error))? {
                break;
            } else if is_closed {
                return Err(Status::OutputClosed.because("the reader of the output has gone"));
            } else if !self.has_noted_wait && start.elapsed() > NOTE_TIME {
                self.out
                    .note("Waiting for the reader of the output: a message is acknowledged once it is read");
                self.has_noted_wait = true;
            }
        }
        Ok(())
    }
}

/// Prevents the redelivery of a message that takes long, and of those that have arrived behind it.
pub struct Holding<'a> {
    client: &'a Client,
    subscriber: Option<&'a Subscriber>,
    backlog: VecDeque<ringbolt_client::Result<Message>>,
    extended_at: Instant,
}

impl<'a> Holding<'a> {
    pub fn new(client: &'a Client, subscriber: Option<&'a Subscriber>) -> Self {
        Holding { client, subscriber, backlog: VecDeque::new(), extended_at: Instant::now() }
    }

    /// The subscriber's next message.
    pub async fn next(&mut self) -> ringbolt_client::Result<Message> {
        match self.backlog.pop_front() {
            Some(message) => message,
            None => self.subscriber.ok_or(Error::Closed)?.next().await.ok_or(Error::Closed)?,
        }
    }

    /// Restarts the acknowledgement timers when that is due. Call it often while `current` is handled.
    pub fn extend(&mut self, current: &Message) {
        if self.extended_at.elapsed() < PROGRESS_INTERVAL
            || current.deliveries() == 0
            || !self.client.is_connected()
        {
            return;
        }
        self.extended_at = Instant::now();
        let arrived = std::iter::from_fn(|| self.subscriber?.try_next().transpose());
        self.backlog.extend(arrived.take(BACKLOG_MAX - self.backlog.len()));
        for message in self.backlog.iter().flatten().chain([current]) {
            // If this fails, the message is delivered again.
            _ = self.client.ack(message, Ack::Progress).wait();
        }
    }
}
