// agent.js SERVERS: a worker with two slots, for parents and their children. A parent returns the results
// of its children and the data of its signals.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { CHILDREN, CHUNKS_PER_RUN, join, SIGNALS } from "../support/agent.js";

const bus = await join(process.argv[2] ?? "");
const agent = bus.tasks.define<number | null, unknown, unknown[]>("agent");

await agent.work(
  async (job) => {
    if (job.parent) return sleep(10, [job.parent, job.input].join());
    const run = randomUUID();
    for (let index = 0; index < CHUNKS_PER_RUN; index++) {
      await job.write(`${job.id} ${job.step} ${run} ${index}`);
      if (index % 3 === 2) await sleep(5);
    }
    if (!job.woken) {
      if (!job.state) {
        await Promise.all(Array.from({ length: CHILDREN }, (_, index) => job.spawn(agent, index)));
        await job.checkpoint([]);
      }
      return job.suspend([], { children: true });
    }
    const news = job.received
      ? [job.received.data]
      : (await job.children(agent)).map(({ result, reason }) => result ?? reason);
    const found = [...(job.state ?? []), ...news];
    return job.step < 2 + SIGNALS ? job.suspend(found, { signal: "vote" }) : found;
  },
  { concurrency: 2, timeout: Infinity },
);
console.log("ready");
