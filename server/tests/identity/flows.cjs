// The client of npm against the server at the address given, with the files that clients.rs has written.

const assert = require("node:assert/strict");
const { readFileSync } = require("node:fs");
const { setTimeout: after } = require("node:timers/promises");
const nats = require(`${process.env.RINGBOLT_NODE_MODULES}/@nats-io/transport-node`);

const connect = (options) => nats.connect({ servers: process.argv[2], reconnect: false, ...options });
const by = (name) => connect({ authenticator: nats.credsAuthenticator(readFileSync(`${name}.creds`)) });
const endsWithin = (client, millis) => Promise.race([client.closed().then(() => true), after(millis, false)]);

async function main() {
  const [brief, system] = [await by("brief"), await by("sys")];
  await assert.rejects(by("new"), /Authorization Violation/);
  for (const [name, update] of [["old", "rotated.jwt"], ["new", "revoked.jwt"]]) {
    const client = await by(name);
    client.subscribe("a", { callback: (_, message) => message.respond("x") });
    assert.equal((await client.request("a", "", { timeout: 5000 })).string(), "x");
    system.publish("$SYS.REQ.CLAIMS.UPDATE", readFileSync(update));
    assert.ok(await endsWithin(client, 30000));
    await assert.rejects(by(name), /Authorization Violation/);
  }
  const client = await connect({ user: "ann", pass: "right" });
  assert.equal((await client.request("$SYS.REQ.USER.INFO", "", { timeout: 5000 })).json().data.user, "Ann");
  await assert.rejects(connect({ user: "ann", pass: "wrong" }), /Authorization Violation/);
  assert.ok(await endsWithin(brief, 30000));
  assert.match(`${await brief.closed()}`, /Expired/);
  process.exit(0);
}

console.log("ready");
process.stdin.on("end", main).resume();
