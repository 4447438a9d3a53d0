// Stores the output of one run. One write is in flight, and the chunks that come meanwhile form the next.

import { RingboltError } from "../core/errors.js";
import { OutgoingHeaders } from "../core/header-block.js";
import { concat } from "../core/payload.js";
import type { Reply } from "./requester.js";

const WRITE_CHUNKS_MAX = 4096;
const WRITE_BYTES_MAX = 64 << 10;
/** What a chunk can add to `Task-Lengths`. */
const LENGTH_BYTES = 6;
/** With more unconfirmed bytes, `write` makes the handler wait. */
const BACKLOG_BYTES = 256 << 10;
/** The limit for a handler that does not wait. */
const BACKLOG_BYTES_MAX = 16 << 20;
const ACCEPTED = Promise.resolve();

/** Repeats a write until it is confirmed. */
type Send = (headers: OutgoingHeaders, data: Uint8Array) => Promise<Reply>;

interface Batch {
  chunks: Uint8Array[];
  bytes: number;
}

export class Writer {
  cut: "limit" | "full" | undefined;
  /** Settles when the chunks so far are stored. After a failure no later chunk is sent. */
  stored = ACCEPTED;
  /** How many chunks the run has written, also those that are not yet stored. */
  count = 0;
  /** The last write, until it is sent. */
  #open: Batch | undefined;
  #backlog = 0;
  #confirmed = 0;
  #hasFailed = false;

  constructor(
    readonly send: Send,
    readonly payloadBytesMax: number,
    /** How many chunks of the step's earlier runs remain valid. */
    readonly kept: number,
  ) {}

  /** Starts a run without output, from which viewers learn what remains of the earlier ones. */
  writeEmpty(): Promise<void> {
    this.#add(new Uint8Array());
    return this.stored;
  }

  write(chunk: Uint8Array): Promise<void> {
    if (!this.#hasFailed && this.#backlog > BACKLOG_BYTES_MAX) {
      const text = `more than ${BACKLOG_BYTES_MAX} bytes of output are not yet stored; await job.write`;
      this.#enqueue(() => Promise.reject(new RingboltError("buffer_full", text)));
      this.#hasFailed = true;
    }
    if (this.#hasFailed) return this.stored;
    if (this.cut || chunk.length === 0) return ACCEPTED;
    this.#add(chunk);
    return this.#backlog > BACKLOG_BYTES ? this.stored : ACCEPTED;
  }

  #add(chunk: Uint8Array): void {
    const bytes = chunk.length + LENGTH_BYTES;
    const batch = this.#batchFor(bytes);
    batch.chunks.push(chunk);
    batch.bytes += bytes;
    this.#backlog += bytes;
    this.count++;
  }

  #batchFor(bytes: number): Batch {
    const open = this.#open;
    const bytesMax = Math.min(WRITE_BYTES_MAX, this.payloadBytesMax);
    if (open && open.chunks.length < WRITE_CHUNKS_MAX && open.bytes + bytes <= bytesMax) return open;
    const batch = { chunks: [], bytes: 0 };
    this.#open = batch;
    this.#enqueue(() => this.#store(batch));
    return batch;
  }

  #enqueue(action: () => Promise<void>): void {
    this.stored = this.stored.then(action);
    this.stored.catch(() => (this.#hasFailed = true));
  }

  async #store(batch: Batch): Promise<void> {
    const { chunks, bytes } = batch;
    if (this.#open === batch) this.#open = undefined;
    if (!this.cut) {
      const lengths = chunks.length > 1 ? chunks.map(({ length }) => length).join() : undefined;
      const headers = new OutgoingHeaders()
        .put("Task-Chunk", String(this.#confirmed))
        .put("Nats-Task-Kept", this.#confirmed === 0 && this.kept > 0 ? String(this.kept) : undefined)
        .put("Task-Lengths", lengths);
      const reply = await this.send(headers, concat(chunks));
      this.cut = reply.headers.get("Task-Cut") as Writer["cut"];
      this.#confirmed += chunks.length;
    }
    this.#backlog -= bytes;
  }
}
