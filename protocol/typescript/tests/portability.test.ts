// The installed package depends on no operating system.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";

const ROOT = "node_modules/ringbolt";

void test("the package installs on any system, and reaches the host only through nats.js", () => {
  const manifest = JSON.parse(readFileSync(`${ROOT}/package.json`, "utf8")) as object;
  for (const key of ["os", "cpu", "libc", "bin", "scripts", "dependencies", "optionalDependencies"]) {
    assert.ok(!(key in manifest), key);
  }
  const files = readdirSync(`${ROOT}/dist`, { recursive: true, encoding: "utf8" });
  const packages = new Set<string | undefined>();
  for (const file of files.filter((name) => name.includes("."))) {
    // Other file systems ignore case, and forbid some characters.
    assert.match(file, /^[a-z/-]+\.(js|d\.ts|json)$/);
    const source = readFileSync(`${ROOT}/dist/${file}`, "utf8");
    assert.doesNotMatch(
      source,
      /\b(process|Buffer|Bun|Deno)\??\.\w|\brequire\("node:|\/(proc|dev|sys)\//,
      file,
    );
    for (const [, name] of source.matchAll(/(?:\bfrom |\bimport |\bimport\(|= require\()"([^."][^"]*)"/g)) {
      packages.add(name);
    }
  }
  assert.deepEqual([...packages], ["@nats-io/nats-core"]);
});
