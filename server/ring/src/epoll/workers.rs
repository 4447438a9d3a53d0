//! Threads that make blocking file calls, in the role of io_uring's kernel workers.
#![allow(unsafe_code)]

use crate::doorbell::Doorbell;
use crate::file::{FileOperation, FileOutcome, WORKERS_MAX};
use crate::raw::checked;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::thread::JoinHandleExt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

const STACK_BYTES: usize = 256 << 10;

pub(super) enum Job {
    Call(u32, FileOperation),
    Close(File),
}

/// A ticket, its operation and the result.
pub(super) type Finished = (u32, FileOperation, FileOutcome);

/// Both queues are bounded by the caller's tickets and open files.
#[derive(Default)]
struct Queues {
    waiting: VecDeque<Job>,
    finished: Vec<Finished>,
    /// Jobs that are waiting or running.
    unfinished: usize,
    is_stopping: bool,
}

struct Shared {
    queues: Mutex<Queues>,
    has_job: Condvar,
    /// Rung when a call has finished.
    doorbell: Doorbell,
}

pub(super) struct Workers {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    affinity: Option<libc::cpu_set_t>,
}

impl Workers {
    pub fn new(doorbell: Doorbell) -> Workers {
        let shared = Arc::new(Shared { queues: Mutex::default(), has_job: Condvar::new(), doorbell });
        Workers { shared, threads: Vec::new(), affinity: None }
    }

    /// Starts another thread if all are busy.
    pub fn submit(&mut self, job: Job) {
        let mut queues = self.shared.lock();
        match &job {
            Job::Call(_, operation) if operation.is_urgent => queues.waiting.push_front(job),
            _ => queues.waiting.push_back(job),
        }
        queues.unfinished += 1;
        let wanted = queues.unfinished.min(WORKERS_MAX as usize);
        drop(queues);
        self.shared.has_job.notify_one();
        if self.threads.len() < wanted && self.spawn().is_err() && self.threads.is_empty() {
            // The process is at its thread limit. Blocking the event loop is better than failing a write.
            self.shared.run_next();
        }
    }

    pub fn take_finished(&mut self) -> Vec<Finished> {
        self.shared.doorbell.silence();
        std::mem::take(&mut self.shared.lock().finished)
    }

    pub fn set_affinity(&mut self, cores: &libc::cpu_set_t) -> io::Result<()> {
        self.affinity = Some(*cores);
        self.threads.iter().try_for_each(|thread| set_affinity(thread, cores))
    }

    fn spawn(&mut self) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let builder = thread::Builder::new().name("disk".to_owned()).stack_size(STACK_BYTES);
        let thread = builder.spawn(move || while shared.run_next() {})?;
        let placed = self.affinity.map_or(Ok(()), |cores| set_affinity(&thread, &cores));
        self.threads.push(thread);
        placed
    }
}

impl Drop for Workers {
    /// Waits for all submitted jobs, so that no write lands after the ring is gone.
    fn drop(&mut self) {
        self.shared.lock().is_stopping = true;
        self.shared.has_job.notify_all();
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a job and runs it. Returns false when the pool stops.
    fn run_next(&self) -> bool {
        let is_idle = |queues: &mut Queues| queues.waiting.is_empty() && !queues.is_stopping;
        let job = self
            .has_job
            .wait_while(self.lock(), is_idle)
            .unwrap_or_else(PoisonError::into_inner)
            .waiting
            .pop_front();
        let finished = match job {
            None => return false,
            Some(Job::Close(file)) => {
                drop(file);
                None
            }
            Some(Job::Call(ticket, mut operation)) => {
                let outcome = operation.perform();
                Some((ticket, operation, outcome))
            }
        };
        let mut queues = self.lock();
        queues.unfinished -= 1;
        queues.finished.extend(finished);
        drop(queues);
        self.doorbell.ring();
        true
    }
}

fn set_affinity(thread: &JoinHandle<()>, cores: &libc::cpu_set_t) -> io::Result<()> {
    // SAFETY: the handle keeps the thread's id valid, and the set has the stated size.
    checked(-unsafe { libc::pthread_setaffinity_np(thread.as_pthread_t(), size_of_val(cores), cores) })
        .map(drop)
}
