// What the tests of the page's tasks share: a server, a connection to it, and the page that was opened last.

/* global process, fetch */

const assert = require("node:assert/strict");
const { spawn } = require("node:child_process");
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { connect, headers } = require("@nats-io/transport-node");
const { chromium } = require("playwright-core");

const [program, executablePath, pictures] = process.argv.slice(2);
const ADMIN = "http://127.0.0.1:9090";
const TOKEN = "0123456789abcdef0123456789abcdef";
const timeout = 60000;
// The errors of all pages.
const faults = [];
let bus;
let page;

async function start(...flags) {
  const always = ["--shards=2", "--wait=efficient", "--log=error", "--streams-directory=data"];
  fs.writeFileSync("token", TOKEN, { mode: 0o600 });
  const server = spawn(program, [...always, ...flags], { stdio: "inherit" });
  process.on("exit", () => server.kill("SIGKILL"));
  while (!(await fetch(`${ADMIN}/readyz`).catch(() => ({}))).ok) {
    assert.equal(server.exitCode, null);
    await sleep(50);
  }
  return server;
}

const launch = () => chromium.launch({ executablePath, args: ["--disable-gpu", "--no-proxy-server"] });
const connectBus = async () =>
  (bus = await connect({ servers: "127.0.0.1:4222", reconnect: false, timeout }));

async function openPage(browser, options) {
  page = await browser.newPage(options);
  page.setDefaultTimeout(timeout);
  page.on("pageerror", (error) => faults.push(error));
  page.on("console", (line) => /Security Policy/.test(line.text()) && faults.push(line.text()));
  return page;
}

const see = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
const work = (name, options) =>
  bus.subscribe(`$TASK.job.${name}`, { queue: `task-${name};ack;durable;task=gpu-1;slots=8`, ...options });

async function inspect(name) {
  assert.equal(await page.locator("img").count(), 0);
  if (pictures) await page.screenshot({ path: `${pictures}/${name}.png`, fullPage: true });
}

function block(options) {
  const all = headers();
  for (const [name, value] of Object.entries(options)) {
    all.set(name === "Ack" ? "Ringbolt-Ack" : `Task-${name}`, value);
  }
  return { headers: all, timeout };
}

async function ask(verb, options, payload = "") {
  const answer = await bus.request(`$TASKAPI.${verb}`, payload, block(options));
  assert.ok(!answer.headers?.code, answer.string());
  return answer;
}

// Answers a task's open question, as somebody else would.
async function answer(Id, text) {
  const { capability, waiting } = (await ask("get", { Id })).json();
  await ask(`signal.${capability}`, { Id, Question: waiting.question }, text);
}

async function confirm(button, outcome) {
  await page.click(`button:text-is("${button}")`);
  await page.click("#yes");
  await see("#outcome", outcome);
}

module.exports = {
  ADMIN, TOKEN, timeout, faults, start, launch, connectBus, openPage,
  see, work, inspect, block, ask, answer, confirm,
};
