// A subscription with a bounded queue, for one reader.

import type { Msg, Subscription } from "@nats-io/nats-core";
import type { Connection, Subscriber } from "./connection.js";
import { RingboltError } from "./errors.js";
import { after, type Limit } from "./time.js";

const MESSAGES_MAX = 16_384;
const BYTES_MAX = 64 << 20;

export class Mailbox {
  /** How many of the oldest messages were dropped because the queue was full. The reader may reset it. */
  dropped = 0;
  isClosed = false;
  readonly #messages: Msg[] = [];
  #bytes = 0;
  #subscription: Subscription | undefined;
  #failure: Error | undefined;
  #wake: (() => void) | undefined;

  constructor(
    readonly connection: Connection,
    readonly subject: string,
  ) {}

  open(): this {
    this.#subscription = this.connection.subscribe(this.#subscriber());
    return this;
  }

  async openConfirmed(limit: Limit): Promise<void> {
    this.#subscription = await this.connection.subscribeConfirmed(this.#subscriber(), limit);
    if (this.isClosed) this.close();
  }

  /** Unsubscribes. The reader still gets the queued messages, and then the failure, if there is one. */
  close(failure?: Error): void {
    if (!this.isClosed) this.#failure = failure;
    this.isClosed = true;
    this.#subscription?.unsubscribe();
    this.#subscription = undefined;
    this.#wake?.();
  }

  /** Makes a pending `next` return. */
  interrupt(): void {
    this.#wake?.();
  }

  clear(): void {
    this.#messages.length = 0;
    this.#bytes = 0;
  }

  take(): Msg | undefined {
    const message = this.#messages.shift();
    this.#bytes -= message?.data.length ?? 0;
    return message;
  }

  /** The next message. Undefined after `patience` milliseconds, after a reconnect, and once closed. */
  async next(limit: Limit, patience = Infinity): Promise<Msg | undefined> {
    if (this.#messages.length === 0 && !this.isClosed) {
      await this.connection.wait(
        `a message on ${this.subject}`,
        limit,
        ({ resolve }) => {
          this.#wake = () => resolve(undefined);
          return after(patience, this.#wake);
        },
        (event, { resolve }) => {
          if (event === "connected") resolve(undefined);
        },
      );
      this.#wake = undefined;
    }
    if (this.#messages.length === 0 && this.#failure) throw this.#failure;
    return this.take();
  }

  /** Yields every message until the mailbox closes, and fails if any was dropped. */
  async *all(limit: Limit): AsyncGenerator<Msg> {
    for (;;) {
      const message = await this.next(limit);
      if (this.dropped > 0) {
        const text = `the reader of ${this.subject} was too slow, and missed ${this.dropped} messages`;
        throw new RingboltError("slow_consumer", text);
      }
      if (message) yield message;
      else if (this.isClosed) return;
    }
  }

  #subscriber(): Subscriber {
    const receive = (message: Msg): void => {
      while (this.#messages.length >= MESSAGES_MAX || this.#bytes >= BYTES_MAX) {
        this.take();
        this.dropped++;
      }
      this.#messages.push(message);
      this.#bytes += message.data.length;
      this.#wake?.();
    };
    return { subject: this.subject, receive, fail: (error) => this.close(error) };
  }
}
