// The NATS client of npm, by TCP and by WebSocket: who comes in, and what the others see. Run by main.rs, in a
// folder with their certificates: clients.cjs PORT WEBSOCKET_PORT GREETS
"use strict";

const fs = require("node:fs");
const modules = process.env.RINGBOLT_NODE_MODULES;
const { connect, wsconnect } = require(`${modules}/@nats-io/transport-node`);
const WebSocket = require(`${modules}/ws`);
const [port, websocketPort, greets] = process.argv.slice(2);
const common = { reconnect: false, timeout: 10_000 };

function tls({ ca = "ca", own, ...others }) {
  const read = (name) => fs.readFileSync(name, "utf8");
  return { ca: read(`${ca}.pem`), ...(own && { cert: read(`${own}.pem`), key: read(`${own}.key`) }), ...others };
}

const ways = {
  tcp: (kind) =>
    connect({ ...common, servers: `127.0.0.1:${port}`, tls: { ...tls(kind), handshakeFirst: greets === "later" } }),
  wss: (kind) =>
    wsconnect({
      ...common,
      servers: `wss://127.0.0.1:${websocketPort}`,
      wsFactory: async (url) => ({ socket: new WebSocket(url, tls(kind)), encrypted: true }),
    }),
};

// In TLS 1.3 a client is refused after it has begun to write: whether it reads the alert or finds the socket
// closed is chance. clients.py compares the alerts, with a client that says nothing.
function shown(error) {
  const stable = /Authorization Violation|unable to verify|does not match/.exec(error.message);
  return stable ? stable[0] : "out";
}

async function main() {
  const owners = [undefined, "ann", "bob", "eve", "old", "nobody"].map((own) => ({ own }));
  const others = [{ ca: "other-ca" }, { servername: "example.org" }, { maxVersion: "TLSv1.2" }];
  for (const kind of [...owners, ...others.map((other) => ({ own: "ann", ...other }))]) {
    for (const [name, way] of Object.entries(ways)) {
      const enter = async (client) => {
        await client.flush();
        const { tls_required, tls_available, auth_required } = client.info;
        await client.close();
        return `${JSON.stringify({ tls_required, tls_available, auth_required })} in`;
      };
      console.log(`npm ${name} ${JSON.stringify(kind)}: ${await way(kind).then(enter).catch(shown)}`);
    }
  }
  process.exit();
}

main();
