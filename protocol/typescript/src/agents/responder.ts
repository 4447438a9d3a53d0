// Answers the calls of one agent.

import type { Msg } from "@nats-io/nats-core";
import type { Connection } from "../core/connection.js";
import { describe, Reject, type Reporter, RingboltError } from "../core/errors.js";
import { buildHeaders, deadlineOf } from "../core/headers.js";
import { type Answer, toBytes } from "../core/payload.js";
import { after } from "../core/time.js";

export interface CallContext {
  capability: string;
  /** When the caller gives up. Pass it to further requests. */
  deadline: Date | undefined;
  /** Aborts at the deadline, and when the connection closes. */
  signal: AbortSignal;
}

export type CallHandler = (call: Msg, context: CallContext) => Answer | Promise<Answer>;

export class Responder {
  readonly #running = new Set<Promise<void>>();

  constructor(
    readonly connection: Connection,
    readonly report: Reporter,
    readonly handler: CallHandler,
    readonly concurrency: number,
  ) {}

  receive(call: Msg): void {
    if (this.#running.size >= this.concurrency) {
      this.#refuse(call, 429, `the agent is busy with ${this.concurrency} calls`);
      return;
    }
    const running = this.#answer(call).finally(() => this.#running.delete(running));
    this.#running.add(running);
  }

  async finish(): Promise<void> {
    await Promise.all(this.#running);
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
