// What a task was given and has stored, beyond its status.

import { OutgoingHeaders } from "../core/header-block.js";
import { parseTime } from "../core/headers.js";
import { Content, fromBase64 } from "../core/payload.js";
import type { Limit } from "../core/time.js";
import type { Target } from "./operations.js";
import type { Request, Requester } from "./requester.js";
import { parseStatus, type StatusJson, type TaskStatus } from "./status.js";

/** A signal that has woken a task. */
export interface TakenSignal {
  name: string;
  number: number;
  step: number;
  /** Absent if it did not fit into the server's answer. */
  data: Content | undefined;
  /** The note of the suspension that took it. A signal stored before 0.6.0 has no note, time or user. */
  question?: string;
  time?: Date;
  /** Who has sent it. */
  user?: string;
}

/** A completed task has more than its status only if its capability has the option `keep`. */
export interface Inspection extends Omit<TaskStatus, "result"> {
  input: Content | undefined;
  /** How another client has compressed the input, such as `zstd`. */
  inputCompression: string | undefined;
  /** The caller's. The server replaces secrets such as `Authorization` with `***`. */
  headers: Record<string, string>;
  key: string | undefined;
  /** The state of the last checkpoint or suspension. */
  checkpoint: Content | undefined;
  /** The last 24, oldest first. */
  taken: TakenSignal[];
}

interface InspectionJson extends StatusJson {
  input?: string;
  input_compression?: string;
  headers?: Record<string, string>;
  key?: string;
  checkpoint?: string;
  taken?: TakenJson[];
}

type TakenJson = Omit<TakenSignal, "data" | "time"> & { data?: string; time?: string };

export async function inspect(
  requester: Requester,
  { id, capability }: Target,
  limit: Limit,
): Promise<Inspection> {
  const headers = (): OutgoingHeaders => new OutgoingHeaders().put("Task-Id", id.token);
  const request: Request = { verb: "inspect", capability, headers, retry: "always" };
  const json = (await requester.ask(request, limit)).message.json<InspectionJson>();
  const status: Omit<TaskStatus, "result"> & Partial<TaskStatus> = parseStatus(json);
  delete status.result;
  return {
    ...status,
    input: contentOf(json.input),
    inputCompression: json.input_compression,
    headers: json.headers ?? {},
    key: json.key,
    checkpoint: contentOf(json.checkpoint),
    taken: json.taken?.map(parseTaken) ?? [],
  };
}

function parseTaken({ data, time, ...rest }: TakenJson): TakenSignal {
  return { ...rest, data: contentOf(data), ...(time && { time: parseTime(time) }) };
}

function contentOf(base64: string | undefined): Content | undefined {
  return base64 === undefined ? undefined : new Content(fromBase64(base64));
}
