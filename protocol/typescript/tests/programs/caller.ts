// caller.js SERVERS URL COUNT: so many workers, each with a connection, whose jobs call a mock provider.

import { join } from "../support/agent.js";

const [servers = "", url = "", count] = process.argv.slice(2);
// The first request of a process is slow, which would shift a call into the provider's next window.
await fetch(url, { method: "HEAD" });
for (let index = 0; index < Number(count); index++) {
  const bus = await join(servers);
  await bus.tasks.work("ask", async () => (await fetch(url)).text(), { timeout: Infinity });
}
console.log("ready");
