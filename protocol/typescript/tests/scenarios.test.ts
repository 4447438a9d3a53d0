// Plays the scenarios that all workers and callers share against a server.

import assert from "node:assert/strict";
import { headers as natsHeaders, type NatsConnection } from "@nats-io/transport-node";
import type { BulkOutcome, Question, Task, Tasks, Worker } from "ringbolt";
import { RingboltError, StaleAnswer } from "ringbolt";
import { check, fits, plain } from "./support/patterns.js";
import {
  CAPABILITY,
  checkEnd,
  type Operation,
  type OutputRun,
  readScenarios,
  type Scenario,
  Script,
} from "./support/scenarios.js";
import { type Server, start } from "./support/servers.js";
import { eventually, test } from "./support/waiting.js";

const PATIENCE = { timeout: 60_000 };

/** The options of a call: the members of its operation, except those that the runner reads itself. */
function optionsOf(operation: Operation, ...except: string[]): object {
  const own = ["op", "expect", "until", "fails", "task", "input", "count", ...except];
  const camel = (name: string): string => name.replace(/_./g, (part) => part.slice(1).toUpperCase());
  const members = Object.entries<unknown>({ ...operation }).filter(([name]) => !own.includes(name));
  const renamed = members.map(([name, value]) => [camel(name.replace(/^timeout/, "attempt_$&")), value]);
  return { ...(Object.fromEntries(renamed) as object), ...PATIENCE };
}

/** The word for an error in the member `fails`. */
function kindOf(error: RingboltError): string {
  if (error instanceof StaleAnswer && error.status === 412) return "stale";
  return error.code === (error.status === 501 ? "unsupported" : "api") ? String(error.status) : error.code;
}

/** This client has one list for the tasks that others report as `skipped` and as `refused`. */
function changes({ skipped, reasons, ...outcome }: BulkOutcome, name: string): object {
  assert.deepEqual(new Set(skipped), new Set(Object.keys(reasons)));
  return { skipped: {}, refused: {}, ...outcome, [name]: reasons };
}

class Caller {
  worker: Worker | undefined;
  readonly #questions = new Map<string, Question | string | undefined>();
  readonly #submitted = new Map<string, Task>();

  constructor(
    readonly server: Server,
    readonly tasks: Tasks,
    readonly script: Script,
  ) {}

  async play(operation: Operation): Promise<void> {
    const { expect, until, fails } = operation;
    if (fails !== undefined) {
      const [kind, part = ""] = fails.split(": ");
      const error = await this.#perform(operation).catch((thrown: unknown) => thrown);
      assert.ok(error instanceof RingboltError, `found ${String(error)}`);
      check([kindOf(error), error.message], [kind, `~${part}`]);
      return;
    }
    let found: unknown;
    await eventually(async () => {
      found = await this.#perform(operation);
      return until === undefined || fits(plain(found), until);
    });
    if (expect !== undefined) check(plain(found), expect);
  }

  async #perform(operation: Operation): Promise<unknown> {
    const { server, tasks } = this;
    const { timeout, attempts, concurrency, lease } = operation;
    switch (operation.op) {
      case "work": {
        const options = { attempts, concurrency, wait: lease, backoff: { min: 10, max: 10 }, ...PATIENCE };
        this.worker = await tasks.work(CAPABILITY, this.script.handle, options);
        return;
      }
      case "close":
        await this.worker?.close({ timeout }).catch((error: unknown) => {
          assert.ok(error instanceof RingboltError && error.code === "timeout");
        });
        return this.worker?.wait(PATIENCE);
      case "kill":
        return server.kill();
      case "start":
        return server.start();
      case "freeze": {
        const { child } = server.program ?? assert.fail("the server has not started");
        child.kill("SIGSTOP");
        return setTimeout(() => child.kill("SIGCONT"), operation.time);
      }
      default:
        return this.#ask(operation);
    }
  }

  async #ask(operation: Operation): Promise<unknown> {
    const { tasks } = this;
    const { task: id, name, capability = CAPABILITY, count = 1 } = operation;
    const { task = "", input = task } = operation as Partial<Operation>;
    const [options, submission] = [optionsOf(operation), optionsOf(operation, "capability")];
    switch (operation.op) {
      case "submit": {
        for (let index = 1; index < count; index++) await tasks.submit(capability, input, submission);
        const own = await tasks.submit(capability, input, { id, ...submission });
        this.#submitted.set(id, own);
        return { existed: own.existed, existingState: own.existed ? own.state : undefined };
      }
      case "call":
        return tasks.call(capability, input, { id, ...submission });
      case "list": {
        const listed = await tasks.list(optionsOf(operation, "name"));
        this.#questions.set(name, listed[0]?.waiting?.question);
        return listed;
      }
      case "retry_all":
        return changes(await tasks.retryAll(options), "skipped");
      case "cancel_all":
        return changes(await tasks.cancelAll(options), "refused");
      case "delete_all":
        return changes(await tasks.deleteAll(options), "refused");
      case "delete": {
        // A deleted task cannot be found again.
        const deleted = await (this.#submitted.get(id) ?? (await tasks.get(id, PATIENCE))).delete(options);
        return "erase" in options ? deleted : { deleted };
      }
      case "delete_tenant": {
        const deleted = await tasks.deleteTenant(operation.tenant, optionsOf(operation, "tenant"));
        return "erase" in options ? deleted : { deleted };
      }
      case "configure":
        return tasks.configure(CAPABILITY, options);
      case "schedule": {
        const schedule = await tasks.schedule(capability, input, { name, cron: "", ...submission });
        return { overlap: "allow", ...schedule };
      }
      case "unschedule":
        return tasks.unschedule(CAPABILITY, name, PATIENCE);
      case "schedules":
        return (await tasks.schedules(options)).map((schedule) => ({ overlap: "allow", ...schedule }));
      default:
        return this.#performOn(await tasks.get(id, PATIENCE), operation);
    }
  }

  async #performOn(task: Task, operation: Operation): Promise<unknown> {
    const { name, text, id } = operation;
    switch (operation.op) {
      case "ends": {
        const status = await task.wait(PATIENCE);
        const causes = status.errors.map(({ cause }) => cause);
        checkEnd({ ...status, result: status.result?.string(), causes }, operation);
        return;
      }
      case "question": {
        const { signal, step, note, timeout = PATIENCE.timeout } = operation;
        const question = await task.question({ timeout });
        assert.deepEqual(question, signal && { token: question?.token, signal, step, note });
        return this.#questions.set(name, question);
      }
      case "answer":
        return task.answer(this.#questions.get(operation.question) ?? assert.fail(), text, {
          id,
          ...PATIENCE,
        });
      case "signal":
        return task.signal(name, text, { id, ...PATIENCE });
      case "status":
        return task.status(PATIENCE);
      case "inspect": {
        const inspection = await task.inspect(PATIENCE);
        return { ...inspection, status: inspection };
      }
      case "cancel":
        return task.cancel(PATIENCE);
      case "retry":
        return task.retry(PATIENCE);
      case "output":
        return checkOutput(task, operation);
      default:
        return assert.fail(`unknown operation ${operation.op}`);
    }
  }
}

async function checkOutput(task: Task, expected: Operation): Promise<void> {
  const runs: OutputRun[] = [];
  const steps: string[][] = [];
  let valid: string[] = [];
  for await (const event of task.output(PATIENCE)) {
    if (event.type === "start") {
      const { step, attempt, kept } = event;
      runs.push({ step, attempt, kept, chunks: [] });
      valid = steps[step] = steps[step]?.slice(0, kept) ?? [];
    } else {
      assert.equal(event.type, "chunk");
      runs.at(-1)?.chunks.push(event.text);
      valid.push(event.text);
    }
  }
  assert.deepEqual([runs, steps.flat().join("")], [expected.runs, expected.text]);
}

/** Answers the requests about tasks, on a server that has no streams and so leaves them to subscribers. */
function answer(nc: NatsConnection, script: NonNullable<Scenario["script"]>): object[] {
  const seen: Record<string, unknown>[] = [];
  nc.subscribe("$TASKAPI.>", {
    callback: (_, request) => {
      const { status, body } = script[seen.length] ?? {};
      const names = ["Task-Id", "Task-Erase", "Task-Cursor", "Nats-Task-Id-Prefix"];
      const [id, erase, cursor, id_prefix] = names.map((name) => request.headers?.values(name)[0]);
      const same_id = id !== undefined && id === seen.at(-1)?.id;
      const list: unknown = request.string().startsWith("[") ? request.json() : undefined;
      seen.push({ subject: request.subject, body: list, id, same_id, erase, cursor, id_prefix });
      const headers = status ? natsHeaders(status, "Scripted") : natsHeaders();
      headers.set("Task-State", "completed");
      request.respond(JSON.stringify(body), { headers });
    },
  });
  return seen;
}

for (const [file, scenario] of readScenarios()) {
  test(`${file}: ${scenario.rule}`, async (t) => {
    const { flags = [], script: steps } = scenario;
    const { server, nc, bus } = await start(t, steps ? flags : ["--streams-directory=data", ...flags]);
    const requests = steps && answer(nc, steps);
    const script = new Script(scenario);
    const caller = new Caller(server, bus.tasks, script);
    await script.play(
      (operation) => caller.play(operation),
      () => caller.worker?.close(PATIENCE),
    );
    check(requests, steps?.map(({ expect }) => expect) ?? null);
  });
}
