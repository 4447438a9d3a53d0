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
  count: number;
  step: number;
  scope: string;
  state: string;
  ends: End[];
  runs: OutputRun[];
  attempts?: number;
  bytes?: number;
  causes?: string[];
  children?: boolean;
  concurrency?: number;
  deadline?: number;
  delay?: number;
  error?: string;
  id?: string;
  key?: string;
  lease?: number;
  note?: string;
  reason?: string;
  result?: string;
  signal?: string;
  stale?: boolean;
  refused?: boolean;
  tenant?: string;
  tenant_only?: boolean;
  timeout?: number;
}

export interface End {
  state: string;
  result?: string | undefined;
  reason?: string | undefined;
  error?: string | undefined;
  causes?: string[];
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
  handler: Record<string, { do: Operation[] }[]>;
  caller: Operation[];
}

const MEMBERS: Record<string, string> = {
  write: "text",
  checkpoint: "text bytes",
  spawn: "input name id",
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
  submit: "task key tenant deadline timeout",
  ends: "task state result reason error causes",
  question: "task name signal step note",
  answer: "task question text stale",
  signal: "task name text id refused",
  cancel: "task",
  retry: "task",
  delete: "task count",
  output: "task runs text",
  paused: "task scope tenant",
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
    checkMembers(scenario, "rule needs handler caller");
    assert.match(scenario.needs, /^(nothing|server|fault)$/);
    const runs = Object.values(scenario.handler).flat();
    for (const operation of [...scenario.caller, ...runs.flatMap((run) => run.do)]) {
      checkMembers(operation, `op ${MEMBERS[operation.op] ?? ""}`);
    }
    return [file, scenario];
  });
}

export function checkEnd(actual: End, expected: End): void {
  for (const name of ["state", "result", "reason", "causes"] as const) {
    if (expected[name] !== undefined) assert.deepEqual(actual[name], expected[name], JSON.stringify(actual));
  }
  if (expected.error !== undefined) assert.ok(actual.error?.includes(expected.error), actual.error);
}

function textOf({ text, bytes }: Operation): string {
  return bytes === undefined ? text : "x".repeat(bytes);
}

/** The handler of a scenario, and the marks that it shares with the caller. */
export class Script {
  readonly #left: Scenario["handler"];
  readonly #marks = new Set<string>();
  #onFailure: (error: unknown) => void = () => undefined;
  /** Rejects at the handler's first unmet expectation, which the worker would take for a failed attempt. */
  readonly #failed = new Promise<never>((_, reject) => (this.#onFailure = reject));

  constructor(readonly scenario: Scenario) {
    this.#left = structuredClone(scenario.handler);
  }

  readonly handle = async (job: Job): Promise<string | Suspension> => {
    try {
      const { do: operations, ...expected } =
        this.#left[job.string()]?.shift() ?? assert.fail(`no run is left for ${job.string()}`);
      const { step, attempt, state, woken, received } = job;
      const seen = { step, attempt, state: state?.string(), woken };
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
        const { id } = await job.spawn(CAPABILITY, operation.input, { name: operation.name });
        assert.equal(id, operation.id ?? id);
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
