// nats.js against the server at the address given: batches, counters, schedules and a source consumer.

const assert = require("node:assert/strict");
const { createRequire } = require("node:module");
const load = (name) => createRequire(`${process.env.RINGBOLT_NODE_MODULES}/`)(`@nats-io/${name}`);

async function batches({ client, js, add }) {
  await add("B", { allow_atomic: true, allow_batched: true });
  const atomic = await js.startBatch("B.a", "1");
  atomic.add("B.b", "2");
  await atomic.add("B.c", "3", { ack: true });
  assert.equal((await js.publish("B.plain")).seq, 1);
  assert.equal((await atomic.commit("B.d", "4")).seq, 5);

  const options = { ackInterval: 100 };
  const fast = await load("jetstream/internal").startFastIngest(client, "B.a", "1", options, 30_000);
  for (let n = 2; n <= 1000; n++) await fast.add("B.a", `${n}`);
  const { seq, count } = await fast.end();
  assert.deepEqual([seq, count], [1005, 1000]);
}

async function counters({ js, add }) {
  await add("C", { allow_msg_counter: true });
  const headers = load("nats-core").headers();
  headers.set("Nats-Incr", "+3");
  const acks = await Promise.all([1, 2, 3].map(() => js.publish("C.a", "", { headers })));
  assert.deepEqual(acks.map((ack) => ack.val), ["3", "6", "9"]);
}

async function schedules({ js, add }) {
  await add("T", { allow_msg_schedules: true });
  await js.publish("T.timer", "tick", { schedule: { specification: "* * * * * *", target: "T.out" } });
  const tick = await (await js.consumers.get("T", { filter_subjects: ["T.out"] })).next();
  assert.deepEqual([tick.string(), tick.headers.get("Nats-Scheduler")], ["tick", "T.timer"]);
  assert.match(tick.headers.get("Nats-Schedule-Next"), /:\d\dZ$/);
  await js.publish("T.stop", "", { cancelSchedule: { scheduleSubject: "T.timer" } });
  assert.equal(await (await js.streams.get("T")).getMessage({ last_by_subj: "T.timer" }), null);
}

async function sourceConsumer({ manager, js, add }) {
  await add("Q", { retention: "workqueue" });
  const consumer = { name: "copy", deliver_subject: "copies" };
  await manager.consumers.add("Q", { ...consumer, durable_name: "copy", ack_policy: "flow_control" });
  await js.publish("Q.a", "job");
  await add("ALL", { sources: [{ name: "Q", consumer }] });
  assert.equal((await (await js.consumers.get("ALL")).next()).string(), "job");
  while ((await manager.streams.info("Q")).state.messages > 0) await load("nats-core").delay(50);
}

async function main() {
  setTimeout(() => assert.fail("the flows do not end"), 60_000);
  const client = await load("transport-node").connect({ servers: process.argv[2], reconnect: false });
  const manager = await load("jetstream").jetstreamManager(client, { timeout: 30_000 });
  const add = (name, more) =>
    manager.streams.add({ name, subjects: [`${name}.*`], num_replicas: Number(process.argv[3]), ...more });
  const context = { client, manager, js: manager.jetstream(), add };
  await Promise.all([batches, counters, schedules, sourceConsumer].map((flow) => flow(context)));
  process.exit(0);
}

main();
