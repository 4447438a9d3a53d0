// The package in CommonJS programs, in two copies, and on a connection with TLS.

import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { types } from "node:util";
import * as imported from "ringbolt";
import { newDirectory, Program, setting } from "./support/processes.js";
import { Server, start } from "./support/servers.js";
import { test } from "./support/waiting.js";

const required = createRequire(import.meta.url)("ringbolt") as typeof imported;

test("a program compiled to CommonJS finds the package and its types", async (t) => {
  // Jest and older versions of Node.js cannot require an ES module.
  assert.ok(!types.isModuleNamespaceObject(required));
  mkdirSync("commonjs", { recursive: true });
  writeFileSync("commonjs/package.json", "{}");
  writeFileSync(
    "commonjs/program.ts",
    `import { Reject } from "ringbolt";
    import { fakeJob } from "ringbolt/testing";
    void fakeJob("a", () => Promise.reject(new Reject("no"))).run().then(({ type }) => console.log(type));`,
  );
  // Before TypeScript 6, `--module commonjs` implies the first of these.
  for (const modules of ["commonjs --moduleResolution node10 --ignoreDeprecations 6.0", "node16"]) {
    const flags = `--strict --target es2022 --types node --lib es2022 --skipLibCheck --module ${modules}`;
    await new Program(t, "tsc", [...flags.split(" "), "commonjs/program.ts"]).output();
    assert.equal(await new Program(t, process.execPath, ["commonjs/program.js"]).output(), "rejected\n");
  }
});

test("the errors of a second copy of the package have their effect", async (t) => {
  const { bus, errors } = await start(t);
  assert.notEqual(required.Reject, imported.Reject);
  class NoCredit extends required.Reject {
    override name = "NoCredit";
  }
  const thrown = [
    new required.RateLimited(1),
    new required.Retry("busy", { delay: 1 }),
    new NoCredit("none"),
  ];
  const backoff = { min: 3_600_000, max: 3_600_000 };
  await bus.tasks.work("a", () => Promise.reject(thrown.shift() ?? new Error()), { backoff });
  const task = await bus.tasks.submit("a");
  await assert.rejects(task.result({ timeout: 60_000 }), required.TaskFailedError);
  const failures = (await task.status()).errors.map(({ attempt, cause, error }) =>
    [attempt, cause, error].join(),
  );
  assert.deepEqual([failures, errors], [["1,failed,busy", "2,rejected,none"], []]);
  assert.ok(!(new imported.Reject() instanceof NoCredit));
  assert.ok(!(new required.Retry("", { delay: 1 }) instanceof imported.RateLimited));
  assert.ok(!(Object.assign(new Error(), { name: "Reject" }) instanceof imported.Reject));
});

test("a connection that takes addresses from the greeting before TLS is refused", async (t) => {
  const certs = newDirectory();
  await new Program(t, setting("RINGBOLT_SERVER_PROGRAM"), ["dev-certs", join(certs, "dev")]).output();
  const flags = [`--tls-cert-file=${certs}/dev/server.pem`, `--tls-key-file=${certs}/dev/server-key.pem`];
  const server = await Server.start(t, flags);
  const first = await Server.start(t, [...flags, "--tls-handshake-first=yes"]);
  const tls = { caFile: `${certs}/dev/ca.pem` };
  await start(t, []);
  await server.connect({ tls, ignoreClusterUpdates: true });
  await server.connect({ tls, reconnect: false });
  const { nc } = await first.connect({ tls: { ...tls, handshakeFirst: true } });
  // nats.js 3.5 ignores that greeting.
  const { version } = (nc as unknown as { protocol: { transport: { version: string } } }).protocol.transport;
  const connecting = server.connect({ tls });
  if (!/^3\.[34]\./.test(version)) await connecting;
  else await assert.rejects(connecting, { code: "invalid", message: /ignoreClusterUpdates/ });
});
