// Plays the scenarios that need no server with fake jobs, which keeps these true to it.

import assert from "node:assert/strict";
import type { Content, FailureReason } from "ringbolt";
import { type FakeJob, fakeJob, type FakeOutcome } from "ringbolt/testing";
import {
  CAPABILITY,
  checkEnd,
  type End,
  type Operation,
  readScenarios,
  Script,
} from "./support/scenarios.js";
import { test } from "./support/waiting.js";

class FakeTask {
  readonly job: FakeJob<Content, Content, string>;
  readonly causes: string[] = [];
  step = 1;
  /** The latest, unless the task can run. */
  outcome: FakeOutcome<Content, Content> | undefined;

  constructor(
    readonly caller: Caller,
    input: string,
    id: string,
  ) {
    this.job = fakeJob(CAPABILITY, caller.script.handle, input, { id });
  }

  /** Goes on to the task's end, or to its next question if `asks`. */
  async advance(asks: boolean): Promise<FakeOutcome<Content, Content>> {
    for (;;) {
      this.outcome ??= await this.#runStep();
      const { waiting } = this.outcome;
      if (!waiting || (asks && waiting.signal)) return this.outcome;
      if (waiting.children) await this.#playChildren();
      else this.job.timeOut();
      this.outcome = undefined;
    }
  }

  async end(): Promise<End> {
    const { type, result, error } = await this.advance(false);
    const { causes } = this;
    if (type === "completed") return { state: type, result: result?.string(), causes };
    return { state: "failed", reason: type === "failed" ? "exhausted" : type, error: String(error), causes };
  }

  async #runStep(): Promise<FakeOutcome<Content, Content>> {
    for (let attempt = 1; ; attempt++) {
      let outcome = await this.job.run();
      while (outcome.type === "declined") outcome = await this.job.run();
      if (outcome.type === "suspended") this.step++;
      if ("error" in outcome) this.causes.push(outcome.type);
      if (outcome.type !== "failed" || attempt === this.caller.attempts) return outcome;
    }
  }

  async #playChildren(): Promise<void> {
    for (const child of this.job.spawned().filter(({ state }) => state === "submitted")) {
      const {
        result,
        reason,
        error = "",
      } = await new FakeTask(this.caller, child.input.string(), child.id).end();
      if (result === undefined) child.fail(error, reason as FailureReason);
      else child.complete(result);
    }
  }
}

class Caller {
  attempts = 5;
  readonly #tasks = new Map<string, FakeTask>();

  constructor(readonly script: Script) {}

  async perform(operation: Operation): Promise<void> {
    const { op, task: id, name, text } = operation;
    if (op === "work") {
      this.attempts = operation.attempts ?? this.attempts;
      return;
    }
    if (op === "submit") {
      this.#tasks.set(id, new FakeTask(this, id, id));
      return;
    }
    const task = this.#tasks.get(id) ?? assert.fail(`${op} names no task`);
    if (op === "ends") {
      checkEnd(await task.end(), operation);
    } else if (op === "question") {
      const { signal, note } = (await task.advance(true)).waiting ?? assert.fail("the task has ended");
      assert.deepEqual([signal, note, task.step], [operation.signal, operation.note, operation.step]);
    } else if (op === "answer" || op === "signal") {
      if (op === "answer") task.job.answer(text);
      else task.job.signal(name, text);
      task.outcome = undefined;
    } else if (op === "output") {
      const writes = task.job.writes.map((write) => [write.step, write.attempt, write.text]);
      const chunks = operation.runs.flatMap((run) => run.chunks.map((own) => [run.step, run.attempt, own]));
      assert.deepEqual([writes, task.job.output], [chunks, text]);
    } else {
      assert.fail(`unknown operation ${op}`);
    }
  }
}

for (const [file, scenario] of readScenarios().filter(([, { needs }]) => needs === "nothing")) {
  test(`with a fake job, ${file}: ${scenario.rule}`, async () => {
    const script = new Script(scenario);
    const caller = new Caller(script);
    await script.play((operation) => caller.perform(operation));
  });
}
