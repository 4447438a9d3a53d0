// A TypeScript client for task_upgrade.py, of either version. peer.py describes the arguments and the orders.

import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const [build, servers, user, capability, name] = process.argv.slice(2);
const { connect } = createRequire(`${build}/`)("@nats-io/transport-node");
const { Reject, ringbolt } = await import(`${build}/dist/index.js`);
const nc = await connect({
  servers: servers.split(","),
  user,
  pass: user,
  noRandomize: true,
  maxReconnectAttempts: -1,
  reconnectTimeWait: 100,
});
const { tasks } = ringbolt(nc);

async function handle(job) {
  await sleep(50);
  if (job.string() === "bad") throw new Reject("bad");
  return `${name} ${job.id} ${job.string()}`;
}

async function perform({ verb, id, capability, data, key }) {
  try {
    if (verb === "submit") return (await tasks.submit(capability, data, { id, key: key || undefined })).id;
    const task = await tasks.get(id);
    return verb === "result" ? (await task.result()).string() : (await task.cancel()).state;
  } catch (error) {
    if (["failed", "canceled"].includes(error.code)) return error.code;
    const isUnanswered = ["timeout", "disconnected", "uncertain"].includes(error.code);
    return `${isUnanswered ? "unanswered" : "error"}: ${error}`;
  }
}

if (capability) {
  const worker = await tasks.work(capability, handle, { name, concurrency: 4 });
  process.once("SIGINT", () => worker.close());
  await worker.wait();
} else {
  for await (const line of createInterface({ input: process.stdin })) {
    const order = JSON.parse(line);
    perform(order).then((answer) => console.log(JSON.stringify([order.number, answer])));
  }
}
await nc.close();
