// What a worker of tasks adds to a member of a durable group: it records each run and notices a final state.

import type { Msg } from "@nats-io/nats-core";
import { checkHandler, checkInteger, checkText, DAY } from "../core/checks.js";
import { describe, hasCode, isDenial, Reject, type Reporter, RingboltError } from "../core/errors.js";
import { type Fields, header } from "../core/headers.js";
import { Mailbox } from "../core/mailbox.js";
import { type Answer, toBytes } from "../core/payload.js";
import { ignore, type Limit, limitOf, RETRY_DELAY, type WaitOptions } from "../core/time.js";
import type { Assignment, Delivery } from "../workers/delivery.js";
import { CONCURRENCY_MAX, Member, type Role, type Worker } from "../workers/member.js";
import { Job } from "./job.js";
import { Name, type TaskQueue } from "./names.js";
import { Presence } from "./presence.js";
import { POLL_INTERVAL, type Records } from "./records.js";
import type { QueueLimits } from "./storage.js";

/** The timeout and the signal apply to starting the worker. */
export interface WorkOptions extends QueueLimits, WaitOptions {
  /** How many jobs run at once, 1 by default. */
  concurrency?: number | undefined;
  /** Identifies the worker in the registry and in the status of its tasks. The default is the capability. */
  name?: string | undefined;
}

export type TaskHandler = (job: Job) => Answer | Promise<Answer>;

/** What all jobs of a worker share. */
interface Shared {
  records: Records;
  handler: TaskHandler;
  wait: number;
  /** The headers of each run's record. */
  fields: Fields;
}

export async function startWorker(
  records: Records,
  report: Reporter,
  queue: TaskQueue,
  handler: TaskHandler,
  options: WorkOptions,
): Promise<Worker> {
  const limit = limitOf(options, ["concurrency", "name", "attempts", "wait"]);
  const { capability, subject } = queue;
  const { concurrency = 1, name = capability } = options;
  checkHandler(handler);
  checkInteger("concurrency", concurrency, 1, CONCURRENCY_MAX);
  checkInteger("attempts", options.attempts, 1, 100);
  checkInteger("wait, in milliseconds,", options.wait, 1000, DAY);
  checkText("worker name", name, /^[^\p{Cc}\p{Cs}]*$/u, "text without control characters");
  checkInteger("the size of a worker's name", toBytes(name).length, 1, 128);

  const { storage } = records;
  const { connection } = storage;
  const { wait, group } = await storage.configure(queue, options, limit);
  const presence = await Presence.register(connection, report, { name, caps: [capability] }, limit);
  const shared = { records, handler, wait, fields: { "Task-Capability": capability, "Task-Worker": name } };
  const slots = `;slots=${concurrency}`;
  const role: Role = {
    connection,
    report,
    subject,
    concurrency,
    wait,
    isDurable: true,
    group: group + slots,
    refreshGroup: async (rejoining) => (await storage.configure(queue, {}, rejoining)).group + slots,
    assign: (message) => assign(shared, message),
    onLoad: (load) => presence?.setLoad(load),
    onStop: async () => presence?.leave(),
  };
  return Member.join(role, limit);
}

function assign(shared: Shared, message: Msg): Assignment {
  const { records, handler } = shared;
  const id = Name.fromToken(header(message, "Task-Id"));
  if (!id) throw new Reject("the job has no valid Task-Id");
  return {
    id: id.token,
    key: header(message, "Task-Key"),
    label: `task ${JSON.stringify(id.text)}`,
    admit: (delivery) => recordRun(shared, id, delivery),
    run: async (delivery) => {
      const answer: unknown = await handler(new Job(records.storage.connection, id, message, delivery));
      return toBytes(answer ?? "");
    },
    watch: (limit) => awaitEnd(records, id, limit),
  };
}

/** Returns false if the task has a final state. */
async function recordRun({ records, wait, fields }: Shared, id: Name, delivery: Delivery): Promise<boolean> {
  const start = performance.now();
  for (;;) {
    try {
      return await records.writeRun(id, { ...fields, "Task-Attempt": String(delivery.attempt) });
    } catch (error) {
      if (isDenial(error)) throw error;
      if (performance.now() - start > wait) {
        throw new RingboltError("api", `cannot record the run: ${describe(error)}`, { cause: error });
      }
      if (hasCode(error, "no_responders")) {
        // The stream may have been deleted.
        records.storage.forget();
        await records.storage.settings({}).catch(ignore);
      }
    }
    await records.storage.connection.sleep(RETRY_DELAY, { signal: delivery.signal });
  }
}

async function awaitEnd(records: Records, id: Name, limit: Limit): Promise<void> {
  const { connection } = records.storage;
  const events = new Mailbox(connection, id.event("final")).open();
  try {
    while (!(await records.read(id.record("final"), limit).catch(ignore))) {
      // Without a permission for the events, the end is only noticed later.
      await events.next(limit, POLL_INTERVAL).catch(() => connection.sleep(POLL_INTERVAL, limit));
    }
  } finally {
    events.close();
  }
}
