//! Repeats a request in the background, so that a slow server never delays a key press.

use super::board;
use crate::failure::{Result, Status};
use ringbolt_cli::admin::{Admin, TASKS};
use serde_json::Value;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Keeps fast typing below the server's request rate limit.
const GAP_MIN: Duration = Duration::from_millis(100);
/// A request that is expensive for the server is repeated only after this multiple of its duration.
const BACKOFF: u32 = 3;
/// A list can search many tasks on the shard that serves them.
const TASK_LIST_BACKOFF: u32 = 15;
/// Tasks need more rights than other tables, and the server locks out an address that is often refused.
const GAP_AFTER_REFUSAL: Duration = Duration::from_secs(15);

pub struct Poll {
    admin: Admin,
    interval: Duration,
    request: (String, Value),
    running: Option<JoinHandle<Result<Value>>>,
    started: Instant,
    gap: Duration,
}

impl Poll {
    pub fn new(admin: &Admin, interval: Duration) -> Poll {
        let (admin, started) = (admin.clone(), Instant::now());
        Poll { admin, interval, request: Default::default(), running: None, started, gap: interval }
    }

    /// Returns a new response to this request, if one has arrived. A pause stops only repetitions.
    pub fn next(&mut self, path: String, query: Value, is_paused: bool) -> Option<Result<Value>> {
        let (request, elapsed) = ((path, query), self.started.elapsed());
        if request != self.request {
            (self.request, self.running, self.gap) = (request, None, Duration::ZERO);
        }
        if self.running.is_none() && elapsed >= self.gap.max(GAP_MIN) && (self.gap.is_zero() || !is_paused) {
            let (admin, (path, query)) = (self.admin.clone(), self.request.clone());
            self.running = Some(std::thread::spawn(move || admin.get(&path, &query)));
            self.started = Instant::now();
            return None;
        }
        let response = self.running.take_if(|thread| thread.is_finished())?.join().ok()?;
        self.gap = match &response {
            Ok(_) if [TASKS, board::PATH].contains(&&*self.request.0) => {
                self.interval.max(elapsed * TASK_LIST_BACKOFF)
            }
            Ok(_) => self.interval.max(elapsed * BACKOFF),
            Err(failure)
                if matches!(failure.status, Status::Connection) && self.request.0.starts_with(TASKS) =>
            {
                self.interval.max(GAP_AFTER_REFUSAL)
            }
            Err(_) => self.interval,
        };
        Some(response)
    }
}
