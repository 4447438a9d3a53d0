// A link between a client and its server, which can be slow, held up or cut.

import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import type { Client, Server } from "./servers.js";

export class Link {
  sentBytes = 0;
  readonly #sockets: Socket[] = [];

  async connect(server: Server, bytesPerMilli = Infinity): Promise<Client> {
    const listener = createServer((near) => {
      const far = connect(Number(server.nats.split(":")[1]), "127.0.0.1");
      for (const socket of [near, far]) this.#sockets.push(socket.on("error", () => near.destroy()));
      far.pipe(near);
      near.on("data", (data) => {
        this.sentBytes += data.length;
        near.pause();
        setTimeout(() => far.write(data, () => near.resume()), data.length / bytesPerMilli);
      });
    });
    await once(listener.listen(0, "127.0.0.1"), "listening");
    server.scope.after(() => {
      listener.close();
      this.cut();
    });
    const { port } = listener.address() as AddressInfo;
    return server.connect({ servers: `127.0.0.1:${port}`, ignoreClusterUpdates: true });
  }

  /** Delivers nothing on the current connections until `release`, as a NAT that has forgotten them. */
  hold(): void {
    for (const socket of this.#sockets) socket.cork();
  }

  release(): void {
    for (const socket of this.#sockets) socket.uncork();
  }

  cut(): void {
    for (const socket of this.#sockets.splice(0)) socket.destroy();
  }
}
