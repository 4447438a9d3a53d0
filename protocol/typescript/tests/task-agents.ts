// Agents on three nodes with two shards each, while processes are killed. RINGBOLT_SCALE, 1 by default,
// multiplies the numbers of tasks.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test, type TestContext } from "node:test";
import type { Bus } from "ringbolt";
import { CHILDREN, CHUNKS_PER_RUN, entriesOf, type Entry, parseJournal, SIGNALS } from "./support/agent.js";
import { newDirectory, Program } from "./support/processes.js";
import { leaderOf, type Server, startCluster } from "./support/servers.js";
import { collect, eventually, Gate, sleep } from "./support/waiting.js";

const SCALE = Number(process.env.RINGBOLT_SCALE ?? 1);
assert.ok(SCALE > 0, "RINGBOLT_SCALE must be a number above 0, such as 0.05");
const LONG = { timeout: 300_000 + 1_500_000 * SCALE };
const PATIENT = { timeout: 120_000 };

function scaled(count: number, least: number): number {
  return Math.max(Math.round(count * SCALE), least);
}

function times<T>(length: number, make: (index: number) => T): T[] {
  return Array.from({ length }, (_, index) => make(index));
}

class Cluster {
  static async start(t: TestContext): Promise<Cluster> {
    const nodes = await startCluster(t);
    const { bus } = await nodes[0].connect({ servers: nodes.map(({ nats }) => nats) });
    return new Cluster(t, nodes, bus);
  }

  private constructor(
    readonly t: TestContext,
    readonly nodes: Server[],
    readonly bus: Bus,
  ) {}

  async run(name: string, ...args: string[]): Promise<Program> {
    this.t.signal.throwIfAborted();
    const servers = this.nodes.map(({ nats }) => nats).join();
    const program = new Program(this.t, process.execPath, [`tests/programs/${name}.js`, servers, ...args]);
    await eventually(() => program.stdout || program.hasEnded);
    assert.equal(program.stdout, "ready\n", program.stderr);
    return program;
  }

  /** Kills the node that leads a stream, and starts it again once another leads. */
  async failOver(stream: string): Promise<void> {
    for (const { program } of this.nodes) assert.ok(!program?.hasEnded, program?.stderr);
    const leader = await leaderOf(this.bus, this.nodes, stream);
    await leader.kill();
    await eventually(async () => (await leaderOf(this.bus, this.nodes, stream)) !== leader);
    this.t.signal.throwIfAborted();
    await leader.start();
  }
}

/** Requires that each run has its own chunks from the first, and that each step has a whole run. */
function checkRuns(id: string, entries: Entry[]): void {
  const wholeSteps = new Set<number>();
  let run = { step: 0, name: "", chunks: 0 };
  for (const { before, text } of entries) {
    const [start] = before;
    if (start?.type === "start") {
      const name = text.split(" ")[2] ?? "";
      assert.ok(start.step >= run.step && name !== run.name, text);
      run = { step: start.step, name, chunks: 0 };
    }
    assert.equal(text, `${id} ${run.step} ${run.name} ${run.chunks++}`);
    if (run.chunks === CHUNKS_PER_RUN) wholeSteps.add(run.step);
  }
  assert.equal(wholeSteps.size, 2 + SIGNALS, id);
}

void test("parents finish on four slots, with each signal and chunk once", LONG, async (t) => {
  const cluster = await Cluster.start(t);
  const { bus } = cluster;
  const streams = ["TASKS", "GROUP_task-agent", "TASK_OUTPUT"];
  const ids = times(scaled(1000, 8), (index) => `parent${index}`);
  await bus.tasks.configure("agent", {
    attempts: 100,
    wait: 5000,
    backoff: { min: 10, max: 100 },
    ...PATIENT,
  });
  const tasks = await Promise.all(
    ids.map((id) => bus.tasks.define("agent").submit(null, { id, ...PATIENT })),
  );
  const journals = times(2, () => `${newDirectory()}/journal`);
  const view = (index: number): Promise<Program> => cluster.run("viewer", journals[index] ?? "", ...ids);
  const viewers = await Promise.all(times(2, view));
  const workers = await Promise.all(times(2, () => cluster.run("agent")));

  // Each gate opens just before a leader is killed, so that signals are under way then.
  const gates = times(2 * streams.length, () => new Gate());
  let finished = 0;
  const outcomes = tasks.map(async (task, index) => {
    await gates[index % streams.length]?.passed;
    await task.signal("vote", "first", PATIENT);
    await task.wait({ until: "signal" });
    await gates[index % gates.length]?.passed;
    await task.signal("vote", "second", PATIENT);
    assert.deepEqual(await task.result(), [
      ...times(CHILDREN, (child) => `${task.id},${child}`),
      "first",
      "second",
    ]);
    finished++;
  });
  const kill = async (program: Program | undefined): Promise<void> => {
    await sleep(Math.random() * 1000, undefined, { signal: t.signal });
    assert.ok(!program?.child.exitCode, program?.stderr);
    await program?.kill();
  };
  const disturb = async (): Promise<void> => {
    for (let round = 0; finished < tasks.length; round++) {
      const index = round % 2;
      await Promise.all([kill(workers[index]), kill(viewers[index])]);
      [workers[index], viewers[index]] = await Promise.all([cluster.run("agent"), view(index)]);
      gates[round]?.open();
      await cluster.failOver(streams[round % streams.length] ?? "");
      await sleep(Math.min(500 * round, 5000));
      console.log(`${round + 1} kills of each kind, ${finished} of ${tasks.length} parents finished`);
    }
  };
  await Promise.all([disturb(), ...outcomes]);

  await Promise.all(viewers.map((viewer) => viewer.output()));
  const viewed = journals.map((journal) => parseJournal(readFileSync(journal, "utf8")));
  const content = ({ before, text }: Entry): unknown => [before, text];
  for (const id of ids) {
    const stored = await collect(entriesOf(bus, id));
    checkRuns(id, stored);
    for (const entries of viewed) {
      assert.deepEqual(entries.filter((entry) => entry.id === id).map(content), stored.map(content));
    }
  }
  const all = await bus.tasks.list({ limit: Number.MAX_SAFE_INTEGER });
  assert.equal(all.length, ids.length * (1 + CHILDREN));
  assert.ok(all.every(({ state }) => state === "completed"));
});

void test("a tenant's task gets one of the next slots behind another's backlog", LONG, async (t) => {
  const { tasks } = (await Cluster.start(t)).bus;
  const slots = 4;
  const started: unknown[] = [];
  await tasks.work(
    "shared",
    async (job) => {
      started.push(job.tenant);
      await sleep(500);
    },
    { concurrency: slots, ...PATIENT },
  );
  let left = scaled(100_000, 2000);
  await Promise.all(
    times(256, async () => {
      while (left-- > 0) await tasks.submit("shared", "", { tenant: "large", ...PATIENT });
    }),
  );
  const task = await tasks.submit("shared", "", { tenant: "small" });
  const before = started.length;
  await task.result(PATIENT);
  const ahead = started.indexOf("small") - before;
  // One set of jobs may be on its way to the worker.
  assert.ok(ahead < 2 * slots, `${ahead} tasks started first`);
  t.diagnostic(`${ahead} tasks started first`);
});
