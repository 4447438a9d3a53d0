// Publishing, requests and gathered replies, and what a wait leaves behind.

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { connect, headers, MsgHdrsImpl } from "@nats-io/transport-node";
import { deadlineOf, priorityOf, ringbolt } from "ringbolt";
import { Program } from "./support/processes.js";
import { nextStatus, start } from "./support/servers.js";
import { aborted, collect, eventually, sleep, test } from "./support/waiting.js";

test("priority and deadline are added to a copy of the caller's headers", async (t) => {
  const { nc, bus } = await start(t);
  const received = collect(nc.subscribe("alerts"), 1);
  const own = headers();
  own.append("Trace", "1");
  own.append("Trace", "2");
  const deadline = new Date(Date.now() + 60_000);
  bus.publish("alerts", "expired", { deadline: -1000 });
  bus.publish("alerts", "full", { priority: "low", deadline, headers: own });
  const [message = assert.fail()] = await received;
  assert.deepEqual([message.string(), priorityOf(message), deadlineOf(message)], ["full", "low", deadline]);
  assert.deepEqual([message.headers?.values("Trace"), own.keys()], [["1", "2"], ["Trace"]]);
  for (const options of [
    { priority: "top" },
    { deadline: Date.now() },
    { deadline: new Date(NaN) },
    { lane: 1 },
  ]) {
    assert.throws(() => bus.publish("alerts", "", options as never), { code: "invalid" });
  }
});

test("a request's timeout is its deadline unless that is turned off", async (t) => {
  const { nc, bus } = await start(t);
  nc.subscribe("time", { callback: (_, call) => void call.respond(String(deadlineOf(call)?.getTime())) });
  // This is beyond the range of setTimeout.
  const timeout = 2 ** 32;
  const before = Date.now();
  const sent = (await bus.request("time", "", { timeout })).json<number>() - timeout;
  assert.ok(before <= sent && sent <= Date.now());
  assert.equal((await bus.request("time", "", { deadline: false })).string(), "undefined");
  await assert.rejects(bus.request("nobody"), { code: "no_responders" });
});

test("gather ends at its count or its timeout, without the marker", async (t) => {
  const { nc, bus } = await start(t);
  for (let count = 0; count < 3; count++) {
    nc.subscribe("stock", { callback: (_, call) => void call.respond("") });
  }
  const options = [
    { count: 2, timeout: Infinity },
    { count: 9, deadline: 2000, timeout: Infinity },
    { timeout: 2000 },
  ];
  const replies = await Promise.all(options.map((own) => collect(bus.gather("stock", "rope", own))));
  assert.deepEqual(
    replies.map(({ length }) => length),
    [2, 3, 3],
  );
  await assert.rejects(collect(bus.gather("nobody")), { code: "no_responders" });
});

test("a disconnect fails a sent request, and later messages wait for the server", async (t) => {
  const { server, nc, bus, errors } = await start(t);
  nc.subscribe("silent");
  const received = collect(nc.subscribe("news"), 2);
  const failed = assert.rejects(bus.request("silent", "", { timeout: Infinity }), { code: "disconnected" });
  await Promise.all([failed, server.kill()]);
  bus.publish("news", "a");
  bus.publish("news", "b");
  assert.throws(() => bus.publish("news", new Uint8Array(8 << 20)), { code: "buffer_full" });
  await server.start();
  assert.deepEqual(
    (await received).map((message) => message.string()),
    ["a", "b"],
  );

  await Promise.all([nextStatus(nc, "disconnect"), server.kill()]);
  bus.publish("news", "c");
  await nc.close();
  await eventually(() => errors[0]?.message.startsWith("1 published messages were not sent"));
});

test("a feed that is not read fails instead of growing", async (t) => {
  const { nc, bus } = await start(t);
  const letters = bus.deadLetters();
  await letters.ready;
  for (let count = 0; count < 17_000; count++) {
    bus.publish("nowhere", "", { headers: { "Ringbolt-Unroutable": "dead-letter" } });
  }
  await eventually(() => nc.stats().inMsgs > 16_384);
  await assert.rejects(collect(letters), { code: "slow_consumer" });
});

test("aborts, timeouts and close() leave no timer, subscription or listener", async (t) => {
  const { nc, bus, errors } = await start(t);
  nc.subscribe("silent");
  const task = await bus.tasks.submit("idle");
  const { subscriptions } = (nc as unknown as { protocol: { subscriptions: { size(): number } } }).protocol;
  const held = (): number[] => [
    subscriptions.size(),
    process.getActiveResourcesInfo().filter((kind) => kind === "Timeout").length,
  ];
  const before = held();
  const waits = (options: object): Promise<unknown>[] => [
    bus.request("silent", "", options),
    task.result(options),
    bus.queue("idle", { group: "idle", durable: true }).request(1, { ...options, deadline: false }),
    collect(task.progress(options)),
    collect(bus.agents.watch(options)),
    collect(bus.deadLetters(">", options)),
  ];
  for (const delay of [0, 200]) {
    const controller = new AbortController();
    const { signal } = controller;
    const pending = [...waits({ signal }), collect(bus.gather("silent", "", { signal }))];
    if (delay) await sleep(delay);
    controller.abort(new Error("enough"));
    await Promise.all(pending.map((wait) => assert.rejects(wait, /enough/)));
  }
  const { signal } = new AbortController();
  await Promise.all(waits({ timeout: 100, signal }).map((wait) => assert.rejects(wait, { code: "timeout" })));
  assert.deepEqual(getEventListeners(signal, "abort"), []);

  bus.deadLetters().close();
  const agent = await bus.agents.register({ name: "a", ttl: 60_000 }, () => "");
  const worker = await bus.tasks.work("idle", () => sleep(200));
  await task.result();
  await Promise.all([agent.close(), worker.close()]);
  await nc.flush();
  assert.deepEqual([held(), errors], [before, []]);
});

for (const end of ["close", "drain"] as const) {
  test(`nc.${end}() ends workers, feeds and waits`, async (t) => {
    const { nc, bus, errors } = await start(t);
    const worker = await bus.tasks.work("hold", (job) => aborted(job.signal));
    const agent = await bus.agents.register({ name: "a" }, () => "");
    const task = await bus.tasks.submit("hold");
    const failed = assert.rejects(task.result(), /closed|draining/);
    const letters = collect(bus.deadLetters());
    await eventually(async () => (await task.status()).state === "working");
    await nc[end]();
    await Promise.all([failed, worker.wait(), agent.close()]);
    assert.deepEqual([await letters, errors], [[], []]);
  });
}

test("a process exits after it closes its connection in the middle of a reconnect", async (t) => {
  const { server } = await start(t);
  const source = `
    import { connect } from "@nats-io/transport-node";
    import { ringbolt } from "ringbolt";
    const nc = await connect({ servers: "${server.nats}", reconnectTimeWait: 1 });
    ringbolt(nc);
    setTimeout(() => nc.reconnect());
    for await (const { type } of nc.status()) if (type === "reconnecting") break;
    await nc.close();`;
  const program = new Program(t, process.execPath, ["--input-type=module", "--eval", source]);
  await eventually(() => program.hasEnded);
  await program.output();
});

test("a header that nats.js cannot parse ends neither an agent nor a loop over dead letters", async (t) => {
  const { nc, bus } = await start(t);
  const options = { headers: new MsgHdrsImpl(), timeout: 20_000 };
  options.headers.headers.set("Größe", ["1"]);
  await bus.agents.register({ name: "a", caps: ["ping"] }, () => "pong");
  assert.equal((await nc.request("$REG.call.ping", "", options)).string(), "pong");
  const letters = bus.deadLetters();
  await bus.queue("jobs", { group: "g", durable: true, maxDeliveries: 1 }).work(() => undefined);
  nc.publish("jobs", "1", options);
  assert.equal((await collect(letters, 1))[0]?.subject, "jobs");
  await eventually(async () => (await collect(bus.storedDeadLetters()))[0]?.error?.includes("header name"));
});

test("a feed's timeout also ends a loop that always has a value waiting", async (t) => {
  const { bus } = await start(t);
  for (const name of ["a", "b"]) await bus.agents.register({ name }, () => "");
  const changes = bus.agents.watch({ timeout: 1000 })[Symbol.asyncIterator]();
  await assert.rejects(
    async () => {
      await changes.next();
      await sleep(1100);
      await changes.next();
    },
    { code: "timeout" },
  );
});

test("without reconnecting, a lost connection is a worker's error", async (t) => {
  const { server } = await start(t);
  const { nc, bus } = await server.connect({ reconnect: false });
  const worker = await bus.tasks.work("a", () => "");
  await nc.reconnect();
  await assert.rejects(worker.wait(), { code: "closed" });
});

test("a server that is too old is refused at the start and after a reconnect", async (t) => {
  let version = "0.10.0";
  const listener = createServer((socket) => {
    const greeting = { version: "2.12.0", headers: true, max_payload: 1024, ringbolt: version };
    socket.write(`INFO ${JSON.stringify(greeting)}\r\n`);
    socket
      .on("error", () => undefined)
      .on("data", (data) => data.includes("PING") && socket.write("PONG\r\n"));
  });
  await once(listener.listen(0, "127.0.0.1"), "listening");
  t.after(() => listener.close());
  const nc = await connect({
    servers: `127.0.0.1:${(listener.address() as AddressInfo).port}`,
    reconnectTimeWait: 1,
  });
  t.after(() => nc.close());
  const bus = ringbolt(nc);
  const message = /reports ringbolt 0\.5\.0; upgrade it to 0\.6\.0 or later/;
  const waiting = assert.rejects(bus.tasks.call("a"), { code: "closed", message });
  version = "0.5.0";
  await nc.reconnect();
  await waiting;
  assert.throws(() => bus.publish("a"), { code: "closed", message });
  assert.throws(() => ringbolt(nc), { code: "unsupported", message });
});
