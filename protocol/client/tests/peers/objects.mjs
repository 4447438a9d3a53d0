// Exchanges objects with tests/client/objects.rs through nats.js. The argument is the server's address.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import process from "node:process";

const require = createRequire(`${process.env.RINGBOLT_NODE_MODULES}/`);
const { connect, headers } = require("@nats-io/transport-node");
const { jetstream } = require("@nats-io/jetstream");
const { Objm } = require("@nats-io/obj");

const data = Uint8Array.from({ length: 300_000 }, (_, index) => index % 251);
const connection = await connect({ servers: process.argv[2] });
const store = await new Objm(jetstream(connection, { timeout: 60_000 })).open("files");
for (const name of ["ours ???>", "link"]) {
  assert.deepEqual(await store.getBlob(name), data);
}
assert.equal((await store.info("ours ???>")).headers.get("Kind"), "test");
assert.equal((await store.list()).length, 2);
await store.delete("ours ???>");
const fields = headers();
fields.set("Kind", "test");
await store.putBlob({ name: "theirs ???>", description: "text", headers: fields }, data);
await store.putBlob({ name: "empty" }, new Uint8Array());
await connection.close();
