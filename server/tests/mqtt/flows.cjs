// What applications do with MQTT.js. Takes the server's URL and a CA file.

const assert = require("node:assert/strict");
const { on, once } = require("node:events");
const { readFileSync } = require("node:fs");
const mqtt = require(`${process.env.RINGBOLT_NODE_MODULES}/mqtt`);

const [url, ca] = process.argv.slice(2);

async function connect(protocolVersion, options = {}) {
  const client = mqtt.connect(url, { protocolVersion, reconnectPeriod: 0, ca: readFileSync(ca), family: 4, ...options });
  const messages = on(client, "message");
  client.next = async () => (await messages.next()).value[2];
  [{ sessionPresent: client.hasSession }] = await once(client, "connect");
  return client;
}

async function check(version) {
  const top = `${url.split(":")[0]}${version}`;
  const session = { clientId: top, clean: false, properties: { sessionExpiryInterval: 600 } };
  const publisher = await connect(version, { autoAssignTopicAlias: version === 5 });
  let device = await connect(version, session);
  assert.equal(device.hasSession, false);
  assert.equal((await device.subscribeAsync(`${top}/in/#`, { qos: 2 }))[0].qos, 2);
  for (const qos of [0, 1, 2]) {
    const payload = Buffer.alloc(1 + 100_000 * qos, 0xff);
    await publisher.publishAsync(`${top}/in`, payload, { qos });
    const message = await device.next();
    assert.deepEqual([message.topic, message.qos, message.payload], [`${top}/in`, qos, payload]);
  }

  await publisher.publishAsync(`${top}/state`, "on", { qos: 1, retain: true });
  await device.subscribeAsync(`${top}/state`);
  const retained = await device.next();
  assert.deepEqual([`${retained.payload}`, retained.retain], ["on", true]);

  await device.endAsync();
  const numbers = [...Array(200).keys()];
  await Promise.all(numbers.map((number) => publisher.publishAsync(`${top}/in/${number % 5}`, `${number}`, { qos: 2 })));
  device = await connect(version, session);
  assert.equal(device.hasSession, true);
  for (const number of numbers) assert.equal(Number((await device.next()).payload), number);

  await publisher.subscribeAsync(`$share/g/${top}/will`, { qos: 1 });
  const doomed = await connect(version, { will: { topic: `${top}/will`, payload: "gone", qos: 1 } });
  doomed.stream.destroy();
  assert.equal(`${(await publisher.next()).payload}`, "gone");

  if (version === 5) {
    await publisher.subscribeAsync(`${top}/answers`);
    const properties = { responseTopic: `${top}/answers`, correlationData: Buffer.from([0, 1]), userProperties: { a: ["1", "2"] } };
    await publisher.publishAsync(`${top}/in`, "question", { qos: 1, properties });
    const { responseTopic, correlationData, userProperties } = (await device.next()).properties;
    assert.deepEqual(userProperties.a, ["1", "2"]);
    await device.publishAsync(responseTopic, "answer", { properties: { correlationData } });
    assert.deepEqual((await publisher.next()).properties.correlationData, Buffer.from([0, 1]));
  }
  console.log("passed", version);
}

setTimeout(() => assert.fail("timed out"), 60_000);
check(4).then(() => check(5)).then(() => process.exit(0));
