// Plays the scenarios that all workers share against a server.

import assert from "node:assert/strict";
import {
  type Pause,
  type Question,
  RingboltError,
  StaleAnswer,
  type Task,
  type Tasks,
  type Worker,
} from "ringbolt";
import {
  CAPABILITY,
  checkEnd,
  type Operation,
  type OutputRun,
  readScenarios,
  Script,
} from "./support/scenarios.js";
import { type Server, start } from "./support/servers.js";
import { eventually, test } from "./support/waiting.js";

const PATIENCE = { timeout: 60_000 };

class Caller {
  worker: Worker | undefined;
  readonly #questions = new Map<string, Question>();

  constructor(
    readonly server: Server,
    readonly tasks: Tasks,
    readonly script: Script,
  ) {}

  async perform(operation: Operation): Promise<unknown> {
    const { server, tasks } = this;
    const { task: id, key, tenant, deadline, timeout, attempts, concurrency, lease } = operation;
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
      case "submit":
        return tasks.submit(CAPABILITY, id, {
          id,
          key,
          tenant,
          deadline,
          attemptTimeout: timeout,
          ...PATIENCE,
        });
      case "paused":
        return this.#checkPause(operation);
      case "unpause":
        return tasks.configure(CAPABILITY, { pause: 0, ...PATIENCE });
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
        return this.#performOn(await tasks.get(id, PATIENCE), operation);
    }
  }

  async #performOn(task: Task, operation: Operation): Promise<unknown> {
    const { name, text } = operation;
    switch (operation.op) {
      case "ends": {
        const status = await task.wait(PATIENCE);
        const causes = status.errors.map(({ cause }) => cause);
        checkEnd({ ...status, result: status.result?.string(), causes }, operation);
        return;
      }
      case "question": {
        const question = (await task.question(PATIENCE)) ?? assert.fail("the task has ended");
        const { signal, step, note } = operation;
        assert.deepEqual(question, { token: question.token, signal, step, note });
        return this.#questions.set(name, question);
      }
      case "answer": {
        const answer = task.answer(this.#questions.get(operation.question) ?? assert.fail(), text, PATIENCE);
        return operation.stale ? assert.rejects(answer, StaleAnswer) : answer;
      }
      case "signal": {
        const signal = task.signal(name, text, { id: operation.id, ...PATIENCE });
        return operation.refused ? assert.rejects(signal, { status: 412, message: /`answer`/ }) : signal;
      }
      case "cancel":
        return task.cancel(PATIENCE);
      case "retry":
        return task.retry(PATIENCE);
      case "delete":
        assert.equal(await task.delete({ cancel: true, ...PATIENCE }), operation.count);
        return assert.rejects(task.status(PATIENCE), { code: "not_found" });
      case "output":
        return checkOutput(task, operation);
      default:
        return assert.fail(`unknown operation ${operation.op}`);
    }
  }

  async #checkPause({ task, scope, tenant }: Operation): Promise<void> {
    const read = async (): Promise<Pause[]> => {
      const { pauses } = await this.tasks.configure(CAPABILITY, PATIENCE);
      return pauses;
    };
    await eventually(async () => (await read())[0]?.task);
    const pauses = (await read()).map((pause) => [pause.task, pause.scope, pause.tenant]);
    assert.deepEqual(pauses, [[task, scope, tenant]]);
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

for (const [file, scenario] of readScenarios()) {
  test(`${file}: ${scenario.rule}`, async (t) => {
    const { server, bus } = await start(t);
    const script = new Script(scenario);
    const caller = new Caller(server, bus.tasks, script);
    await script.play(
      (operation) => caller.perform(operation),
      () => caller.worker?.close(PATIENCE),
    );
  });
}
