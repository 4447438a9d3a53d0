// Uses the live page as an operator does. live_page.rs runs this in a network namespace.

const assert = require("node:assert/strict");
const { spawn } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const net = require("node:net");
const { setTimeout: sleep } = require("node:timers/promises");
const { connect } = require("@nats-io/transport-node");
const { chromium } = require("playwright-core");

const [program, executablePath] = process.argv.slice(2);
const ADMIN = "http://127.0.0.1:9090";
const TOKEN = "0123456789abcdef0123456789abcdef";
const MARKUP = "<img/src=x/onerror=alert(1)>";
const timeout = 60000;
const FLAGS = `--admin=0.0.0.0:9090 --admin-reader-token-file=token --shards=2 --wait=efficient --log=error
  --streams-directory=data --send-stall-time-max=10m`;

async function start() {
  const server = spawn(program, FLAGS.split(/\s+/), { stdio: "inherit" });
  process.on("exit", () => server.kill("SIGKILL"));
  while (!(await fetch(`${ADMIN}/readyz`).catch(() => ({}))).ok) {
    assert.equal(server.exitCode, null);
    await sleep(50);
  }
  return server;
}

const see = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

async function signIn(page) {
  for (const path of ["overview", "overview/connections", "live/"]) {
    assert.equal((await fetch(`${ADMIN}/${path}`)).status, 401);
  }
  await page.goto(`${ADMIN}/live`);
  for (const [token, result] of [["wrong", "did not accept"], [TOKEN, "No client is connected"]]) {
    await page.fill("#token", token);
    await page.keyboard.press("Enter");
    await see(page, "p", result);
  }
}

async function plantProblems() {
  const bus = await connect({ servers: "127.0.0.1:4222", name: "shop", reconnect: false, timeout });
  const ask = (subject, body) => bus.request(subject, JSON.stringify(body), { timeout });
  await ask("$JS.API.STREAM.CREATE.ORDERS", { name: "ORDERS", subjects: [`orders.${MARKUP}`] });
  const register = (_, load) => ask("$REG.register", { name: MARKUP, load, healthy: load !== 7 });
  await Promise.all(Array.from({ length: 300 }, register));
  bus.subscribe("jobs.*", { queue: "workers;ack", callback: (_, job) => job.respond("+TERM") });
  for (let count = 0; count < 300; count++) bus.publish(`jobs.${MARKUP}`);
  bus.subscribe("scans", { queue: `${MARKUP};ack;inflight=1;wait=100ms;max=100`, callback: () => {} });
  for (let count = 0; count < 500; count++) bus.publish("scans");
  const traffic = setInterval(() => bus.publish(`ticks.${MARKUP}`), 10);
  const slow = net.connect(4222, "127.0.0.1");
  slow.write(`CONNECT {"name":"${MARKUP}\u202e\u{e0041}","verbose":false}\r\nSUB prices 1\r\n`);
  slow.write(`PUB prices 100000\r\n${" ".repeat(100000)}\r\n`.repeat(200));
  return () => {
    clearInterval(traffic);
    slow.destroy();
    return bus.close();
  };
}

async function findProblems(page) {
  await see(page, "tr.alert:first-child", `${MARKUP}\\u{202e}\\u{e0041}`);
  await see(page, "#figures div:first-child strong", /[1-9]/);
  await see(page, "tr:has-text('shop') td:nth-child(4)", /[1-9]/);
  await page.keyboard.type("/SHOP");
  await see(page, "#count", "1 of 1");
  for (const [tab, text] of [
    ["Subjects", `ticks.${MARKUP}`],
    ["Streams", `orders.${MARKUP}`],
    ["Queues", `${MARKUP}stuck: breakers open`],
    ["Dead letters", `jobs.${MARKUP}rejected300`],
    ["Agents", `${MARKUP}unhealthy7`],
  ]) {
    await page.click(`nav >> text=${tab}`);
    await see(page, "#rows tr", text);
    assert.equal(await page.locator("img").count(), 0);
  }
  await see(page, "#count", "200 of 300");
  await page.click("th >> text=Load");
  await page.reload();
  await see(page, "#rows tr:first-child", `${MARKUP}ok0`);
  await page.click("#hints >> text=Show connections");
  await see(page, "tr.alert", "prices");
}

async function main() {
  fs.writeFileSync("token", TOKEN, { mode: 0o600 });
  const server = await start();
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--no-proxy-server"] });
  const [page, faults] = [await browser.newPage(), []];
  page.setDefaultTimeout(timeout);
  page.on("pageerror", (error) => faults.push(error));
  page.on("console", (line) => /Security Policy|attribute/.test(line.text()) && faults.push(line.text()));
  page.on("request", (request) => request.url().startsWith(ADMIN) || faults.push(request.url()));
  await signIn(page);
  const disconnect = await plantProblems();
  await findProblems(page);
  await disconnect();
  server.kill();
  await once(server, "exit");
  await see(page, "#status", "unreachable");
  await start();
  await see(page, "main:not(.stale) #empty", "No client is connected");
  assert.deepEqual(faults, []);
  await browser.close();
}

main().then(() => process.exit(0));
