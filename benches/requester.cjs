// One end of the round trips of round_trips.py, with nats.js. requester.py describes the arguments and the lines.

/* global Buffer, console, performance, process */

const assert = require("node:assert");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { connect } = require("@nats-io/transport-node");

const SUBJECT = "echo";

async function main(role, address) {
  const client = await connect({ servers: address, reconnect: false });
  if (role === "respond") {
    client.subscribe(SUBJECT, { callback: (_, request) => request.respond(request.data) });
    await client.flush();
    console.log("ready");
    return;
  }
  for await (const line of createInterface({ input: process.stdin })) {
    const [size, pause, seconds] = line.split(" ").map(Number);
    const payload = Buffer.alloc(size, "x");
    const trips = [];
    const end = performance.now() + 1000 * seconds;
    for (let began = performance.now(); began < end; began = performance.now()) {
      const reply = await client.request(SUBJECT, payload, { timeout: 10_000 });
      trips.push(1000 * (performance.now() - began));
      assert(payload.equals(reply.data));
      if (pause) await sleep(1000 * pause);
    }
    console.log(trips.join(" "));
  }
  await client.close();
}

main(...process.argv.slice(2));
