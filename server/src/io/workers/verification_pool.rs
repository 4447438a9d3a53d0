//! Verifies passwords and signatures on worker threads, so that one login does not delay other clients. Each
//! kind of work has its own threads and a short queue per shard, served round-robin. The shard holds the
//! backlog and chooses its order.
//!
//! A shard takes no lock, since it is the only producer of its queues. The workers share the consumer ends
//! under a lock, which they release while they work (docs/decisions/0017).

use super::sizes::Cpus;
use crate::io::channels::mesh::{Bell, ShardWakers};
use crate::io::channels::wakeup::Ready;
use crate::io::platform::{Offload, SUBMITTED_MAX, WorkKind};
use ringbolt_shard::ConnectionId;
use ringbolt_shard::auth::{Verdict, Verification};
use rtrb::{Consumer, Producer, RingBuffer};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, Thread};

const KINDS: usize = WorkKind::ALL.len();

type Request = (ConnectionId, Verification);

type Outcome = (ConnectionId, Verdict);

/// One shard's handle to the pool.
#[derive(Debug)]
pub struct PoolEndpoint {
    /// By kind.
    queues: [Producer<Request>; KINDS],
    outcomes: Receiver<Outcome>,
    ready: Arc<Ready>,
    /// By kind. Dropped after the queues, so that the woken threads find them abandoned.
    threads: [Threads; KINDS],
}

/// The workers for one kind of work.
#[derive(Clone, Debug)]
struct Threads {
    all: Arc<[Thread]>,
    /// One bit for each worker that has found no job.
    idle: Arc<AtomicU64>,
}

impl Threads {
    /// Wakes one idle worker. Waking all would interrupt the shards on their cores for each login.
    fn wake_one(&self) {
        // A worker sets its bit and then looks for a job, so either it sees the job or this sees the bit.
        fence(Ordering::SeqCst);
        let without_lowest = |idle: u64| Some(idle & idle.checked_sub(1)?);
        if let Ok(idle) = self.idle.fetch_update(Ordering::Relaxed, Ordering::Relaxed, without_lowest) {
            self.all[idle.trailing_zeros() as usize].unpark();
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.all.iter().for_each(Thread::unpark);
    }
}

/// Returns results to one shard.
struct ResultSender {
    outcomes: Sender<Outcome>,
    ready: Arc<Ready>,
}

/// What the threads of one kind share.
struct Queues {
    /// By shard.
    waiting: Vec<Consumer<Request>>,
    /// The shard to serve next.
    turn: usize,
}

enum Next {
    Work(usize, Request),
    Nothing,
    /// All shards have stopped.
    Over,
}

impl Queues {
    fn next(&mut self) -> Next {
        // Read this first, so that requests submitted before the stop are still served.
        let over = self.waiting.iter().all(Consumer::is_abandoned);
        let shards = self.waiting.len();
        for shard in (self.turn..self.turn + shards).map(|index| index % shards) {
            if let Ok(request) = self.waiting[shard].pop() {
                self.turn = shard + 1;
                return Next::Work(shard, request);
            }
        }
        if over { Next::Over } else { Next::Nothing }
    }
}

/// Starts the threads and returns one handle per shard. The threads exit when all handles are dropped.
/// `verify` returns `None` for a request that it forwarded to the auth service.
pub fn start<B: Bell + Send + Sync + 'static>(
    wakers: &ShardWakers<B>,
    cpus: Cpus,
    verify: impl Fn(&Verification) -> Option<bool> + Clone + Send + 'static,
) -> io::Result<Vec<PoolEndpoint>> {
    let shards = wakers.len();
    let (results, outcomes): (Vec<ResultSender>, Vec<_>) = (0..shards)
        .map(|_| {
            let (sender, outcomes) = mpsc::channel();
            let ready = Arc::new(Ready::new());
            (ResultSender { outcomes: sender, ready: Arc::clone(&ready) }, (outcomes, ready))
        })
        .unzip();
    let results = Arc::new(results);
    let mut queues = Vec::new();
    let mut threads = Vec::new();
    for kind in WorkKind::ALL {
        let (requests, waiting): (Vec<_>, Vec<_>) =
            (0..shards).map(|_| RingBuffer::new(SUBMITTED_MAX)).unzip();
        let shared = Arc::new(Mutex::new(Queues { waiting, turn: 0 }));
        let idle = Arc::new(AtomicU64::new(0));
        let spawn = |number: usize| {
            let (shared, results, wakers) = (Arc::clone(&shared), Arc::clone(&results), Arc::clone(wakers));
            let (verify, idle) = (verify.clone(), Arc::clone(&idle));
            let thread = thread::Builder::new().name(name(kind).to_owned());
            let handle =
                thread.spawn(move || work(&shared, (&idle, 1 << number), &results, &wakers, verify))?;
            Ok(handle.thread().clone())
        };
        let all = (0..cpus.verification_threads(kind)).map(spawn).collect::<io::Result<_>>()?;
        threads.push(Threads { all, idle });
        queues.push(requests.into_iter());
    }
    let end = |(outcomes, ready)| PoolEndpoint {
        queues: each_kind(|kind| queues[kind as usize].next().expect("one for each shard")),
        outcomes,
        ready,
        threads: each_kind(|kind| threads[kind as usize].clone()),
    };
    Ok(outcomes.into_iter().map(end).collect())
}

fn each_kind<T>(of: impl FnMut(WorkKind) -> T) -> [T; KINDS] {
    WorkKind::ALL.map(of)
}

fn name(kind: WorkKind) -> &'static str {
    match kind {
        WorkKind::PasswordHash => "password-hashes",
        WorkKind::Signature => "signatures",
    }
}

fn work<B: Bell>(
    queues: &Mutex<Queues>,
    (idle, own_bit): (&AtomicU64, u64),
    results: &[ResultSender],
    wakers: &ShardWakers<B>,
    verify: impl Fn(&Verification) -> Option<bool>,
) {
    loop {
        let next = {
            let mut queues = queues.lock().unwrap_or_else(PoisonError::into_inner);
            match queues.next() {
                Next::Nothing => {
                    idle.fetch_or(own_bit, Ordering::Relaxed);
                    fence(Ordering::SeqCst);
                    queues.next()
                }
                next => next,
            }
        };
        match next {
            Next::Work(shard, (id, verification)) => {
                idle.fetch_and(!own_bit, Ordering::Relaxed);
                // A panic caused by a client fails its login, and must not end a shared thread.
                let check = AssertUnwindSafe(|| verify(&verification));
                if let Some(is_valid) = catch_unwind(check).unwrap_or(Some(false)) {
                    let verdict = if is_valid { Verdict::Proven } else { Verdict::Unproven };
                    // The shard may have stopped.
                    let _ = results[shard].outcomes.send((id, verdict));
                }
                results[shard].ready.set();
                wakers[shard].wake();
            }
            // A shard that submits after the check above also unparks an idle thread.
            Next::Nothing => thread::park(),
            Next::Over => return,
        }
    }
}

impl Offload for PoolEndpoint {
    fn submit(&mut self, id: ConnectionId, verification: Verification) {
        let kind = WorkKind::of(&verification) as usize;
        self.queues[kind].push((id, verification)).expect("the caller respects SUBMITTED_MAX");
        self.threads[kind].wake_one();
    }

    fn waiting(&self, kind: WorkKind) -> usize {
        SUBMITTED_MAX - self.queues[kind as usize].slots()
    }

    fn hash_threads(&self) -> usize {
        self.threads[WorkKind::PasswordHash as usize].all.len()
    }

    fn is_ready(&self) -> bool {
        self.ready.is_set()
    }

    fn outcome(&mut self) -> Option<Outcome> {
        let outcome = self.outcomes.try_recv().ok();
        if outcome.is_some() || !self.ready.take() {
            return outcome;
        }
        self.outcomes.try_recv().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Sources};
    use crate::io::channels::mesh;
    use std::path::Path;
    use std::sync::Condvar;
    use std::time::{Duration, Instant};

    const TIMEOUT: Duration = Duration::from_secs(20);
    const CPUS: Cpus = Cpus { counted: 16, spare: 0 };
    const HASH_THREADS: usize = 4;
    const DEADLY: &str = "deadly";

    struct Silent;

    impl Bell for Silent {
        fn ring(&self) {}
    }

    /// Records password checks and blocks them until it is opened.
    #[derive(Clone, Default)]
    struct Latch(Arc<(Mutex<LatchState>, Condvar)>);

    #[derive(Default)]
    struct LatchState {
        open: bool,
        checked: Vec<String>,
    }

    impl Latch {
        fn pass(&self, verification: &Verification) -> bool {
            if let Verification::Bcrypt { secret, .. } = verification {
                assert_ne!(secret, DEADLY);
                let mut state = self.0.0.lock().expect("not poisoned");
                state.checked.push(secret.clone());
                drop(self.0.1.wait_while(state, |state| !state.open));
            }
            true
        }

        fn open(&self) {
            self.0.0.lock().expect("not poisoned").open = true;
            self.0.1.notify_all();
        }

        fn checked(&self) -> Vec<String> {
            self.0.0.lock().expect("not poisoned").checked.clone()
        }
    }

    fn started(latch: &Latch) -> (ShardWakers<Silent>, Vec<PoolEndpoint>) {
        let mut sources = Sources::defaults();
        sources.add_toml("shards = 2\ncores = \"0,1\"", Path::new("a test")).expect("known settings");
        let config = Config::from_sources(&sources).expect("valid settings");
        let limits = config.limits().expect("consistent settings");
        let wakers = Arc::clone(&mesh::connect(&limits, || Ok(Silent)).expect("infallible")[0].wakers);
        let latch = latch.clone();
        let ends = start(&wakers, CPUS, move |verification| Some(latch.pass(verification))).expect("threads");
        (wakers, ends)
    }

    fn id(slot: u32) -> ConnectionId {
        ConnectionId { slot, generation: 1 }
    }

    fn hash(secret: &str) -> Verification {
        Verification::Bcrypt { hash: String::new(), secret: secret.to_owned() }
    }

    fn signature() -> Verification {
        let [public_key, signature] = [""; 2].map(str::to_owned);
        Verification::Signature { public_key, message: Vec::new(), signature }
    }

    fn until(what: &str, mut is_so: impl FnMut() -> bool) {
        let limit = Instant::now() + TIMEOUT;
        while !is_so() {
            assert!(Instant::now() < limit, "{what}");
            thread::yield_now();
        }
    }

    fn answer(end: &mut PoolEndpoint) -> Outcome {
        let mut outcome = None;
        until("an outcome", || {
            outcome = end.is_ready().then(|| end.outcome()).flatten();
            outcome.is_some()
        });
        outcome.expect("awaited")
    }

    /// Fills the shard's hash queue while the workers are blocked. Returns the number of requests.
    fn flood(end: &mut PoolEndpoint) -> usize {
        let mut asked = 0;
        until("a full queue", || {
            let is_full = end.waiting(WorkKind::PasswordHash) == SUBMITTED_MAX;
            if !is_full {
                end.submit(id(0), hash("flood"));
                asked += 1;
            }
            is_full
        });
        asked
    }

    #[test]
    fn password_flood_blocks_neither_signatures_nor_other_shards() {
        let latch = Latch::default();
        let (_beds, mut ends) = started(&latch);
        let waiting = flood(&mut ends[0]);
        ends[0].submit(id(2), signature());
        assert_eq!(answer(&mut ends[0]), (id(2), Verdict::Proven), "it waits for no hash");
        assert_eq!(ends[1].waiting(WorkKind::PasswordHash), 0, "each shard has its own queue");
        ends[1].submit(id(3), hash("other"));
        latch.open();
        assert_eq!(answer(&mut ends[1]), (id(3), Verdict::Proven));
        (0..waiting).for_each(|_| assert_eq!(answer(&mut ends[0]), (id(0), Verdict::Proven)));
        assert_eq!(ends[0].outcome(), None);
        assert!(!ends[0].is_ready(), "the ready flag is cleared");
        assert_eq!(ends[0].waiting(WorkKind::PasswordHash), 0);
    }

    #[test]
    fn each_job_finds_an_idle_thread() {
        let latch = Latch::default();
        let (_beds, mut ends) = started(&latch);
        for running in 1..=HASH_THREADS {
            ends[running % 2].submit(id(0), hash("slow"));
            until("another running check", || latch.checked().len() == running);
        }
        for _ in 0..1000 {
            ends[0].submit(id(2), signature());
            assert_eq!(answer(&mut ends[0]), (id(2), Verdict::Proven));
        }
        latch.open();
    }

    #[test]
    fn panic_in_a_check_fails_only_that_login() {
        let latch = Latch::default();
        latch.open();
        let (_beds, mut ends) = started(&latch);
        for _ in 0..2 * HASH_THREADS {
            ends[0].submit(id(1), hash(DEADLY));
            assert_eq!(answer(&mut ends[0]), (id(1), Verdict::Unproven));
        }
        ends[0].submit(id(2), hash("good"));
        assert_eq!(answer(&mut ends[0]), (id(2), Verdict::Proven));
    }

    #[test]
    fn the_threads_end_with_the_last_shard() {
        let latch = Latch::default();
        latch.open();
        let (wakers, mut ends) = started(&latch);
        ends[0].submit(id(1), hash("last"));
        drop(ends);
        until("the end of the threads", || Arc::strong_count(&wakers) == 1);
        assert_eq!(latch.checked(), ["last"], "submitted jobs are finished");
    }
}
