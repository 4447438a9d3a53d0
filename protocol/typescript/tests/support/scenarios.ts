// Reads the files of protocol/scenarios, and plays their handlers. The README there describes the format.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { Decline, type Job, RateLimited, Reject, Retry, type Suspension } from "ringbolt";
import { setting } from "./processes.js";
import { aborted, eventually, sleep } from "./waiting.js";

export const CAPABILITY = "scenario";

/** An operation has only the members that its row in `MEMBERS` names. */
export interface Operation {
  op: string;
  task: string;
  name: string;
  input: string;
  text: string;
  question: string;
  time: number;
  step: number;
  state: string;
  tenant: string;
  ends: End[];
  runs: OutputRun[];
  attempts?: number;
  bytes?: number;
  capability?: string;
  children?: boolean;
  concurrency?: number;
  count?: number;
  delay?: number;
  error?: string;
  existed?: boolean;
  expect?: unknown;
  fails?: string;
  id?: string;
  lease?: number;
  note?: string;
  signal?: string;
  tenant_only?: boolean;
  timeout?: number;
  until?: unknown;
}

export interface End {
  state: string;
  result?: string | undefined;
  reason?: string | undefined;
  error?: string | undefined;
  causes?: string[];
  capability?: string | undefined;
  deleted?: boolean;
  id?: string;
}

export interface OutputRun {
  step: number;
  attempt: number;
  kept: number;
  chunks: string[];
}

export interface Scenario {
  rule: string;
  needs: "nothing" | "server" | "fault";
  flags?: string[];
  script?: { expect: unknown; status?: number; body: unknown }[];
  handler?: Record<string, Operation[][]>;
  caller: Operation[];
}

const SUBMISSION = "capability input key tenant deadline timeout headers";
const FILTER = "state capability tenant parent id_prefix";
const MEMBERS: Record<string, string> = {
  job: "step attempt state woken signal data",
  write: "text",
  checkpoint: "text bytes",
  spawn: "input name id existed capability count",
  children: "ends",
  sleep: "time",
  mark: "name",
  await: "name",
  return: "text bytes",
  fail: "error delay",
  reject: "error",
  pause: "time tenant_only",
  suspend: "text bytes signal children timeout note",
  work: "attempts concurrency lease",
  close: "timeout",
  submit: `${SUBMISSION} task delay count`,
  call: `${SUBMISSION} task delay`,
  ends: "task state result reason error causes",
  question: "task name signal step note timeout",
  answer: "task question text id",
  signal: "task name text id",
  cancel: "task",
  retry: "task",
  status: "task",
  inspect: "task",
  list: `${FILTER} limit name`,
  retry_all: FILTER,
  cancel_all: FILTER,
  delete_all: `${FILTER} cancel erase`,
  delete: "task cancel erase",
  delete_tenant: "tenant capability cancel erase",
  configure: "rate concurrency pause keep tenant tenant_rate tenant_concurrency tenant_tasks",
  schedule: `${SUBMISSION} name cron time_zone overlap`,
  unschedule: "name",
  schedules: "capability",
  output: "task runs text",
  freeze: "time",
};

function checkMembers(value: object, known: string): void {
  for (const name of Object.keys(value)) assert.ok(known.split(" ").includes(name), `unknown member ${name}`);
}

export function readScenarios(): [string, Scenario][] {
  const directory = join(setting("RINGBOLT_CHECKOUT"), "protocol/scenarios");
  const files = readdirSync(directory).filter((file) => file.endsWith(".json"));
  assert.ok(files.length > 0);
  return files.map((file) => {
    const scenario = JSON.parse(readFileSync(join(directory, file), "utf8")) as Scenario;
    checkMembers(scenario, "rule needs flags script handler caller");
    assert.match(scenario.needs, /^(nothing|server|fault)$/);
    for (const step of scenario.script ?? []) checkMembers(step, "expect status body");
    for (const own of scenario.caller) checkMembers(own, `op expect until fails ${MEMBERS[own.op] ?? ""}`);
    const operations = Object.values(scenario.handler ?? {}).flat(2);
    for (const own of operations) checkMembers(own, `op ${MEMBERS[own.op] ?? ""}`);
    return [file, scenario];
  });
}

export function checkEnd(actual: End, expected: End): void {
  for (const name of ["state", "result", "reason", "causes", "capability", "deleted", "id"] as const) {
    if (expected[name] !== undefined) assert.deepEqual(actual[name], expected[name], JSON.stringify(actual));
  }
  if (expected.deleted) assert.equal(actual.result, undefined);
  if (expected.error !== undefined) assert.ok(actual.error?.includes(expected.error), actual.error);
}

function textOf({ text, bytes }: Operation): string {
  return bytes === undefined ? text : "x".repeat(bytes);
}

/** The handler of a scenario, and the marks that it shares with the caller. */
export class Script {
  readonly #left: NonNullable<Scenario["handler"]>;
  readonly #marks = new Set<string>();
  #onFailure: (error: unknown) => void = () => undefined;
  /** Rejects at the handler's first unmet expectation, which the worker would take for a failed attempt. */
  readonly #failed = new Promise<never>((_, reject) => (this.#onFailure = reject));

  constructor(readonly scenario: Scenario) {
    this.#left = structuredClone(scenario.handler ?? {});
  }

  readonly handle = async (job: Job): Promise<string | Suspension> => {
    try {
      const operations = this.#left[job.string()]?.shift() ?? assert.fail(`no run for ${job.string()}`);
      const expected = {
        op: "job",
        step: 1,
        attempt: 1,
        ...(operations[0]?.op === "job" ? operations.shift() : {}),
      };
      const { step, attempt, state, woken, received } = job;
      const seen = { op: "job", step, attempt, state: state?.string(), woken };
      const signal = { signal: received?.name, data: received?.data.string() };
      assert.deepEqual(JSON.parse(JSON.stringify({ ...seen, ...signal })), expected);
      for (const operation of operations.slice(0, -1)) await this.#perform(job, operation);
      return await this.#end(job, operations.at(-1) ?? assert.fail("a run has no operation"));
    } catch (error) {
      if (error instanceof assert.AssertionError) this.#onFailure(error);
      throw error;
    }
  };

  /** Performs the caller's operations, and then `finish`. */
  async play(perform: (operation: Operation) => Promise<unknown>, finish?: () => unknown): Promise<void> {
    for (const operation of this.scenario.caller) {
      const work = this.#synchronize(operation) ?? perform(operation);
      await Promise.race([this.#failed, work]).catch((cause: unknown) => {
        throw new Error(`at ${JSON.stringify(operation)}`, { cause });
      });
    }
    await Promise.race([this.#failed, finish?.()]);
    assert.deepEqual(Object.values(this.#left).flat(), [], "these runs were not played");
  }

  #synchronize({ op, name }: Operation): Promise<unknown> | undefined {
    if (op === "mark") return Promise.resolve(this.#marks.add(name));
    return op === "await" ? eventually(() => this.#marks.has(name)) : undefined;
  }

  async #perform(job: Job, operation: Operation): Promise<unknown> {
    switch (operation.op) {
      case "write":
        return job.write(operation.text);
      case "checkpoint":
        return job.checkpoint(textOf(operation));
      case "sleep":
        return sleep(operation.time);
      case "spawn": {
        const { capability = CAPABILITY, input, name, count = 1 } = operation;
        for (let index = 0; index < count; index++) {
          const { id, existed } = await job.spawn(capability, input, { name });
          assert.deepEqual([id, existed], [operation.id ?? id, operation.existed ?? existed]);
        }
        return;
      }
      case "children": {
        const children = await job.children();
        assert.equal(children.length, operation.ends.length);
        for (const [index, end] of operation.ends.entries()) {
          const child = children[index] ?? assert.fail();
          checkEnd({ ...child, result: child.result?.string() }, end);
        }
        return;
      }
      default:
        return this.#synchronize(operation) ?? assert.fail(`unknown operation ${operation.op}`);
    }
  }

  async #end(job: Job, operation: Operation): Promise<string | Suspension> {
    const { op, error = "", delay, signal, children, timeout, note } = operation;
    switch (op) {
      case "return":
        return textOf(operation);
      case "suspend":
        return job.suspend(textOf(operation), { signal, children, timeout, note });
      case "fail":
        throw delay === undefined ? new Error(error) : new Retry(error, { delay });
      case "reject":
        throw new Reject(error);
      case "pause":
        throw new RateLimited(operation.time, { tenantOnly: operation.tenant_only });
      case "decline":
        throw new Decline();
      case "hang":
        this.#marks.add("hanging");
        await aborted(job.signal);
        this.#marks.add("stopped");
        return "stale";
      default:
        return assert.fail(`a run cannot end with ${op}`);
    }
  }
}
