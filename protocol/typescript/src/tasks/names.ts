// The subjects and names of tasks.

import { checkText } from "../core/checks.js";
import { invalid } from "../core/errors.js";

/** The stream of all records. It keeps the first message of each subject. */
export const STREAM = "TASKS";
export const RECORDS = "$TASK.state.>";
/** Where the stream announces each record once it is stored. */
export const EVENTS = "$TASK.event.>";
/** How the names of the queues' streams start. */
export const QUEUE_STREAMS = "GROUP_task-";

export const TOKEN_BYTES_MAX = 200;
const PLAIN_TOKEN = new RegExp(`^[\\w-]{1,${TOKEN_BYTES_MAX}}$`);

export function percentEncode(text: string): string {
  const escape = (character: string): string => `%${character.charCodeAt(0).toString(16).toUpperCase()}`;
  return encodeURIComponent(text).replace(/[.!~*'()]/g, escape);
}

export function checkCapability(capability: string): void {
  const rule = "up to 8 words of ASCII letters, digits, - and _, joined by dots, and have at most 47 bytes";
  checkText("capability", capability, /^(?=.{1,47}$)[\w-]+(\.[\w-]+){0,7}$/, rule);
}

/** Such headers belong to the protocol, and do not pass from a caller to a handler. */
export function isReservedHeader(name: string): boolean {
  return /^(task|nats|ringbolt)-/i.test(name);
}

type Kind = "id" | "key" | "tenant" | "parent" | "signal" | "signal's id" | "schedule" | "idPrefix";

/** Checks and encodes an option. */
export function tokenOf(kind: Kind, text: string | undefined): string | undefined {
  return text === undefined ? undefined : new Name(kind, text).token;
}

export function textOf(token: string | undefined): string | undefined {
  return token && (Name.fromToken(token)?.text ?? token);
}

/** An id or another name, with its percent-encoded form for subjects and headers. */
export class Name {
  readonly token: string;

  constructor(
    kind: Kind,
    readonly text: string,
  ) {
    if (typeof text === "string" && PLAIN_TOKEN.test(text)) {
      this.token = text;
      return;
    }
    checkText(
      `task ${kind}`,
      text,
      /^[^\p{Cc}\p{Cs}]+$/u,
      "text that is not empty and has no control character",
    );
    this.token = percentEncode(text);
    if (this.token.length > TOKEN_BYTES_MAX) {
      throw invalid(
        `a task ${kind} has at most ${TOKEN_BYTES_MAX} bytes, where each byte other than an ASCII letter, ` +
          `a digit, - or _ counts three times; this one has ${this.token.length}`,
      );
    }
  }

  /** Undefined unless the constructor would make this token. */
  static fromToken(token = ""): Name | undefined {
    try {
      const name = new Name("id", token.includes("%") ? decodeURIComponent(token) : token);
      return name.token === token ? name : undefined;
    } catch {
      return undefined;
    }
  }

  /** Names the task in error messages. */
  get label(): string {
    return `task ${JSON.stringify(this.text)}`;
  }

  event(kind: "progress" | ">"): string {
    return `$TASK.event.${this.token}.${kind}`;
  }
}

/** The durable group of a capability. */
export class TaskQueue {
  readonly subject: string;
  readonly group: string;

  constructor(readonly capability: string) {
    checkCapability(capability);
    this.group = `task-${capability.replaceAll(".", "~")}`;
    this.subject = `$TASK.job.${capability}`;
  }
}
