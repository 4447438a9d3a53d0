// The manual's examples in Bun and in Chromium.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import type { AddressInfo } from "node:net";
import { examplesOf } from "./support/examples.js";
import { Program, setting } from "./support/processes.js";
import { freeAddress, Server, start } from "./support/servers.js";
import { eventually, test } from "./support/waiting.js";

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
    writeFileSync("in-bun.ts", source);
    const program = new Program(t, "bun", ["--no-install", "in-bun.ts"]);
    if (source.includes("SIGINT")) {
      await eventually(() => program.stdout || program.hasEnded);
      program.child.kill("SIGINT");
    }
    assert.equal(await program.output(), output, source);
  }
});

test("a page in Chromium submits a task and gets its result", async (t) => {
  const tools = setting("RINGBOLT_NODE_MODULES");
  const address = await freeAddress();
  const { bus } = await start(t, [
    "--streams-directory=data",
    `--websocket=${address}`,
    "--websocket-origins=*",
  ]);
  await bus.tasks.work("shout", (job) => job.string().toUpperCase());
  const { source, output } = examplesOf("docs/guides/browser.md", address)[0] ?? assert.fail();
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
  let printed = "";
  for (const name of ["console", "pageerror"] as const) {
    page.on(name, (event) => (printed += `${"text" in event ? event.text() : event.message}\n`));
  }
  await page.goto(`http://127.0.0.1:${(site.address() as AddressInfo).port}/`);
  await eventually(() => printed);
  assert.equal(printed, output);
});
