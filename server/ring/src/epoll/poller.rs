//! An epoll instance with nanosecond timeouts.
#![allow(unsafe_code)]

use crate::raw::{checked, system_call};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::ptr::{from_ref, null};
use std::time::Duration;

pub(super) struct Poller {
    epoll: OwnedFd,
    /// epoll_pwait2(2) needs Linux 5.11 and a seccomp profile that knows it.
    has_pwait2: bool,
}

impl Poller {
    pub fn new() -> io::Result<Poller> {
        // SAFETY: no pointers are passed, and the new descriptor has no other owner.
        unsafe {
            // By default this thread's timeouts would be up to 50 µs late. Those of io_uring are exact.
            libc::prctl(libc::PR_SET_TIMERSLACK, 1 as libc::c_ulong);
            let epoll = checked(system_call(|| libc::epoll_create1(libc::EPOLL_CLOEXEC) as isize))?;
            Ok(Poller { epoll: OwnedFd::from_raw_fd(epoll), has_pwait2: true })
        }
    }

    /// See epoll_ctl(2).
    pub fn control(&self, action: i32, target: BorrowedFd<'_>, events: i32, token: u64) -> io::Result<()> {
        let (epoll, mut event) =
            (self.epoll.as_raw_fd(), libc::epoll_event { events: events as u32, u64: token });
        // SAFETY: both descriptors are open, and the event outlives the call.
        let control =
            || unsafe { libc::epoll_ctl(epoll, action, target.as_raw_fd(), &raw mut event) as isize };
        checked(system_call(control)).map(drop)
    }

    /// Returns how many of `events` were filled. A signal ends the wait early.
    pub fn wait(&mut self, events: &mut [libc::epoll_event], timeout: Option<Duration>) -> io::Result<usize> {
        let (epoll, into, capacity) = (self.epoll.as_raw_fd(), events.as_mut_ptr(), events.len() as i32);
        let blocks = timeout != Some(Duration::ZERO);
        let timespec = timeout.map(|time| libc::timespec {
            tv_sec: time.as_secs().try_into().unwrap_or(i32::MAX.into()),
            tv_nsec: time.subsec_nanos().into(),
        });
        let limit = timespec.as_ref().map_or(null(), from_ref);
        // SAFETY: the kernel writes at most `capacity` events, and all other pointers are to live locals.
        let count = unsafe {
            if blocks && self.has_pwait2 {
                libc::syscall(libc::SYS_epoll_pwait2, epoll, into, capacity, limit, null::<()>(), 0usize)
                    as i32
            } else {
                if blocks {
                    libc::ppoll(
                        &mut libc::pollfd { fd: epoll, events: libc::POLLIN, revents: 0 },
                        1,
                        limit,
                        null(),
                    );
                }
                libc::epoll_wait(epoll, into, capacity, 0)
            }
        };
        if count >= 0 {
            return Ok(count as usize);
        }
        let error = io::Error::last_os_error();
        match error.raw_os_error() {
            Some(libc::EINTR) => Ok(0),
            Some(libc::ENOSYS | libc::EPERM | libc::EACCES) if self.has_pwait2 => {
                self.has_pwait2 = false;
                self.wait(events, timeout)
            }
            _ => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doorbell::Doorbell;

    #[test]
    fn a_wait_times_out_and_wakes_with_and_without_pwait2() {
        for has_pwait2 in [true, false] {
            let mut poller = Poller { has_pwait2, ..Poller::new().expect("epoll") };
            let (doorbell, mut events) =
                (Doorbell::new().expect("eventfd"), [libc::epoll_event { events: 0, u64: 0 }]);
            poller.control(libc::EPOLL_CTL_ADD, doorbell.descriptor(), libc::EPOLLIN, 7).expect("add");
            assert_eq!(poller.wait(&mut events, Some(Duration::from_micros(200))).expect("wait"), 0);
            doorbell.ring();
            assert_eq!((poller.wait(&mut events, None).expect("wait"), events[0].u64), (1, 7));
        }
    }
}
