// The public API. Durations are milliseconds.

/// <reference lib="esnext.disposable" preserve="true" />

export type { Agent } from "./agents/agent.js";
export type { Agents, RegisterOptions } from "./agents/agents.js";
export type { CallContext, CallHandler } from "./agents/responder.js";
export type { AgentChange, AgentInfo, AgentState, Found, Query, Registration } from "./agents/types.js";
export { type Bus, type BusOptions, type PublishOptions, ringbolt } from "./bus.js";
export {
  Decline,
  type ErrorCode,
  type FailureReason,
  RateLimited,
  Reject,
  Retry,
  RingboltError,
  StaleAnswer,
  TaskCanceledError,
  TaskFailedError,
} from "./core/errors.js";
export type { Feed } from "./core/feed.js";
export { type Deadline, deadlineOf, type MessageOptions, type Priority, priorityOf } from "./core/headers.js";
export { type Answer, bytesCodec, type Codec, type Content, jsonCodec, textCodec } from "./core/payload.js";
export type { WaitOptions } from "./core/time.js";
export type { DeadLetter, FailureClass } from "./dead-letters.js";
export type { QueueJob } from "./queues/job.js";
export type { QueueOptions } from "./queues/options.js";
export type {
  Confirmation,
  Queue,
  QueueHandler,
  QueueRequestOptions,
  QueueSubmitOptions,
  QueueWorkOptions,
} from "./queues/queue.js";
export type { GatherOptions, RequestOptions } from "./requests.js";
export type { Capability, TypedHandler } from "./tasks/capability.js";
export type { Child, SpawnOptions } from "./tasks/children.js";
export type { DeleteOptions, EraseOptions, Erasure } from "./tasks/deletion.js";
export type { TaskCodecs } from "./tasks/format.js";
export type { Inspection, TakenSignal } from "./tasks/inspection.js";
export type { Job, Received, TypedJob } from "./tasks/job.js";
export type { LimitOptions, Limits, Pause, TenantLimits } from "./tasks/limits.js";
export type { RetryStatus } from "./tasks/operations.js";
export type { OutputEvent, OutputOptions } from "./tasks/output.js";
export type { Question } from "./tasks/question.js";
export type { Schedule, ScheduleOptions } from "./tasks/schedules.js";
export type { BulkOutcome, Filter } from "./tasks/selection.js";
export type {
  Attempt,
  AttemptError,
  Blocked,
  TaskState,
  TaskStatus,
  Waiting,
  WaitsFor,
} from "./tasks/status.js";
export type { TaskStorage } from "./tasks/storage.js";
export type { SubmitOptions } from "./tasks/submission.js";
export type { SuspendOptions, Suspension } from "./tasks/suspension.js";
export type { RetryOptions, SignalOptions, Task, TaskUpdate, TypedTask, UntilOptions } from "./tasks/task.js";
export type { GetOptions, ListOptions, Tasks } from "./tasks/tasks.js";
export type { SuspendingHandler, TaskHandler, WorkOptions } from "./tasks/worker.js";
export type * from "./typed-messages.js";
export type { Worker } from "./workers/member.js";
