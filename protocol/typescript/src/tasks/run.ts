// The requests that a worker makes for one delivery of a task.

import type { MsgHdrs } from "@nats-io/nats-core";
import { checkOptions } from "../core/checks.js";
import {
  describe,
  hasCode,
  hasStatus,
  invalid,
  isDenial,
  isTooLarge,
  isTransient,
  Reject,
  type RingboltError,
} from "../core/errors.js";
import { type HeaderBlock, OutgoingHeaders } from "../core/header-block.js";
import { buildHeaders, parseHeaders, parsePriority } from "../core/headers.js";
import { ignore, type Limit, RETRY_DELAY } from "../core/time.js";
import { type Delivery, GONE } from "../workers/delivery.js";
import { type Child, ChildIds, parseChild, SPAWN_OPTIONS, type SpawnOptions } from "./children.js";
import { isReservedHeader, Name } from "./names.js";
import type { Operations, Target } from "./operations.js";
import { BUSY, type Reply, type Request } from "./requester.js";
import type { StatusJson } from "./status.js";
import { type Receipt, Submission } from "./submission.js";
import { inheritTrace } from "./tracing.js";
import { Turns } from "./turns.js";
import { Writer } from "./writer.js";

/** Of the largest payload, for the headers of a write or of a viewer's answer. */
const HEADER_BYTES = 512;

export type Woken = "signal" | "children" | "time";

export interface Resumed {
  state?: string;
  /** How many chunks of this step precede its last checkpoint. */
  kept?: number;
  woken?: Woken;
  signal?: { name: string; number: number; data?: string };
}

export class Run {
  resumed: Resumed | undefined;
  writer: Writer | undefined;
  hasSuspension = false;
  /** The last answer of `children`. */
  listed: Child[] = [];
  #headers: MsgHdrs | undefined;
  #childIds: ChildIds | undefined;
  /** Of checkpoints and spawns. */
  #turns: Turns | undefined;

  constructor(
    readonly operations: Operations,
    readonly task: { id: Name; capability: string },
    readonly input: Uint8Array,
    readonly block: HeaderBlock,
    readonly delivery: Delivery,
  ) {}

  get step(): number {
    return Number(this.block.get("Task-Step") ?? 1);
  }

  /** The caller's own. */
  get headers(): MsgHdrs {
    if (!this.#headers) {
      this.#headers = parseHeaders(this.block.text);
      for (const name of this.#headers.keys().filter(isReservedHeader)) this.#headers.delete(name);
    }
    return this.#headers;
  }

  async resume(): Promise<void> {
    try {
      this.resumed = (await this.#ask("resume")).message.json<Resumed>();
    } catch (error) {
      // Such a worker cannot have stored a checkpoint either.
      if (this.step > 1 || !isDenial(error)) throw error;
    }
  }

  write(chunk: Uint8Array): Promise<void> {
    this.writer ??= this.#newWriter();
    if (chunk.length > this.writer.payloadBytesMax) {
      throw invalid(`a chunk has at most ${this.writer.payloadBytesMax} bytes, not ${chunk.length}`);
    }
    const ended = this.#endError();
    if (!ended) return this.writer.write(chunk);
    const refusal = Promise.reject(ended);
    // A write that is not awaited must not end the process.
    refusal.catch(ignore);
    return refusal;
  }

  /** Call this before a result or a suspension. Without a write, viewers would keep a failed run's output. */
  withdrawOutput(): Promise<void> | undefined {
    if (!this.resumed?.kept || this.writer?.count || this.delivery.tellCanceled()) return undefined;
    this.writer ??= this.#newWriter();
    return this.writer.writeEmpty();
  }

  /** Throws if the bytes cannot fit into a message, even without its headers. */
  checkSize(data: Uint8Array): Uint8Array {
    const { payloadBytesMax } = this.operations.connection;
    if (data.length <= payloadBytesMax) return data;
    throw invalid(`it has ${data.length} bytes, and the server's max_payload is ${payloadBytesMax}`);
  }

  /** Waits for the earlier requests, so that the state never claims more than is stored. */
  checkpoint(state: Uint8Array): Promise<Reply> {
    // Counted now, because the state knows nothing of the chunks that are written while it waits.
    const kept = (this.resumed?.kept ?? 0) + (this.writer?.count ?? 0);
    const headers = new OutgoingHeaders().put("Nats-Task-Kept", kept > 0 ? String(kept) : undefined);
    return this.#turnsWhileRunning().take(async () => {
      this.#childIds?.onCheckpoint();
      await this.writer?.stored;
      try {
        return await this.#ask("checkpoint", headers, this.checkSize(state));
      } catch (cause) {
        if (!hasCode(cause, "invalid") && !isTooLarge(cause)) throw cause;
        // Another attempt would repeat the work, only to fail here again.
        throw new Reject(`cannot store the checkpoint: ${describe(cause)}`, { cause });
      }
    });
  }

  spawn(
    capability: string,
    input: Uint8Array,
    options: SpawnOptions,
  ): Promise<{ target: Target; receipt: Receipt }> {
    checkOptions(options, SPAWN_OPTIONS);
    const { name, priority = parsePriority(this.block.get("Ringbolt-Priority")), ...rest } = options;
    const headers = buildHeaders({}, { headers: options.headers }) ?? new OutgoingHeaders();
    inheritTrace(this.headers, headers);
    const turns = this.#turnsWhileRunning();
    this.#childIds ??= new ChildIds(this.task.id, this.step);
    const nextId = this.#childIds.prepare(capability, input, options.key, name);
    return turns.takeForChild(input.length, async (predecessor, onSend) => {
      // The server checks only that the child before exists, which it may from an earlier attempt.
      if (options.key !== undefined) await predecessor?.turn;
      const id = await nextId();
      const { signal } = this.delivery;
      const runToken = (): string | undefined => this.delivery.latest.runToken;
      const submitOptions = { ...rest, id, priority, headers, signal };
      const submission = new Submission(capability, input, submitOptions, { ...this.task, runToken });
      if (options.key === undefined) submission.predecessor = predecessor;
      onSend(submission.id.token);
      const receipt = await this.#whileHeld(runToken, () => this.operations.submit(submission));
      return { target: { id: Name.fromToken(receipt.token) ?? submission.id, capability }, receipt };
    });
  }

  async children(): Promise<Child[]> {
    const found: Child[] = [];
    let cursor: string | undefined;
    do {
      const reply = await this.#ask("children", new OutgoingHeaders().put("Task-Cursor", cursor));
      const page = reply.message.json<{ tasks: StatusJson[]; cursor?: string }>();
      found.push(...page.tasks.map(parseChild));
      cursor = page.cursor;
    } while (cursor !== undefined);
    this.listed = [...found];
    return found;
  }

  /** Call this when the handler has returned. The outcome must wait for the promise, if there is one. */
  finish(): Promise<void> | undefined {
    this.delivery.hasHandlerEnded = true;
    return this.#turns?.ended?.then(() => this.writer?.stored) ?? this.writer?.stored;
  }

  #newWriter(): Writer {
    this.delivery.hasWritten = true;
    const bytesMax = this.operations.connection.payloadBytesMax - HEADER_BYTES;
    return new Writer(
      (headers, data) => this.#ask("write", headers, data),
      bytesMax,
      this.resumed?.kept ?? 0,
    );
  }

  #endError(): Error | undefined {
    if (this.delivery.tellCanceled()) return this.delivery.signal.reason as RingboltError;
    if (!this.delivery.hasHandlerEnded) return undefined;
    return invalid(`the handler of ${this.task.id.label} has returned`);
  }

  #turnsWhileRunning(): Turns {
    const ended = this.#endError();
    if (ended) throw ended;
    return (this.#turns ??= new Turns());
  }

  async #ask(verb: Request["verb"], given = new OutgoingHeaders(), data?: Uint8Array): Promise<Reply> {
    const { delivery } = this;
    const { id, capability } = this.task;
    // Chunks are numbered within the run that wrote the first.
    const token = (): string | undefined =>
      (verb === "write" ? delivery.assignment : delivery.latest).runToken;
    const headers = (): OutgoingHeaders => given.put("Task-Id", id.token).put("Task-Run", token());
    const request: Request = { verb, capability, headers, data, retry: "always", isPatient: true };
    return this.#whileHeld(token, (limit) => this.operations.requester.ask(request, limit));
  }

  /** Stops the handler if the server says that the run is over, unless the job has returned as a new run. */
  async #whileHeld<T>(token: () => string | undefined, action: (limit: Limit) => Promise<T>): Promise<T> {
    for (;;) {
      const first = token();
      try {
        return await this.#persist(action);
      } catch (error) {
        // The error may be that of the cancellation.
        this.delivery.tellCanceled();
        if (!hasStatus(error, GONE)) throw error;
        if (first !== token()) continue;
        this.delivery.stopAsGone();
        throw this.#endError() ?? error;
      }
    }
  }

  /** Repeats a request while the server is away, unless the job is canceled or the program wants to exit. */
  async #persist<T>(action: (limit: Limit) => Promise<T>): Promise<T> {
    const { delivery } = this;
    const limit = { signal: delivery.signal };
    const start = performance.now();
    for (;;) {
      try {
        return await action(limit);
      } catch (error) {
        const waited = performance.now() - start;
        const isPassing = isTransient(error) || hasStatus(error, BUSY);
        if (!isPassing || (delivery.isWorkerStopping && waited > delivery.assignment.wait)) throw error;
      }
      await this.operations.connection.sleep(RETRY_DELAY, limit);
    }
  }
}
