// nats.js against the server at the address given: pause, reset and priority groups.

const assert = require("node:assert/strict");
const { createRequire } = require("node:module");
const load = (name) => createRequire(`${process.env.RINGBOLT_NODE_MODULES}/`)(`@nats-io/${name}`);

async function main() {
  setTimeout(() => assert.fail("the flows do not end"), 30_000);
  const client = await load("transport-node").connect({ servers: process.argv[2], reconnect: false });
  const manager = await load("jetstream").jetstreamManager(client);
  const [js, consumers] = [manager.jetstream(), manager.consumers];
  await manager.streams.add({ name: "S", num_replicas: Number(process.argv[3]) });
  for (const text of "abc") await js.publish("S", text);
  const add = (name, config) => consumers.add("S", { durable_name: name, ack_policy: "explicit", ...config });
  const first = async (items) => (await (await items)[Symbol.asyncIterator]().next()).value;

  await add("plain", { sample_freq: "100" });
  const plain = await js.consumers.get("S", "plain");
  assert.ok((await consumers.pause("S", "plain", new Date(Date.now() + 3_600_000))).paused);
  const waiting = plain.next();
  while ((await plain.info()).num_waiting === 0);
  assert.equal((await consumers.reset("S", "plain", 2)).reset_seq, 2);
  const samples = client.subscribe("$JS.EVENT.METRIC.>");
  assert.ok(!(await consumers.resume("S", "plain")).paused);
  (await waiting).ack();
  assert.equal((await first(samples)).json().stream_seq, 2);

  for (const [policy, terms] of [["overflow", { min_pending: 3 }], ["prioritized", { priority: 2 }]]) {
    await add(policy, { priority_policy: policy, priority_groups: ["g"] });
    const consumer = await js.consumers.get("S", policy);
    assert.equal((await first(consumer.fetch({ group: "g", max_messages: 1, ...terms }))).seq, 1);
  }

  await add("pinned", { priority_policy: "pinned_client", priority_groups: ["g"] });
  const pinned = await js.consumers.get("S", "pinned");
  const messages = (await pinned.consume({ group: "g" }))[Symbol.asyncIterator]();
  const pin = async () => (await messages.next()).value.headers.get("Nats-Pin-Id");
  const id = await pin();
  assert.deepEqual([await pin(), await pin()], [id, id]);
  assert.equal((await pinned.info()).priority_groups[0].pinned_client_id, id);
  await consumers.unpin("S", "pinned", "g");
  await js.publish("S", "d");
  assert.notEqual(await pin(), id);

  await add("paced", { deliver_subject: "paced", rate_limit_bps: 8000 });
  assert.equal((await first((await js.consumers.getPushConsumer("S", "paced")).consume())).seq, 1);
  process.exit(0);
}

main();
