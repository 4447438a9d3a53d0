// Keeps what is published during a reconnect, which nats.js would drop.

import type { Connection, Outgoing } from "./connection.js";
import { type Reporter, RingboltError } from "./errors.js";
import { toBytes } from "./payload.js";

const BYTES_MAX = 8 << 20;
/** An estimate of the memory that an empty message takes. */
const OVERHEAD_BYTES = 128;

export class Outbox {
  readonly #messages: [Outgoing, string | undefined][] = [];
  #bytes = 0;

  constructor(
    readonly connection: Connection,
    readonly report: Reporter,
  ) {}

  publish(message: Outgoing, reply: string | undefined): void {
    const { connection } = this;
    if (connection.epoch !== undefined || connection.isClosing) {
      connection.publish(message, reply);
      return;
    }
    const data = new Uint8Array(toBytes(message.data));
    const text = [message.subject, reply, ...(message.headers ?? [])].join();
    const bytes = this.#bytes + OVERHEAD_BYTES + text.length + data.length;
    if (bytes > BYTES_MAX) {
      throw new RingboltError(
        "buffer_full",
        `no server is reachable, and at most ${BYTES_MAX} bytes can wait`,
      );
    }
    this.#bytes = bytes;
    if (this.#messages.push([{ ...message, data }, reply]) > 1) return;
    const stopListening = connection.listen((event) => {
      if (event !== "connected" && event !== "closed") return;
      stopListening();
      this.#send();
    });
  }

  #send(): void {
    const failures: unknown[] = [];
    this.#bytes = 0;
    for (const [message, reply] of this.#messages.splice(0)) {
      try {
        this.connection.publish(message, reply);
      } catch (error) {
        failures.push(error);
      }
    }
    if (failures.length > 0) this.report(`${failures.length} published messages were not sent`, failures[0]);
  }
}
