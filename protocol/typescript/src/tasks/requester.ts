// Sends a request to `$TASKAPI.`, repeats it across reconnects and elections, and turns refusals into errors.

import type { Msg } from "@nats-io/nats-core";
import { NO_RESPONDERS_MAX, type Retry, uncertain } from "../core/api.js";
import type { Connection } from "../core/connection.js";
import { API, isDenial, isTransient, RingboltError } from "../core/errors.js";
import { HeaderBlock, type OutgoingHeaders } from "../core/header-block.js";
import { ATTEMPT_TIME, bounded, type Limit, REQUEST_TIMEOUT, RETRY_DELAY, timeLeft } from "../core/time.js";
import { needsStreams, tooFewNodes } from "./storage.js";

/** How long the server holds a request that waits for a task. */
const WAIT_TIME = 30_000;
/** The same through a leaf, which does not tell its clients when it loses its hub. */
const LEAF_WAIT_TIME = 5000;

const INVALID = 400;
const LEADER_CHANGED = 409;
const OTHER_CAPABILITY = 422;
export const BUSY = 429;
const NOT_IMPLEMENTED = 501;
const UNAVAILABLE = 503;

export interface Request {
  verb:
    | "submit"
    | "call"
    | "wait"
    | "get"
    | "cancel"
    | "retry"
    | "list"
    | "inspect"
    | "delete"
    | "configure"
    | "signal"
    | "output"
    | "schedule"
    | "unschedule"
    | "schedules"
    | "resume"
    | "checkpoint"
    | "children"
    | "write";
  capability: string | undefined;
  /** Called for each attempt. */
  headers(): OutgoingHeaders;
  data?: Uint8Array;
  retry: Retry;
  /** Sending may take longer than the default timeout. It is for callers that would ask again. */
  isPatient?: boolean;
}

export interface Reply {
  message: Msg;
  headers: HeaderBlock;
}

export class Requester {
  /** A request has succeeded, so a leaf without responders has only lost its hub for now. */
  #wasServed = false;

  constructor(readonly connection: Connection) {}

  /** `call`, `wait` and `output` have no default timeout. */
  async ask(request: Request, callerLimit: Limit): Promise<Reply> {
    const { connection } = this;
    const { verb, capability, data, retry } = request;
    const subject = capability === undefined ? `$TASKAPI.${verb}` : `$TASKAPI.${verb}.${capability}`;
    const watches = verb === "wait" || verb === "output";
    const waits = watches || verb === "call";
    const limit = waits ? callerLimit : bounded(callerLimit);
    let attemptTime = retry === "unapplied" ? Infinity : ATTEMPT_TIME;
    // The server holds a deletion for about 2 s, and a repeat would lose the count of the first answer.
    if (verb === "delete") attemptTime = REQUEST_TIMEOUT;
    let unanswered: Error | undefined;
    let patience: Limit | undefined;
    for (let repeats = 0; ; repeats++) {
      if (connection.epoch === undefined) await connection.connected(limit);
      const longest = this.#lacksStreams ? LEAF_WAIT_TIME : WAIT_TIME;
      const waitTime = waits ? Math.max(Math.min(longest, timeLeft(limit)), 0) : undefined;
      const outgoing = { subject, data, headers: request.headers().putDuration("Task-Wait", waitTime) };
      let message: Msg;
      try {
        const answerTime = Math.min(attemptTime + (waitTime ?? 0), timeLeft(limit));
        message = await connection.exchange(outgoing, request.isPatient ? callerLimit : limit, answerTime);
      } catch (error) {
        limit.signal?.throwIfAborted();
        if (capability === undefined && isDenial(error) && error.subject === subject) throw withAdvice(error);
        if (retry === "unapplied" || !isTransient(error) || timeLeft(limit) <= 0) throw error;
        unanswered = error as Error;
        attemptTime = Math.min(2 * attemptTime, REQUEST_TIMEOUT);
        continue;
      }
      const headers = new HeaderBlock(message);
      const { status } = headers;
      this.#wasServed ||= status < 400;
      if (status < 400) return { message, headers };
      if (status === LEADER_CHANGED) {
        unanswered ??= new RingboltError("uncertain", `the leader changed during a request on ${subject}`);
        if (repeats === 0) continue;
      } else if (status !== BUSY && status !== UNAVAILABLE) {
        const error = refusal(subject, status, message);
        // The other refusals would have met the earlier attempt too.
        throw retry === "write" && unanswered && status >= 500 ? uncertain(error) : error;
      } else if (!watches && !unanswered && repeats >= NO_RESPONDERS_MAX && this.#lacksHub(message)) {
        throw needsStreams();
      }
      // A call that is only ever refused has no task to wait for, so it gives up as a submission does.
      const persists = watches || (waits && unanswered);
      patience ??= bounded(limit);
      if (!persists && timeLeft(patience) <= RETRY_DELAY) {
        throw unanswered ?? refusal(subject, status, message);
      }
      await connection.sleep(RETRY_DELAY, limit, `a reply on ${subject}`);
    }
  }

  /** Whether this is "no responders" from a server that cannot store tasks itself. */
  #lacksHub(answer: Msg): boolean {
    return answer.data.length === 0 && this.#lacksStreams && !this.#wasServed;
  }

  get #lacksStreams(): boolean {
    const { info } = this.connection.nc;
    return info !== undefined && !("ringbolt" in info && info.jetstream);
  }
}

/** A copy of the same class, because nats.js gives one error to all requests and listeners. */
function withAdvice(denial: Error): Error {
  const advice = "if the user's rights are for one capability, name it, as with the option capability";
  const copy = Object.assign(new Error(`${denial.message}; ${advice}`), denial);
  return Object.setPrototypeOf(copy, Object.getPrototypeOf(denial) as object) as Error;
}

function refusal(subject: string, status: number, answer: Msg): RingboltError {
  let body: { code?: number; err_code?: number; description?: string } | undefined;
  try {
    body = answer.json<{ error?: typeof body }>().error;
  } catch {
    if (status === UNAVAILABLE) {
      return new RingboltError("no_responders", `no responders on ${subject}`, { status });
    }
  }
  const text = body?.description ?? `${subject}: status ${status}`;
  const apiCode = body?.err_code === 0 ? undefined : body?.err_code;
  if (status === OTHER_CAPABILITY) return new RingboltError("api", text, { status: 409 });
  if (status === NOT_IMPLEMENTED) return new RingboltError("unsupported", text, { status });
  if (status === 404) return new RingboltError("not_found", text, { status });
  if (status === INVALID && !apiCode) return new RingboltError("invalid", text, { status });
  const error = new RingboltError("api", text, { status: body?.code ?? status, apiCode });
  return apiCode === API.noPeers ? tooFewNodes(error) : error;
}
