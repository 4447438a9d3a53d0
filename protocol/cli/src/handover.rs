//! Keeps messages unacknowledged, and assigned to this client, until another program has taken them.

use crate::failure::{Result, Status};
use crate::output::Output;
use ringbolt_client::{Ack, Client, Error, Message, Subscriber, Wait};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, OFlags, fcntl_getfl, fstat};
use std::collections::VecDeque;
use std::io::stdout;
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

/// Standard output, for a command that acknowledges what it prints.
pub struct Handover {
    out: Output,
    is_pipe: bool,
    has_noted_wait: bool,
}

impl Handover {
    pub fn new(out: Output) -> Result<Handover> {
        if !IS_OUTPUT_WRITABLE.load(Ordering::Relaxed) {
            return Err(Status::Failed
                .because("standard output is closed: to discard the messages, redirect it to /dev/null"));
        }
        let is_pipe =
            fstat(stdout()).is_ok_and(|file| FileType::from_raw_mode(file.st_mode) == FileType::Fifo);
        Ok(Handover { out, is_pipe, has_noted_wait: false })
    }

    /// Waits until a pipe is empty, since its content is lost when the reader exits.
    pub fn await_reader(&mut self, mut meanwhile: impl FnMut()) -> Result {
        let (start, pipe) = (Instant::now(), stdout());
        while self.is_pipe {
            // Linux has no event for an empty pipe, only for a closed one.
            let pause = Timespec::try_from((start.elapsed() / 4).min(POLL_TIME_MAX)).expect("it is short");
            let is_closed = poll(&mut [PollFd::new(&pipe, PollFlags::ERR)], Some(&pause)) == Ok(1);
            meanwhile();
            if rustix::io::ioctl_fionread(&pipe).map_err(|error| Status::Failed.because(error))? == 0 {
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
