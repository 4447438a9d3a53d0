// Answers the calls of one agent. Those that find no free slot wait here, by priority.

import type { Msg } from "@nats-io/nats-core";
import type { Connection } from "../core/connection.js";
import { describe, Reject, type Reporter, RingboltError } from "../core/errors.js";
import { buildHeaders, deadlineOf, headersOf, PRIORITIES, priorityOf } from "../core/headers.js";
import { type Answer, toBytes } from "../core/payload.js";
import { after } from "../core/time.js";

/** Beyond either limit of the waiting calls, further ones fail with status 429. */
const WAITING_MAX = 16_384;
const WAITING_BYTES_MAX = 64 << 20;

export interface CallContext {
  capability: string;
  /** When the caller gives up. Pass it to further requests. */
  deadline: Date | undefined;
  /** Aborts at the deadline, and when the connection closes. */
  signal: AbortSignal;
}

export type CallHandler = (call: Msg, context: CallContext) => Answer | Promise<Answer>;

function sizeOf(call: Msg): number {
  let size = call.data.length;
  for (const [name, values] of headersOf(call) ?? []) size += name.length + values.join().length;
  return size;
}

export class Responder {
  readonly #running = new Set<Promise<void>>();
  /** The waiting calls, with the most urgent lane first. */
  readonly #lanes = new Map(PRIORITIES.map((priority) => [priority, new Array<Msg>()]));
  #waiting = 0;
  #waitingBytes = 0;

  constructor(
    readonly connection: Connection,
    readonly report: Reporter,
    readonly handler: CallHandler,
    readonly concurrency: number,
  ) {}

  receive(call: Msg): void {
    if (this.#waiting >= WAITING_MAX || this.#waitingBytes >= WAITING_BYTES_MAX) {
      this.#refuse(call, 429, `the agent is busy, and ${this.#waiting} calls wait`);
      return;
    }
    this.#lanes.get(priorityOf(call))?.push(call);
    this.#waiting++;
    this.#waitingBytes += sizeOf(call);
    this.#fillSlot();
  }

  async finish(): Promise<void> {
    while (this.#running.size > 0) await Promise.all(this.#running);
  }

  #fillSlot(): void {
    // After the close, nobody could get the answer.
    if (this.#running.size >= this.concurrency || this.connection.closure) return;
    const call = this.#take();
    if (!call) return;
    const running = this.#answer(call).finally(() => {
      this.#running.delete(running);
      this.#fillSlot();
    });
    this.#running.add(running);
  }

  /** The most urgent call whose deadline has not passed. */
  #take(): Msg | undefined {
    for (const lane of this.#lanes.values()) {
      for (let call = lane.shift(); call; call = lane.shift()) {
        this.#waiting--;
        this.#waitingBytes -= sizeOf(call);
        if ((deadlineOf(call)?.getTime() ?? Infinity) > Date.now()) return call;
      }
    }
    return undefined;
  }

  async #answer(call: Msg): Promise<void> {
    const { connection, handler } = this;
    const capability = call.subject.split(".").slice(3).join(".");
    const deadline = deadlineOf(call);
    const controller = new AbortController();
    const cancelTimer = after((deadline?.getTime() ?? Infinity) - Date.now(), () => {
      controller.abort(new RingboltError("canceled", "the call's deadline has passed"));
    });
    const stopListening = connection.listen((event) => {
      if (event !== "closed") return;
      cancelTimer();
      controller.abort(connection.closure);
    });
    try {
      const answer: unknown = await handler(call, { capability, deadline, signal: controller.signal });
      call.respond(toBytes(answer ?? ""));
    } catch (error) {
      if (!controller.signal.aborted && !(error instanceof Reject)) {
        this.report(`a call of ${JSON.stringify(capability)} failed`, error);
      }
      this.#refuse(call, error instanceof Reject ? 400 : 500, describe(error) || "the call failed");
    } finally {
      cancelTimer();
      stopListening();
    }
  }

  #refuse(call: Msg, status: number, text: string): void {
    const headers = buildHeaders({ "Nats-Service-Error": text, "Nats-Service-Error-Code": String(status) });
    try {
      call.respond("", { headers });
    } catch (error) {
      if (!this.connection.isClosing) this.report("cannot answer a call", error);
    }
  }
}
