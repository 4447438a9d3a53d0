// The manual's examples in Bun and in Chromium.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import type { AddressInfo } from "node:net";
import { examplesOf } from "./support/examples.js";
import { Program, type Scope, setting } from "./support/processes.js";
import { freeAddress, Server, start } from "./support/servers.js";
import { eventually, Gate, test } from "./support/waiting.js";

/** What this test uses of playwright-core, which .ci/tools installs. */
interface Playwright {
  chromium: { launch(options: object): Promise<{ newPage(): Promise<Page>; close(): Promise<void> }> };
}

interface Page {
  goto(url: string): Promise<unknown>;
  on(event: "console" | "pageerror", listener: (event: Error | { text(): string }) => void): void;
}

test("the guide runs in Bun", async (t) => {
  const server = await Server.start(t);
  for (const { source, output } of examplesOf("docs/guides/typescript.md", server.nats)) {
    if (source.includes("wsconnect")) continue;
    writeFileSync("in-bun.ts", source);
    const program = new Program(t, "bun", ["--no-install", "in-bun.ts"]);
    assert.equal(await program.output(), output, source);
  }
});

/** Runs a module in Chromium, and returns the lines that it prints, as they come. */
async function openPage(t: Scope, source: string): Promise<string[]> {
  const tools = setting("RINGBOLT_NODE_MODULES");
  writeFileSync("page.ts", source);
  const script = await new Program(t, `${tools}/.bin/esbuild`, [
    "--bundle",
    "--format=esm",
    "page.ts",
  ]).output();
  const site = createServer((_, response) =>
    response.end(`<!doctype html><script type="module">${script}</script>`),
  );
  await once(site.listen(0, "127.0.0.1"), "listening");
  t.after(() => site.close());

  const { chromium } = createRequire(import.meta.url)(`${tools}/playwright-core`) as Playwright;
  const executablePath = (await new Program(t, "sh", ["-c", "command -v chromium"]).output()).trim();
  const browser = await chromium.launch({
    executablePath,
    args: ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server"],
  });
  t.after(() => browser.close());
  const page = await browser.newPage();
  const printed: string[] = [];
  for (const name of ["console", "pageerror"] as const) {
    page.on(name, (event) => printed.push("text" in event ? event.text() : event.message));
  }
  await page.goto(`http://127.0.0.1:${(site.address() as AddressInfo).port}/`);
  return printed;
}

function flagsFor(address: string): string[] {
  return ["--streams-directory=data", `--websocket=${address}`, "--websocket-origins=*"];
}

test("a page in Chromium submits a task and gets its result", async (t) => {
  const address = await freeAddress();
  const { bus } = await start(t, flagsFor(address));
  await bus.tasks.work("shout", (job) => job.string().toUpperCase());
  const examples = examplesOf("docs/guides/typescript.md", address);
  const { source, output } = examples.find(({ source }) => source.includes("wsconnect")) ?? assert.fail();
  const printed = await openPage(t, source);
  await eventually(() => printed.length);
  assert.deepEqual(printed, [output.trim()]);
});

test("a page in Chromium joins late, reconnects, reloads, and gets each chunk once", async (t) => {
  const address = await freeAddress();
  const { server, bus } = await start(t, flagsFor(address));
  const gate = new Gate();
  await bus.tasks.work("talk", async (job) => {
    const words = [["early", "reload", "also early"], ["missed", "ask"], ["approved"]][job.step - 1] ?? [];
    for (const word of words) void job.write(word);
    if (job.step < 3) return job.suspend("", { signal: "*" });
    await gate.passed;
    return "";
  });
  const task = await bus.tasks.submit("talk", "", { id: "story" });
  await task.wait({ until: "signal" });
  const printed = await openPage(
    t,
    `
    import { wsconnect } from "@nats-io/nats-core";
    import { ringbolt } from "ringbolt";
    const nc = await wsconnect({ servers: "ws://${address}", maxReconnectAttempts: -1 });
    const task = await ringbolt(nc).tasks.get("story");
    for await (const { type, text, cursor } of task.output({ cursor: sessionStorage.cursor })) {
      console.log(">" + (text ?? type));
      if (cursor) sessionStorage.cursor = cursor;
      if (text === "reload") await new Promise(() => location.reload());
      if (text === "ask") await task.signal();
    }
    console.log(">end");`,
  );
  await eventually(() => printed.includes(">also early"));

  // The second step runs while the server has no WebSocket listener.
  await server.kill();
  await server.start(["--streams-directory=data"]);
  await task.signal();
  await task.wait({ until: "signal" });
  await server.kill();
  await server.start();
  await eventually(() => printed.includes(">approved"));
  gate.open();
  await eventually(() => printed.includes(">end"));
  assert.equal(
    printed.filter((line) => line.startsWith(">")).join(""),
    ">start>early>reload>also early>start>missed>ask>start>approved>end",
  );
});
