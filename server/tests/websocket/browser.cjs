// ringbolt.js, the demo page and the NATS client of npm in headless Chromium, over ws:// and wss://.
//
//   NODE_PATH=<node_modules> node browser.cjs <ringbolt-server> <chromium>
//
// Needs playwright-core, esbuild and @nats-io/nats-core.
"use strict";

const assert = require("node:assert/strict");
const { execFileSync, spawn } = require("node:child_process");
const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const { nkeys } = require("@nats-io/nats-core");
const esbuild = require("esbuild");
const { chromium } = require("playwright-core");

const PATIENCE = 60000;
const [program, executablePath] = process.argv.slice(2);
assert.ok(executablePath, "usage: node browser.cjs <ringbolt-server> <chromium>");
const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("RINGBOLT_")));
const directory = fs.mkdtempSync(path.join(os.tmpdir(), "ringbolt-browser-"));
const children = [];
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
  fs.rmSync(directory, { recursive: true, force: true });
});
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => process.exit(1));

async function step(name, run) {
  const timer = setTimeout(() => assert.fail(`${name}: no end in ${PATIENCE} ms`), PATIENCE);
  console.log(name);
  return run().finally(() => clearTimeout(timer));
}

async function startServer(scheme, more) {
  const ports = path.join(directory, `ports-${children.length}.json`);
  const settings = {
    shards: 1, wait: "efficient", log: "warn", admin: "off", "ports-file": ports,
    native: "127.0.0.1:0", nats: "127.0.0.1:0", websocket: "127.0.0.1:0",
    "websocket-demo": "yes", "websocket-compression": "yes",
    "websocket-handshake-timeout": "60s", "hello-timeout": "60s", ...more,
  };
  if (scheme === "wss") {
    settings["tls-cert-file"] = path.join(directory, "certs", "server.pem");
    settings["tls-key-file"] = path.join(directory, "certs", "server-key.pem");
    settings["tls-timeout"] = "60s";
  }
  const flags = Object.entries(settings).flatMap(([name, value]) => [`--${name}`, `${value}`]);
  const child = spawn(program, flags, { env, stdio: ["ignore", "ignore", "inherit"] });
  children.push(child);
  while (!fs.existsSync(ports) || !fs.readFileSync(ports, "utf8").includes("}")) {
    assert.equal(child.exitCode ?? child.signalCode, null, "the server has ended");
    await sleep(10);
  }
  return { child, url: `${scheme}://${JSON.parse(fs.readFileSync(ports, "utf8")).websocket}` };
}

// Runs in the page, and gives the checks their globals.
async function prepare(globals) {
  const { connect } = await import("/ringbolt.js");
  const [sockets, clients] = [[], []];
  Object.assign(globalThis, globals, {
    sockets,
    clients,
    WebSocket: class extends WebSocket {
      sent = [];
      constructor(...given) {
        super(...given);
        sockets.push(this);
      }
      send(bytes) {
        this.sent.push(bytes);
        super.send(bytes);
      }
    },
    async join(options) {
      const events = [];
      const onStatus = (status) => events.push(status);
      const client = await connect({ servers: [first], timeout: PATIENCE, onStatus, ...options });
      clients.push(client);
      return Object.assign(client, { events, socket: sockets.at(-1) });
    },
    async collect(client, pattern, options) {
      const taken = [];
      await client.subscribe(pattern, (message) => taken.push(message), options).ready;
      return taken;
    },
    same(...both) {
      const [got, wanted] = both.map((value) => JSON.stringify(value));
      if (got !== wanted) throw new Error(`got ${got}, wanted ${wanted}`);
    },
    async fails(code, run) {
      const outcome = await (async () => run())().then(() => "success", (error) => error.code ?? `${error}`);
      if (outcome !== code) throw new Error(`${run}: got ${outcome}, wanted ${code}`);
    },
    async until(holds) {
      while (!holds()) await new Promise((resolve) => setTimeout(resolve, 5));
    },
    texts: (messages) => messages.map((message) => message.text()),
    errors: (client) => client.events.filter(({ type }) => type === "error").map(({ error }) => error.code),
    noise: (length) => new Uint8Array(length).map(() => Math.random() * 256),
    equalBytes: (one, two) => one.length === two.length && one.every((byte, place) => byte === two[place]),
  });
}

// They run in the page, in this order. The last one kills the servers.
const checks = [
  async function negotiation() {
    const { socket, server } = await join();
    same([socket.protocol, server.url, server.name], ["ringbolt", first, "ringbolt"]);
    same(socket.extensions.split(";")[0], "permessage-deflate");
  },

  async function patternsOrderAndCoalescing() {
    const client = await join({ pingInterval: PATIENCE });
    const [all, some, one] = await Promise.all(["a.>", "a.*.é", "a.b"].map((text) => collect(client, text)));
    const numbers = Array.from({ length: 1000 }, (_, number) => `${number}`);
    const before = client.socket.sent.length;
    for (const number of numbers) client.publish("a.b.é", number);
    client.publish("a.b");
    await client.flush();
    same(client.socket.sent.length - before, 1);
    same([all.length, texts(some), texts(one)], [1001, numbers, [""]]);
    same([some[0].subject, one[0].subject], ["a.b.é", "a.b"]);
  },

  async function payloads() {
    const client = await join();
    const taken = await collect(client, "a");
    const largest = new Uint8Array(client.server.payloadBytesMax).fill(7);
    const sent = [noise(200000), noise(100).subarray(10, 20), noise(4096).buffer, largest, largest, largest];
    for (const payload of sent) client.publish("a", payload);
    await until(() => taken.length === sent.length);
    sent.forEach((payload, place) => same(equalBytes(taken[place].data, new Uint8Array(payload)), true));
  },

  async function headersLanesAndReply() {
    const client = await join();
    const taken = await collect(client, "a");
    const headers = { Trace: "é: 7".repeat(50), Many: ["1", "2"], ["__proto__"]: "x" };
    for (const lane of ["critical", "high", "normal", "low", "background"]) {
      client.publish("a", "body", { headers, lane, reply: "b" });
      await client.flush();
      const message = taken.pop();
      same([message.headers, message.lane, message.reply, message.text()], [headers, lane, "b", "body"]);
    }
  },

  async function queueGroupsAndUnsubscribe() {
    const client = await join();
    const [one, two] = await Promise.all([1, 2].map(() => collect(client, "a", { queue: "workers" })));
    let calls = 0;
    const once = client.subscribe("*", () => {
      calls++;
      once.unsubscribe();
    });
    for (let number = 0; number < 200; number++) client.publish("a");
    await client.flush();
    same([one.length + two.length, one.length > 0, two.length > 0, calls], [200, true, true, 1]);
    await fails("NoResponders", () => client.request("b"));
  },

  async function requestsAndClose() {
    const [client, responder] = [await join(), await join()];
    await responder.subscribe("echo", ({ respond, data, headers }) => respond(data, { headers })).ready;
    const silent = await collect(responder, "silent");
    const options = { lane: "high", headers: { A: "b" } };
    const replies = await Promise.all(["1", "2"].map((text) => client.request("echo", text, options)));
    same([texts(replies), replies[0].lane, replies[0].headers], [["1", "2"], "high", { A: "b" }]);
    await fails("NoResponders", () => client.request("nobody"));
    await fails("Timeout", () => client.request("silent", "late", { timeout: 20 }));
    await Promise.all([fails("Closed", () => client.request("silent", "last")), client.close()]);
    await until(() => texts(silent).includes("last"));
    await fails("Closed", () => client.publish("a"));
    same(client.events.map(({ type }) => type), ["connected", "closed"]);
  },

  async function badInputAndRefusals() {
    const client = await join({ bufferBytesMax: 1000 });
    for (const subject of ["", "a..b", "a b", "a.*", "é".repeat(128), `${"a.".repeat(32)}a`, 7]) {
      await fails("InvalidSubject", () => client.publish(subject));
    }
    for (const bad of [{ lane: "x" }, { lain: "low" }, { headers: { A: "\r\n" } }, { headers: new Map() }]) {
      await fails("InvalidArgument", () => client.publish("a", "", bad));
    }
    await fails("InvalidArgument", () => client.publish("a", {}));
    await fails("InvalidArgument", () => join({ servers: ["localhost"] }));
    await fails("InvalidPattern", () => collect(client, ">.a"));
    await fails("PayloadTooLarge", () => client.publish("a", "x".repeat(client.server.payloadBytesMax + 1)));
    client.publish("a", noise(600));
    await null; // It is in the WebSocket now, whose bufferedAmount does not fall within a task.
    await fails("BufferFull", () => client.publish("a", noise(600)));
    client.publish("$EVENTS.a");
    await fails("InvalidPattern", () => collect(client, "a", { queue: "q".repeat(65) }));
    await client.flush();
    same(errors(client), ["InvalidSubject", "InvalidPattern"]);
  },

  async function handlersThatThrow() {
    const client = await join();
    client.subscribe("a", () => JSON.parse("{"));
    client.subscribe("a", async () => JSON.parse("{"));
    const taken = await collect(client, "a");
    for (const text of ["1", "2"]) client.publish("a", text);
    await until(() => errors(client).length === 4 && taken.length === 2);
    same(errors(client), Array(4).fill("HandlerFailed"));
  },

  async function framesInSingleBytesAndBrokenOnes() {
    const client = await join();
    const read = client.socket.onmessage;
    client.socket.onmessage = ({ data }) => {
      for (let at = 0; at < data.byteLength; at++) read({ data: data.slice(at, at + 1) });
    };
    client.subscribe("echo", (message) => message.respond(message.data));
    same((await client.request("echo", "whole")).text(), "whole");
    read({ data: new ArrayBuffer(24) });
    await until(() => client.events.at(-1).type === "closed");
    same(client.events.at(-1).error.code, "ProtocolError");
  },

  async function natsClient() {
    const nats = await import("/nats.js");
    const [client, other] = [await join(), await nats.wsconnect({ servers: first, timeout: PATIENCE })];
    same(sockets.at(-1).extensions.split(";")[0], "permessage-deflate");
    const [here, there, large] = [await collect(client, "here"), [], noise(200000)];
    await client.subscribe("ask.here", (message) => message.respond(message.data)).ready;
    other.subscribe("there", { callback: (_, message) => there.push(message) });
    other.subscribe("ask.there", { callback: (_, message) => message.respond(message.data) });
    await other.flush();
    client.publish("there", "one", { lane: "high", headers: { Trace: "7" } });
    await until(() => there.length);
    same([there[0].string(), there[0].headers.get("Ringbolt-Priority")], ["one", "high"]);
    other.publish("here", "two", { headers: there[0].headers });
    await until(() => here.length);
    same([here[0].text(), here[0].lane, here[0].headers.Trace], ["two", "high", "7"]);
    same(equalBytes((await client.request("ask.there", large)).data, large), true);
    same(equalBytes((await other.request("ask.here", large, { timeout: PATIENCE })).data, large), true);
    await other.close();
  },

  async function credentials() {
    const by = (credentials) => join({ servers: [second], credentials });
    const client = await by({ user: "ann", password: "é" });
    await collect(client, "a");
    await fails("NotPermitted", () => collect(client, "b"));
    await fails("NotPermitted", () => client.request("a"));
    await by(async (challenge) => ({ nkey, signature: await sign([...challenge]) }));
    for (const wrong of [{ user: "ann" }, { nkey }, { pass: "é" }, { jwt: "x".repeat(20000) }]) {
      await fails("ConnectFailed", () => by(wrong));
    }
  },

  async function deadFirstAddress() {
    const dead = first.replace(/\d+$/, "2"); // No listener that asks for any free port gets this one.
    await fails("ConnectFailed", () => join({ servers: [dead] }));
    same((await join({ servers: [dead, first] })).server.url, first);
  },

  async function pingsBothWays() {
    const PONG = 13;
    const { socket } = await join({ servers: [second] });
    await until(() => socket.sent.some((bytes) => bytes[2] === PONG));
    const client = await join({ servers: [first, second], pingInterval: 50, reconnectDelay: 10 });
    await signal(first, "SIGSTOP");
    await until(() => client.server.url === second);
    await signal(first, "SIGCONT");
    same(client.events[1].error.message, `${first}: the server does not answer pings`);
  },

  async function fallbackAndBackoff() {
    const limits = { bufferBytesMax: 100000, reconnectDelay: 2, reconnectDelayMax: 8 };
    const client = await join({ servers: [first, second], ...limits });
    const taken = await collect(client, "a.*");
    const members = await Promise.all([1, 2].map(() => collect(client, "a.b", { queue: "workers" })));
    const gone = client.subscribe("gone", () => {});
    await collect(client, "silent");
    const cut = fails("Disconnected", () => client.request("silent"));
    await signal(second, "SIGSTOP");
    await signal(first, "SIGKILL");
    await cut;
    same(client.state, "reconnecting");
    gone.unsubscribe();
    client.subscribe("echo", (message) => message.respond(message.data));
    client.publish("a.b", noise(70000)); // Too large for the second server.
    client.publish("a.b", "kept");
    await fails("BufferFull", () => client.publish("a.b", noise(70000)));
    await fails("Timeout", () => client.request("a.b", "never sent", { timeout: 1 }));
    const waiting = client.request("echo", "waited");
    await signal(second, "SIGCONT");
    same([(await waiting).text(), client.server.url], ["waited", second]);
    await fails("NoResponders", () => client.request("gone"));
    same([texts(taken), texts(members.flat()), errors(client)], [["kept"], ["kept"], ["PayloadTooLarge"]]);
    const types = client.events.splice(0).map(({ type }) => type);
    same(types, ["connected", "disconnected", "reconnecting", "error", "connected"]);

    // The delays that are announced, not those that pass.
    const connected = performance.now();
    await until(() => performance.now() - connected > limits.reconnectDelayMax);
    Math.random = () => 0.5;
    await signal(second, "SIGTERM");
    await until(() => client.events.length >= 8);
    same(client.events.slice(1, 8).map(({ delay }) => delay), [1, 1, 2, 2, 4, 4, 4]);
    same(client.events.slice(1, 4).map(({ server }) => server), [first, second, first]);
  },
];

async function demoPage(page, url) {
  const complaints = [];
  page.on("console", (line) => line.type() === "error" && complaints.push(line.text()));
  const response = await page.goto(`${url.replace("ws", "http")}/demo`);
  assert.match(response.headers()["content-security-policy"], /default-src 'self'/);
  await page.locator("#state.connected", { hasText: url }).waitFor();
  for (const id of ["received", "bytes", "total", "p50", "p99"]) {
    await page.locator(`#${id}`, { hasText: /[1-9]/ }).waitFor();
  }
  // Axes are grey: only a line of figures is this blue.
  const hasLine = (canvas) => {
    const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
    return data.some((red, at) => at % 4 === 0 && data[at + 3] > 200 && data[at + 2] - red > 100);
  };
  for (const id of ["#throughput", "#latency"]) while (!(await page.$eval(id, hasLine))) await sleep(100);
  await page.click("#pause");
  assert.equal(await page.textContent("#pause"), "Resume");
  assert.deepEqual(complaints, []);
}

async function over(scheme, browser, natsBundle) {
  const [key, file] = [nkeys.createUser(), path.join(directory, "access.conf")];
  const nkey = key.getPublicKey();
  const users = `{user: guest}, {user: ann, pass: "é", permissions: { sub: a }}, {nkey: ${nkey}}`;
  fs.writeFileSync(file, `authorization { users: [${users}] }, no_auth_user: guest`);
  const fallback = {
    "access-file": file,
    "websocket-origins": "*", "payload-bytes-max": "64KiB",
    "ping-interval": "250ms", "ping-outstanding-max": 100,
  };
  const start = () => Promise.all([startServer(scheme), startServer(scheme, fallback)]);
  const servers = await step(`${scheme}: servers`, start);
  const [first, second] = servers.map(({ url }) => url);
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  page.setDefaultTimeout(PATIENCE);
  const uncaught = [];
  page.on("pageerror", (error) => uncaught.push(error));
  await step(`${scheme}: demoPage`, () => demoPage(page, first));

  // The policy of the demo page allows no second server, so the checks have a page that ignores it.
  const bench = await browser.newPage({ ignoreHTTPSErrors: true, bypassCSP: true });
  bench.on("pageerror", (error) => uncaught.push(error));
  await bench.route("**/nats.js", (to) => to.fulfill({ contentType: "text/javascript", body: natsBundle }));
  await bench.exposeFunction("signal", (to, name) => servers.find(({ url }) => url === to).child.kill(name));
  await bench.exposeFunction("sign", (bytes) => Buffer.from(key.sign(Buffer.from(bytes))).toString("base64"));
  await bench.goto(`${first.replace("ws", "http")}/demo.css`, { timeout: PATIENCE });
  await bench.evaluate(prepare, { first, second, nkey, PATIENCE });
  for (const check of checks) {
    await step(`${scheme}: ${check.name}`, async () => {
      await bench.evaluate(check);
      await bench.evaluate(() => Promise.all(clients.splice(0).map((client) => client.close())));
    });
  }
  await page.locator("#state", { hasText: "No connection" }).waitFor();
  assert.deepEqual(uncaught, []);
  await Promise.all([page.close(), bench.close()]);
}

async function main() {
  execFileSync(program, ["dev-certs", path.join(directory, "certs")], { env });
  const contents = `export { wsconnect } from ${JSON.stringify(require.resolve("@nats-io/nats-core"))};`;
  const stdin = { contents, resolveDir: directory };
  const built = await esbuild.build({ stdin, bundle: true, format: "esm", write: false });
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--no-proxy-server"] });
  try {
    for (const scheme of ["ws", "wss"]) await over(scheme, browser, built.outputFiles[0].text);
  } finally {
    await browser.close();
  }
  console.log("passed");
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
