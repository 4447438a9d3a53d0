// The examples of the manual pass a strict type check and print what the manual shows.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { examplesOf } from "./support/examples.js";
import { Program, setting } from "./support/processes.js";
import { Server, start } from "./support/servers.js";
import { test } from "./support/waiting.js";

test("examples are well typed, print their output and exit", async (t) => {
  const server = await Server.start(t);
  const pages = ["docs/guides/typescript.md", "protocol/typescript/README.md"];
  const examples = pages.flatMap((page) => examplesOf(page, server.nats));
  const vector = readFileSync(
    `${setting("RINGBOLT_CHECKOUT")}/protocol/messages/tests/fixtures/v1.json`,
    "utf8",
  );
  examples.push({ source: `export const batch: import("ringbolt").TypedMessage = ${vector};`, output: "" });
  const files = examples.map(({ source }, index) => {
    writeFileSync(`example-${index}.ts`, source);
    return `example-${index}.ts`;
  });
  const flags = "--strict --target es2022 --module nodenext --types node --lib es2022 --skipLibCheck";
  await new Program(t, "tsc", [...flags.split(" "), ...files]).output();

  for (const [index, { source, output }] of examples.entries()) {
    // The browser's example runs in runtimes.ts.
    if (source.includes("wsconnect")) continue;
    const program = new Program(t, process.execPath, [`example-${index}.js`]);
    assert.equal(await program.output(), output, source);
    assert.equal(program.stderr, "", source);
  }
});

test("the package has the version of the server", async (t) => {
  const { nc } = await start(t);
  const manifest = JSON.parse(readFileSync("node_modules/ringbolt/package.json", "utf8")) as {
    version: string;
  };
  assert.equal(manifest.version, (nc.info as { ringbolt?: string }).ringbolt?.replace("+demo", ""));
});
