// One worker process and one submitter for each client library, all of the capability `shared`.

import assert from "node:assert/strict";
import { existsSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { Bus } from "ringbolt";
import { newDirectory, Program, type Scope, setting } from "./processes.js";
import type { Server } from "./servers.js";
import { eventually } from "./waiting.js";

export const LANGUAGES = ["typescript", "python", "rust"] as const;
export type Language = (typeof LANGUAGES)[number];

const PATIENT = { timeout: 60_000 };
const SHELL_WORKER =
  'gate=$(cat); touch "$gate.rust"; while [ -e "$gate" ]; do sleep 0.1; done; printf "rust %s" "$TASK_ID"';

/** Tasks that run until their gate, a file, is removed. */
export interface Batch {
  gate: string;
  tasks: { id: string; submitter: Language }[];
}

export class Fleet {
  readonly #workers = new Map<Language, Program>();
  #taskCount = 0;

  constructor(
    readonly scope: Scope,
    readonly servers: Server[],
    readonly bus: Bus,
  ) {}

  worker(language: Language): Program {
    return this.#workers.get(language) ?? assert.fail();
  }

  async start(...languages: Language[]): Promise<void> {
    for (const language of languages) this.#workers.set(language, this.#spawn(language));
    await this.awaitRegistrations();
  }

  /** Waits until each worker and agent is registered exactly once, and calls the agents across languages. */
  async awaitRegistrations(): Promise<void> {
    const names = [...LANGUAGES, "python-agent", "typescript-agent"].sort().join();
    await eventually(async () => {
      for (const worker of this.#workers.values()) assert.ok(!worker.hasEnded, worker.stderr);
      return (
        (await this.bus.agents.list(PATIENT))
          .map(({ name }) => name)
          .sort()
          .join() === names
      );
    });
    assert.equal((await this.#command("agents", "call", "greet", "rust").output()).trim(), "hello rust");
    assert.equal(await this.#python("call", "greet", "python"), "hello python");
  }

  /** Submits a task through each of these clients, and waits until every worker is in the middle of one. */
  async occupy(submitters: readonly Language[]): Promise<Batch> {
    const batch: Batch = { gate: join(newDirectory(), "gate"), tasks: [] };
    writeFileSync(batch.gate, "");
    this.scope.after(() => rmSync(batch.gate, { force: true }));
    for (const submitter of submitters) {
      const id = `tâche.${this.#taskCount++}`;
      if (submitter === "typescript") await this.bus.tasks.submit("shared", batch.gate, { id, ...PATIENT });
      else if (submitter === "python") await this.#python("submit", id, batch.gate);
      else await this.#command("task", "submit", "shared", batch.gate, "--id", id).output();
      batch.tasks.push({ id, submitter });
    }
    await eventually(() => LANGUAGES.every((language) => existsSync(`${batch.gate}.${language}`)));
    return batch;
  }

  /** Lets the tasks end, and returns the languages of the workers whose results count. */
  async release({ gate, tasks }: Batch): Promise<string[]> {
    rmSync(gate, { force: true });
    const workers = [];
    for (const { id } of tasks) {
      const [worker = "", echo] = (await this.#result("typescript", id)).split(" ");
      assert.equal(echo, id);
      workers.push(worker);
    }
    return workers;
  }

  /** Like `release`, and checks that each submitter reads the same result. */
  async finish(batch: Batch): Promise<string[]> {
    const workers = await this.release(batch);
    for (const [index, { id, submitter }] of batch.tasks.entries()) {
      assert.deepEqual((await this.#result(submitter, id)).split(" "), [workers[index], id]);
    }
    return workers;
  }

  async #result(reader: Language, id: string): Promise<string> {
    if (reader === "python") return this.#python("result", id);
    if (reader === "rust") return (await this.#command("task", "result", id).output()).trim();
    return (await (await this.bus.tasks.get(id, PATIENT)).result(PATIENT)).string();
  }

  #spawn(language: Language): Program {
    if (language === "rust") {
      return this.#command("task", "work", "shared", "--name=rust", "--command", SHELL_WORKER);
    }
    if (language === "typescript") {
      return new Program(this.scope, process.execPath, ["tests/programs/worker.js", this.#addresses("nats")]);
    }
    const script = join(setting("RINGBOLT_CHECKOUT"), "protocol/typescript/tests/programs/worker.py");
    return new Program(this.scope, setting("RINGBOLT_PYTHON"), [script, this.#addresses("native")]);
  }

  async #python(...order: string[]): Promise<string> {
    return (await this.bus.agents.call("perform", JSON.stringify(order), PATIENT)).string();
  }

  #command(...args: string[]): Program {
    return new Program(this.scope, setting("RINGBOLT_COMMAND_PROGRAM"), [
      "--server",
      this.#addresses("native"),
      ...args,
    ]);
  }

  #addresses(dialect: "nats" | "native"): string {
    return this.servers.map((server) => server[dialect]).join();
  }
}
