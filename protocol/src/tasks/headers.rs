//! The headers of task requests, answers, jobs and records.

pub const ID: &str = "Task-Id";
pub const KEY: &str = "Task-Key";
pub const CAPABILITY: &str = "Task-Capability";
pub const DEADLINE: &str = "Task-Deadline";
pub const TIMEOUT: &str = "Task-Timeout";
pub const LEASE: &str = "Task-Lease";
pub const ATTEMPT: &str = "Task-Attempt";
pub const WORKER: &str = "Task-Worker";
pub const CANCELED: &str = "Task-Canceled";
pub const GENERATION: &str = "Task-Generation";
pub const STATE: &str = "Task-State";
pub const EXISTED: &str = "Task-Existed";
pub const WAIT: &str = "Task-Wait";
pub const LIMIT: &str = "Task-Limit";
pub const CURSOR: &str = "Task-Cursor";
pub const ERROR_DETAIL: &str = "Task-Error-Detail";
pub const LAST_ERROR: &str = "Task-Last-Error";
pub const STOP: &str = "Task-Stop";
pub const DELIVERY: &str = "Task-Delivery";
pub const TENANT: &str = "Task-Tenant";
pub const DELAY: &str = "Task-Delay";
pub const START: &str = "Task-Start";
pub const PARENT: &str = "Task-Parent";
pub const PARENT_CAPABILITY: &str = "Task-Parent-Capability";
pub const SIGNAL: &str = "Task-Signal";
pub const SIGNAL_ID: &str = "Task-Signal-Id";
/// With `task`, the id of an answer counts for all questions of the task, instead of only for its own.
pub const SIGNAL_ID_SCOPE: &str = "Task-Signal-Id-Scope";
pub const UNTIL: &str = "Task-Until";
pub const RUN: &str = "Task-Run";
pub const STEP: &str = "Task-Step";
pub const RESUME: &str = "Task-Resume";
pub const SUSPEND: &str = "Task-Suspend";
pub const CHILDREN: &str = "Task-Children";
pub const NOTE: &str = "Task-Note";
pub const WAITING: &str = "Task-Waiting";
pub const CHUNK: &str = "Task-Chunk";
pub const LENGTHS: &str = "Task-Lengths";
pub const CUT: &str = "Task-Cut";
pub const SCHEDULE: &str = "Task-Schedule";
pub const CRON: &str = "Task-Cron";
pub const TIME_ZONE: &str = "Task-Time-Zone";
pub const ATTEMPTS: &str = "Task-Attempts";
pub const ACK_WAIT: &str = "Task-Ack-Wait";
pub const BACKOFF: &str = "Task-Backoff";
pub const CREATE: &str = "Task-Create";
pub const PAUSE: &str = "Task-Pause";
pub const RATE: &str = "Task-Rate";
pub const CONCURRENCY: &str = "Task-Concurrency";
pub const TENANT_RATE: &str = "Task-Tenant-Rate";
pub const TENANT_CONCURRENCY: &str = "Task-Tenant-Concurrency";
pub const TENANT_TASKS: &str = "Task-Tenant-Tasks";
/// Names one wait of a task for a signal. A signal with it is an answer, which no other wait takes.
pub const QUESTION: &str = "Task-Question";
/// With `delete`, cancels the unfinished tasks instead of refusing.
pub const CANCEL: &str = "Task-Cancel";
/// With `retry`, refuses a child for which its parent does not wait.
pub const ONLY_AWAITED: &str = "Task-Only-Awaited";
/// With `configure`, keeps the input, the state and the signals of completed tasks.
pub const KEEP: &str = "Task-Keep";
/// With `schedule`, says what happens to a time at which the last task is unfinished.
pub const OVERLAP: &str = "Task-Overlap";
/// With `-NAK`, returns the job without using an attempt.
pub const HAND_BACK: &str = "Task-Hand-Back";
/// With `-NAK` and [`PAUSE`], the value `tenant` pauses only the job's tenant.
pub const PAUSE_SCOPE: &str = "Task-Pause-Scope";
/// In the answer that begins a run's output, the number of earlier chunks of its step that remain valid.
pub const KEPT: &str = "Task-Kept";
/// A worker names that number with `checkpoint` and `write`.
pub const WORKER_KEPT: &str = "Nats-Task-Kept";
/// The [`RUN`] of the job that submits a child. A run that is over then adds no child.
pub const PARENT_RUN: &str = "Nats-Task-Parent-Run";
/// A new child is refused unless its parent has the child with this id already.
pub const AFTER: &str = "Task-After";
/// Marks the job of a task that has kept its key through a suspension.
pub const HOLDS_KEY: &str = "Task-Holds-Key";
/// Marks a caller's deadline, in the record `submitted` and in a job with a key.
pub const FIXED_DEADLINE: &str = "Task-Fixed-Deadline";
/// In a job and in the record `submitted`: the deadline that the caller has named as a time.
pub const NAMED_DEADLINE: &str = "Task-Named-Deadline";
/// A child's number among the links of its parent.
pub const CHILD: &str = "Task-Child";
/// A random number that ties a job to one submission of its id. The jobs of version 0.3.0 have none.
pub const TICKET: &str = "Task-Ticket";
/// Only the server may send this header with `retry`, to replay a dead letter. The payload is then a job: a
/// header block of the length in this header, and the input. That job stands in for a missing input, and is
/// submitted if the task has no records any more.
pub const RETRY_INPUT: &str = "Task-Input-Headers";
/// With `delete`, also overwrites the deleted bytes on every node.
pub const ERASE: &str = "Task-Erase";
/// With `list`, selects the ids that begin with this text.
pub const ID_PREFIX: &str = "Nats-Task-Id-Prefix";
/// With `list`, selects the tasks that were submitted or have ended at this time or later.
pub const CHANGED_SINCE: &str = "Nats-Task-Changed-Since";
/// With `list`, leaves out the delayed and the suspended tasks.
pub const SKIP_WAITING: &str = "Nats-Task-Skip-Waiting";
/// With `list`, asks for the numbers of the selected tasks, by `states` or also by `errors`.
pub const COUNT: &str = "Task-Count";
/// The [`RUN`] of the job, which a worker adds to every outcome.
pub const OUTCOME_RUN: &str = "Nats-Task-Run";
/// With a `+WPI`, the [`RUN`] of a job that came on an earlier connection, and that the worker wants to keep.
pub const CLAIM: &str = "Nats-Task-Claim";
/// A random text that each request of one deletion has.
pub const DELETION: &str = "Nats-Task-Deletion";
/// With the submission of a child, promises that the parent's worker sends [`CAUSE`].
pub const NAMES_CAUSE: &str = "Nats-Task-Names-Cause";
/// With `-NAK` or `+TERM`, the ids of the children whose failure has ended the attempt, separated by spaces.
/// `*` stands for all failed children of the last wait.
pub const CAUSE: &str = "Nats-Task-Cause";
/// With [`HAND_BACK`], says that this worker cannot run the job, so that another gets it.
pub const DECLINE: &str = "Nats-Task-Decline";
/// Marks a job that a worker has declined. Its queue provides the backoff, so the worker need not.
pub const DECLINED: &str = "Nats-Task-Declined";
