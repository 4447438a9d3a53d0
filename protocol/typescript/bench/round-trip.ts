// Compares a task's round trip through the package with the same steps in plain nats.js.
//
// The submitter and the worker have a connection each, in this process. The server does not sync, so that the
// disk does not hide the clients' cost. A figure is the median of interleaved rounds.

import assert from "node:assert/strict";
import type { Scope } from "../tests/support/processes.js";
import { Server } from "../tests/support/servers.js";
import * as plain from "./plain.js";

const WARM_UP_ROUNDS = 10;
const ROUNDS = 41;
const TASKS_PER_ROUND = 128;
const INPUT = Buffer.alloc(256, "task");

/** Microseconds per task. */
interface Cost {
  time: number;
  cpu: number;
}

async function measure(roundTrip: () => Promise<Uint8Array>, concurrency: number): Promise<Cost> {
  const [start, usage] = [performance.now(), process.cpuUsage()];
  const loop = async (): Promise<void> => {
    for (let count = 0; count < TASKS_PER_ROUND / concurrency; count++) {
      assert.ok(INPUT.equals(await roundTrip()));
    }
  };
  await Promise.all(Array.from({ length: concurrency }, loop));
  const { user, system } = process.cpuUsage(usage);
  return {
    time: ((performance.now() - start) * 1000) / TASKS_PER_ROUND,
    cpu: (user + system) / TASKS_PER_ROUND,
  };
}

function median(values: number[]): number {
  return values.sort((a, b) => a - b)[values.length >> 1] ?? NaN;
}

async function compare(scope: Scope, concurrency: number, noAsyncTraces: boolean): Promise<void> {
  // With one shard, both sides' queues and connections have the same placement.
  const server = await Server.start(scope, ["--streams-directory=data", "--streams-sync=os", "--shards=1"]);
  const submitter = await server.connect({ noAsyncTraces });
  const worker = await server.connect({ noAsyncTraces });
  await worker.bus.tasks.work("typed", (job) => job.data, { concurrency });
  await plain.work(worker.nc, concurrency);
  const sides = {
    package: async () => (await (await submitter.bus.tasks.submit("typed", INPUT)).result()).data,
    plain: () => plain.roundTrip(submitter.nc, INPUT),
  };
  const costs = { package: [] as Cost[], plain: [] as Cost[] };
  const order: (keyof typeof sides)[] = ["package", "plain"];
  for (let round = -WARM_UP_ROUNDS; round < ROUNDS; round++) {
    for (const side of order.reverse()) {
      const cost = await measure(sides[side], concurrency);
      if (round >= 0) costs[side].push(cost);
    }
  }
  const cells = (["time", "cpu"] as const).map((kind) => {
    const own = median(costs.package.map((cost) => cost[kind]));
    const peer = median(costs.plain.map((cost) => cost[kind]));
    return `${own.toFixed(0)} / ${peer.toFixed(0)} = ${(own / peer).toFixed(2)}`;
  });
  console.log(`| ${concurrency} | ${noAsyncTraces ? "noAsyncTraces" : "default"} | ${cells.join(" | ")} |`);
}

console.log("Microseconds per task, package / nats.js\n");
console.log("| tasks at once | nats.js options | time | CPU time of the clients |\n|--:|---|--:|--:|");
for (const concurrency of [1, 32]) {
  for (const noAsyncTraces of [false, true]) {
    const cleanUps: (() => unknown)[] = [];
    try {
      await compare({ after: (cleanUp) => cleanUps.push(cleanUp) }, concurrency, noAsyncTraces);
    } finally {
      for (const cleanUp of cleanUps.reverse()) await cleanUp();
    }
  }
}
