// The TypeScript process of the interoperability test. Its arguments are those of worker.py.

import { existsSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "@nats-io/transport-node";
import { ringbolt } from "ringbolt";

const [servers = ""] = process.argv.slice(2);
const nc = await connect({
  servers: servers.split(","),
  noRandomize: true,
  maxReconnectAttempts: -1,
  reconnectTimeWait: 100,
});
const bus = ringbolt(nc);
const interrupted = new Promise((resolve) => process.once("SIGINT", resolve));

const agent = await bus.agents.register(
  { name: "typescript-agent", caps: ["greet"] },
  (call) => `hello ${call.string()}`,
);
const worker = await bus.tasks.work(
  "shared",
  async (job) => {
    writeFileSync(`${job.string()}.typescript`, "");
    while (existsSync(job.string())) await sleep(20, undefined, { signal: job.signal });
    return `typescript ${job.id}`;
  },
  { name: "typescript" },
);

await interrupted;
await Promise.all([worker.close(), agent.close()]);
await nc.close();
