// Stands for the server: answers the requests of one task's jobs, and records them.
//
// Everything above these requests is the code of a real worker, so a fake job cannot drift from it.

import { InvalidArgumentError, type Msg, type MsgHdrs, type NatsConnection } from "@nats-io/nats-core";
import { Connection } from "../core/connection.js";
import { RingboltError } from "../core/errors.js";
import { HeaderBlock, OutgoingHeaders } from "../core/header-block.js";
import { Content, toBase64, toBytes } from "../core/payload.js";
import { Operations } from "../tasks/operations.js";
import { splitChunks } from "../tasks/output.js";
import { type Reply, type Request, Requester } from "../tasks/requester.js";
import type { Resumed } from "../tasks/run.js";
import { ChildRecord } from "./child.js";

/** The server's default. */
const PAYLOAD_BYTES_MAX = 1 << 20;

export interface Chunk {
  step: number;
  attempt: number;
  data: Uint8Array;
}

export class Backend {
  readonly operations: Operations;
  step = 1;
  attempt = 1;
  /** The answer to `resume`. */
  resumed: Resumed = {};
  readonly chunks: Chunk[] = [];
  /** The chunks that a viewer has not discarded. */
  validChunks: Chunk[] = [];
  readonly reports: Uint8Array[] = [];
  readonly checkpoints: Uint8Array[] = [];
  readonly children: ChildRecord[] = [];
  /** The children that the latest wait for children has covered. */
  covered: ChildRecord[] | undefined;

  constructor() {
    const connection = Connection.of(silentConnection((report) => this.reports.push(report)));
    const requester = new LocalRequester(connection, (request) => this.#answer(request));
    this.operations = new Operations(connection, requester);
  }

  #answer(request: Request): Msg {
    const headers = request.headers();
    // A copy, because the handler may reuse its buffer.
    const data = new Uint8Array(request.data ?? []);
    if (data.length + headers.encode().length > PAYLOAD_BYTES_MAX) {
      // As nats.js refuses it.
      throw InvalidArgumentError.format("payload", "max_payload size exceeded");
    }
    const kept = Number(headers.get("Nats-Task-Kept"));
    if (request.verb === "resume") return jsonMessage(this.resumed);
    if (request.verb === "children") {
      return jsonMessage({ tasks: (this.covered ?? this.children).map((child) => child.toJson()) });
    }
    if (request.verb === "checkpoint") {
      this.checkpoints.push(data);
      this.resumed = { ...this.resumed, state: toBase64(data), kept };
    } else if (request.verb === "write") {
      if (headers.get("Task-Chunk") === "0") this.#discardAfter(kept);
      this.#write(splitChunks(data, headers.get("Task-Lengths") || String(data.length)));
    } else if (request.verb === "submit" && headers.has("Task-Parent")) {
      return this.#spawn(new ChildRecord(request.capability ?? "", headers, data));
    } else {
      const text = `the request ${request.verb} needs a server; a fake job can only spawn and suspend`;
      throw new RingboltError("unsupported", text);
    }
    return message(new Uint8Array());
  }

  #discardAfter(kept: number): void {
    const earlier = this.validChunks.filter(({ step }) => step < this.step).length;
    this.validChunks = this.validChunks.slice(0, earlier + kept);
  }

  #write(chunks: Uint8Array[]): void {
    for (const data of chunks.filter(({ length }) => length > 0)) {
      const chunk = { step: this.step, attempt: this.attempt, data };
      this.chunks.push(chunk);
      this.validChunks.push(chunk);
    }
  }

  #spawn(child: ChildRecord): Msg {
    const known = this.children.find(({ id }) => id === child.id);
    if (!known) this.children.push(child);
    const headers = new OutgoingHeaders()
      .put("Task-State", (known ?? child).state)
      .put("Task-Existed", known && "true");
    return message(new Uint8Array(), headers);
  }
}

class LocalRequester extends Requester {
  constructor(
    connection: Connection,
    readonly answer: (request: Request) => Msg,
  ) {
    super(connection);
  }

  override ask(request: Request): Promise<Reply> {
    // It uses no timer, so a test may fake those.
    return new Promise((resolve) => {
      const answer = this.answer(request);
      resolve({ message: answer, headers: new HeaderBlock(answer) });
    });
  }
}

/** A job publishes only its progress. */
function silentConnection(onPublish: (data: Uint8Array) => void): NatsConnection {
  const never = new Promise<never>(() => undefined);
  const nc = {
    info: { max_payload: PAYLOAD_BYTES_MAX },
    isClosed: () => false,
    isDraining: () => false,
    status: () => ({ [Symbol.asyncIterator]: () => ({ next: () => never }) }),
    publish: (_subject: string, data: Uint8Array) => onPublish(new Uint8Array(data)),
  };
  return nc as unknown as NatsConnection;
}

/** It has what the package reads of a message. */
export function message(data: Uint8Array, headers?: MsgHdrs): Msg {
  return Object.assign(new Content(data), { headers }) as unknown as Msg;
}

function jsonMessage(value: object): Msg {
  return message(toBytes(JSON.stringify(value)));
}
