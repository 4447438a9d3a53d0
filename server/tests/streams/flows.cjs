// The clients of npm against the server at the address given: streams, a bucket, an object store.

const assert = require("node:assert/strict");
const { randomBytes } = require("node:crypto");
const { createRequire } = require("node:module");
const load = (name) => createRequire(`${process.env.RINGBOLT_NODE_MODULES}/`)(`@nats-io/${name}`);
const replicas = Number(process.argv[3]);

async function take(items, most = Infinity) {
  const taken = [];
  for await (const item of await items) if (taken.push(item) === most) break;
  return taken;
}
const text = (messages) => messages.map((message) => message.string()).join("");

async function streams(client) {
  const manager = await load("jetstream").jetstreamManager(client);
  const js = manager.jetstream();
  await manager.streams.add({ name: "S", subjects: ["s.*"], allow_direct: true, num_replicas: replicas });
  for (const n of [1, 2, 3, 4, 5]) {
    await js.publish(`s.${n % 2}`, `${n}`, { msgID: `${n}`, expect: { lastSequence: n - 1 } });
  }
  assert.ok((await js.publish("s.1", "", { msgID: "1" })).duplicate);
  await assert.rejects(js.publish("s.1", "", { expect: { lastSequence: 1 } }), /wrong last sequence: 5/);
  await manager.consumers.add("S", { durable_name: "pull", ack_policy: "explicit" });
  const pull = await js.consumers.get("S", "pull");
  for (const { cluster } of replicas > 1 ? [await manager.streams.info("S"), await pull.info()] : []) {
    assert.equal(new Set([cluster.leader, ...cluster.replicas.map((peer) => peer.name)]).size, replicas);
  }
  const [first, ...rest] = await take(pull.fetch({ max_messages: 5 }));
  first.nak(50);
  for (const message of rest) assert.ok(await message.ackAck());
  const again = await pull.next();
  assert.deepEqual([again.seq, again.info.deliveryCount, (await pull.info()).num_ack_pending], [1, 2, 1]);
  const ordered = await js.consumers.get("S");
  assert.equal(text(await take(ordered.consume({ max_messages: 2 }), 5)), "12345");
  await manager.consumers.add("S", { durable_name: "push", deliver_subject: "d", filter_subject: "s.1" });
  assert.equal(text(await take((await js.consumers.getPushConsumer("S", "push")).consume(), 3)), "135");
  assert.equal(text(await take(manager.direct.getBatch("S", { seq: 2, batch: 3 }))), "234");
  assert.equal(text(await take(manager.direct.getLastMessagesFor("S", { multi_last: ["s.*"] }))), "45");
  assert.equal((await manager.streams.purge("S", { filter: "s.0" })).purged, 2);
  assert.equal((await manager.streams.update("S", { max_msgs: 1 })).state.first_seq, 5);
  const ended = assert.rejects(pull.next(), /consumer deleted/);
  // nats-server never answers a pull that arrives while the consumer is being deleted.
  while ((await pull.info()).num_waiting === 0);
  await Promise.all([ended, pull.delete()]);
  await manager.streams.delete("S");
  assert.deepEqual(await take(manager.streams.names()), []);
}

async function bucket(client) {
  const kv = await new (load("kv").Kvm)(client).create("B", { history: 3, markerTTL: 1000, replicas });
  assert.equal(await kv.create("a", "1"), 1);
  await assert.rejects(kv.create("a", "x"), /wrong last sequence/);
  for (const n of [2, 3, 4]) assert.equal(await kv.update("a", `${n}`, n - 1), n);
  await assert.rejects(kv.update("a", "x", 1), /wrong last sequence: 4/);
  assert.equal(text(await take(kv.history({ key: "a" }))), "234");
  assert.equal((await kv.get("a", { revision: 3 })).string(), "3");
  assert.deepEqual(await take(kv.keys()), ["a"]);
  const watch = await kv.watch();
  await kv.delete("a");
  await kv.create("brief", "x", "1s");
  const changes = (await take(watch, 4)).map((entry) => `${entry.operation} ${entry.key}`);
  assert.deepEqual(changes, ["PUT a", "DEL a", "PUT brief", "PURGE brief"]);
  await kv.purge("a");
  assert.equal((await take(kv.history({ key: "a" }))).length, 1);
  assert.ok(await kv.destroy());
}

async function objects(client) {
  const store = await new (load("obj").Objm)(client).create("O", { replicas });
  const data = randomBytes(3_000_000);
  await store.link("link", await store.putBlob({ name: "large" }, data));
  assert.ok(data.equals(await store.getBlob("link")));
  assert.deepEqual((await store.list()).map((info) => info.name), ["large", "link"]);
  await store.delete("large");
  assert.equal(await store.getBlob("large"), null);
  const status = await store.seal();
  assert.ok(status.sealed && status.size < 2000);
  assert.ok(await store.destroy());
}

async function main() {
  const client = await load("transport-node").connect({ servers: process.argv[2], reconnect: false });
  for (const flow of [streams, bucket, objects]) {
    const limit = setTimeout(() => assert.fail(`${flow.name} does not end`), 30_000);
    await flow(client);
    clearTimeout(limit);
  }
  process.exit(0);
}

main();
