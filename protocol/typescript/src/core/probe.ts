// Finds out within seconds that a connection is dead, once there is a reason to doubt it.
//
// A NAT forgets the connection of a frozen process without telling either end, and the pings of nats.js take
// minutes to show that. So a request after a long silence, or one that times out, causes a ping with a short
// deadline. A connection with subscriptions keeps to the regular pings, because a reconnect would cost it
// messages and jobs whenever the server stalls.

import type { NatsConnection } from "@nats-io/nats-core";
import { hasCode } from "./errors.js";
import { ATTEMPT_TIME, ignore, type Limit, within } from "./time.js";

/** Only a timer could tell a freeze from idleness, and it would keep the process alive. */
const GAP_TIME = 10_000;
/** The ping's time is counted in such steps, so that a blocked event loop uses up only one. */
const STEP_TIME = 500;
/** The ping queues behind earlier data, which gets the time that it needs at this rate. */
const BYTES_PER_MILLI_MIN = 16;

/** What a probe uses of nats.js beyond its declared interface. */
interface Internals {
  options?: { reconnect?: boolean };
  protocol?: {
    subscriptions?: { size(): number; getMux(): unknown };
    transport?: { socket?: { bytesRead?: number } };
  };
}

/** Waits for a flush. It fails at the limit, or when the connection ends. */
type RoundTrip = (limit: Limit, flush: () => Promise<void>) => Promise<void>;

export class Probe {
  #answerTime = performance.now();
  #confirmedBytes = 0;
  #isRunning = false;

  constructor(
    readonly nc: NatsConnection,
    readonly roundTrip: RoundTrip,
  ) {}

  /** Call this before each request, once the inbox is subscribed. */
  onRequest(): void {
    if (performance.now() - this.#answerTime >= GAP_TIME) this.start();
  }

  /** The server has answered something that was sent when `outBytes` had this value. */
  onAnswer(sentBytes: number): void {
    this.#answerTime = performance.now();
    this.#confirmedBytes = Math.max(this.#confirmedBytes, sentBytes);
  }

  start(): void {
    if (this.#isRunning || !this.#mayReconnect()) return;
    this.#isRunning = true;
    // It fails only when the connection has ended by itself.
    void this.#run()
      .catch(ignore)
      .finally(() => (this.#isRunning = false));
  }

  async #run(): Promise<void> {
    const { outBytes } = this.nc.stats();
    const patience = ATTEMPT_TIME + (outBytes - this.#confirmedBytes) / BYTES_PER_MILLI_MIN;
    const pong = this.nc.flush();
    pong.catch(ignore);
    let silence = 0;
    while (silence + STEP_TIME <= patience) {
      const receivedBytes = this.#receivedBytes();
      try {
        await this.roundTrip(within(STEP_TIME), () => pong);
        this.onAnswer(outBytes);
        return;
      } catch (error) {
        if (!hasCode(error, "timeout")) throw error;
      }
      silence = this.#receivedBytes() === receivedBytes ? silence + STEP_TIME : 0;
    }
    if (this.#mayReconnect()) await this.nc.reconnect();
  }

  /** nats.js counts only whole messages, and a large one can take long. */
  #receivedBytes(): number {
    return (this.nc as Internals).protocol?.transport?.socket?.bytesRead ?? this.nc.stats().inBytes;
  }

  /** The program can subscribe on the connection too. The package and nats.js have one inbox each. */
  #mayReconnect(): boolean {
    const { options, protocol } = this.nc as Internals;
    const inboxes = protocol?.subscriptions?.getMux() ? 2 : 1;
    return options?.reconnect !== false && protocol?.subscriptions?.size() === inboxes;
  }
}
