// Writes and reads the records of a task: its submission, each run, and its final state.

import { call } from "../../core/api.js";
import { API, type FailureReason, hasApiCode } from "../../core/errors.js";
import { buildHeaders, type Fields, header, numberHeader, timeHeader } from "../../core/headers.js";
import { Content } from "../../core/payload.js";
import type { StoredMessage } from "../../core/streams.js";
import type { Limit } from "../../core/time.js";
import { Name, STREAM, SUBMISSIONS } from "../names.js";
import { parseStatus, type TaskState, type TaskStatus } from "../status.js";
import type { Storage } from "../storage.js";

type Found = Partial<Record<"submission" | "run" | "end", StoredMessage>>;

function stateOf({ run, end }: Found): TaskState {
  if (!end) return run ? "working" : "submitted";
  if (end.headers?.has("Ringbolt-Reason")) return "failed";
  return end.headers?.has("Task-Canceled") ? "canceled" : "completed";
}

export function statusOf(id: Name, { submission, run, end }: Found): TaskStatus {
  const state = stateOf({ run, end });
  return {
    ...parseStatus({ id: id.text, state }),
    capability: header(submission, "Task-Capability") ?? header(run, "Task-Capability"),
    attempt: Math.max(numberHeader(run, "Task-Attempt"), numberHeader(end, "Ringbolt-Deliveries")),
    worker: header(run, "Task-Worker"),
    submitted: submission?.time,
    deadline: timeHeader(submission, "Task-Deadline"),
    finished: end?.time,
    result: end && state === "completed" ? new Content(end.data) : undefined,
    reason: header(end, "Ringbolt-Reason") as FailureReason | undefined,
    error: header(end, "Ringbolt-Error"),
  };
}

export class Records {
  constructor(readonly storage: Storage) {}

  async read(subject: string, limit: Limit): Promise<StoredMessage | undefined> {
    return this.storage.streams.get(STREAM, { last_by_subj: subject }, limit);
  }

  /** Returns false if the subject has a record already, which may be from an earlier try of this call. */
  async write(subject: string, fields: Fields, limit: Limit): Promise<boolean> {
    try {
      await call(this.storage.connection, { subject, headers: buildHeaders(fields) }, "always", limit);
      return true;
    } catch (error) {
      if (hasApiCode(error, API.storeFailed) && error.message.includes("per subject")) return false;
      throw error;
    }
  }

  /** Records that a worker starts the task. Returns false, and records nothing, if it has a final state. */
  async writeRun(id: Name, fields: Fields): Promise<boolean> {
    const guarded = {
      ...fields,
      "Nats-Expected-Last-Subject-Sequence": "0",
      "Nats-Expected-Last-Subject-Sequence-Subject": id.record("final"),
    };
    try {
      for (let number = 1; ; number++) {
        if (await this.write(id.record(`working.${number}`), guarded, {})) return true;
      }
    } catch (error) {
      if (hasApiCode(error, API.wrongSequence)) return false;
      throw error;
    }
  }

  /** Undefined if the task has no record. */
  async status(id: Name, limit: Limit): Promise<TaskStatus | undefined> {
    // No run is recorded after the final state, so in this order the records agree.
    const end = await this.read(id.record("final"), limit);
    let run: StoredMessage | undefined;
    for (let number = 1; ; number++) {
      const next = await this.read(id.record(`working.${number}`), limit);
      if (!next) break;
      run = next;
    }
    const submission = await this.read(id.record("submitted"), limit);
    return (submission ?? run ?? end) && statusOf(id, { submission, run, end });
  }

  /** The tasks that were submitted last, oldest first. */
  async latest(count: number, limit: Limit): Promise<Name[]> {
    const { streams } = this.storage;
    const state = (await streams.find(STREAM, limit))?.state;
    const oldest = Math.max(state?.first_seq ?? 1, 1);
    let last = state?.last_seq ?? 0;
    let ids: Name[] = [];
    // A task usually has three or four records, so the search seldom has to go back further.
    for (let span = 4 * count; ids.length < count && last >= oldest; span *= 2) {
      const first = Math.max(last - span, oldest);
      const older: Name[] = [];
      for await (const record of streams.scan(STREAM, SUBMISSIONS, [first, last], limit)) {
        const id = Name.fromToken(record.subject.split(".")[2]);
        if (id) older.push(id);
      }
      ids = [...older, ...ids].slice(-count);
      last = first - 1;
    }
    return ids;
  }
}
