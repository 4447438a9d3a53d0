//! A channel together with its socket, which behaves like a non-blocking socket.

use crate::channel::{Channel, Probe};
use crate::layout::Layout;
use crate::loan::{Lender, Loan};
use crate::wakeup::Interest;
use rustix::io::Errno;
use rustix::net::{self, RecvFlags, SendFlags};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// A caller that never waits learns of a close after this many consecutive calls without progress.
const POLLS_PER_SOCKET_CHECK: u32 = 1 << 14;
/// A long write is published in parts, so that the peer copies out while this side copies in.
const PART_BYTES: usize = 16 << 10;

/// Reads and writes never block: they may be short, or fail with [`ErrorKind::WouldBlock`]. Dropping the
/// stream closes it, and the peer still reads everything that was written.
#[derive(Debug)]
pub struct Stream {
    socket: UnixStream,
    channel: Channel,
    lender: Lender,
    is_closed: bool,
    empty_polls: u32,
}

impl Stream {
    /// `layout` has the slots of this side.
    pub(crate) fn new(socket: UnixStream, channel: Channel, layout: Layout) -> io::Result<Stream> {
        socket.set_nonblocking(true)?;
        Ok(Stream {
            socket,
            lender: Lender::new(&channel, layout),
            channel,
            is_closed: false,
            empty_polls: 0,
        })
    }

    /// Whether a read or write would not block. This makes no system call, so it cannot discover a close.
    #[inline]
    pub fn is_ready(&self, interest: Interest) -> bool {
        self.channel.is_ready(interest) || self.is_closed
    }

    #[inline]
    pub fn probe(&self) -> Probe {
        self.channel.probe()
    }

    /// Asks the peer to make the descriptor *readable* once the stream is ready. Returns false if it already
    /// is. Interests add up until [`Stream::finish_wait`].
    pub fn prepare_wait(&mut self, interest: Interest) -> bool {
        !self.is_ready(interest) && self.channel.request_wakeup(interest)
    }

    /// Ends a wait, drains the descriptor and notices a close.
    pub fn finish_wait(&mut self) {
        self.channel.cancel_wakeup();
        while !self.is_closed {
            match net::recv(&self.socket, &mut [0; 256], RecvFlags::DONTWAIT) {
                Ok((1.., _)) | Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => break,
                // A peer that closes with an unread wake-up causes a reset, which loses nothing here.
                _ => self.is_closed = true,
            }
        }
    }

    /// Sleeps until the stream is ready or the timeout ends. It may return early.
    pub fn wait(&mut self, interest: Interest, timeout: Option<Duration>) -> io::Result<()> {
        Stream::wait_any([(self, interest)], timeout)
    }

    /// Like [`Stream::wait`], until any of the streams is ready.
    pub fn wait_any<'a>(
        streams: impl IntoIterator<Item = (&'a mut Stream, Interest)>,
        timeout: Option<Duration>,
    ) -> io::Result<()> {
        let mut streams: Vec<_> = streams.into_iter().collect();
        let entry =
            |stream: &Stream| libc::pollfd { fd: stream.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let mut entries: Vec<_> = streams.iter().map(|(stream, _)| entry(stream)).collect();
        let must_wait = streams.iter_mut().all(|(stream, interest)| stream.prepare_wait(*interest));
        let result = if must_wait { poll(&mut entries, timeout) } else { Ok(()) };
        for ((stream, _), entry) in streams.into_iter().zip(entries) {
            if entry.revents == 0 { stream.channel.cancel_wakeup() } else { stream.finish_wait() }
        }
        result
    }

    pub fn lender(&self) -> Lender {
        self.lender.clone()
    }

    /// Appends a loan's bytes to the stream without copying them. It needs no space in the ring. Returns the
    /// loan if it belongs to another connection or this one is closed.
    pub fn write_loan(&mut self, loan: Loan) -> Result<(), Loan> {
        if self.is_closed {
            return Err(loan);
        }
        self.lender.send(loan, &mut self.channel).map(|()| self.progressed())
    }

    #[inline]
    fn progressed(&mut self) {
        self.empty_polls = 0;
        // If the socket is full, the peer has wake-ups to read. After any other error it may never wake.
        if self.channel.take_wakeup()
            && net::send(&self.socket, &[0], SendFlags::DONTWAIT | SendFlags::NOSIGNAL)
                .is_err_and(|error| error != Errno::AGAIN)
        {
            self.is_closed = true;
        }
    }

    #[inline]
    fn would_block(&mut self) -> io::Result<usize> {
        self.empty_polls = (self.empty_polls + 1) % POLLS_PER_SOCKET_CHECK;
        if self.empty_polls == 0 && !self.channel.is_waiting() {
            self.finish_wait();
        }
        Err(ErrorKind::WouldBlock.into())
    }
}

#[allow(unsafe_code)]
fn poll(entries: &mut [libc::pollfd], timeout: Option<Duration>) -> io::Result<()> {
    let timeout = timeout.map(|time| libc::timespec {
        tv_sec: time.as_secs().try_into().unwrap_or(i32::MAX.into()),
        tv_nsec: time.subsec_nanos().into(),
    });
    let limit = timeout.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
    // SAFETY: the entries and the timeout outlive the call.
    let ready = unsafe { libc::ppoll(entries.as_mut_ptr(), entries.len() as _, limit, std::ptr::null()) };
    match io::Error::last_os_error() {
        error if ready < 0 && error.kind() != ErrorKind::Interrupted => Err(error),
        _ => Ok(()),
    }
}

impl io::Read for Stream {
    #[inline]
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if !self.channel.is_ready(Interest::Read) {
            return if self.is_closed { Ok(0) } else { self.would_block() };
        }
        let bytes = self.channel.read(into)?;
        self.progressed();
        Ok(bytes)
    }
}

impl io::Write for Stream {
    #[inline]
    fn write(&mut self, from: &[u8]) -> io::Result<usize> {
        if self.is_closed {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let mut written = 0;
        while written < from.len() {
            match self.channel.write(&from[written..from.len().min(written + PART_BYTES)])? {
                0 if written == 0 => return self.would_block(),
                0 => break,
                bytes => written += bytes,
            }
            self.channel.flush();
            self.progressed();
        }
        Ok(written)
    }

    /// Does nothing: each write is visible at once.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl AsRawFd for Stream {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}
