// The children of a task, and the ids by which a repeated attempt finds them.

import { checkText } from "../core/checks.js";
import { Reject, RingboltError } from "../core/errors.js";
import { concat, type Content, toBytes, toHex } from "../core/payload.js";
import { ignore } from "../core/time.js";
import { canonical } from "./canonical.js";
import { type Name, percentEncode, TOKEN_BYTES_MAX } from "./names.js";
import { parseStatus, type StatusJson, type TaskStatus } from "./status.js";
import { type SubmitOptions, TASK_OPTIONS } from "./submission.js";

const NAME_HASH_BYTES = 8;
const ID_HASH_BYTES = 16;

export interface SpawnOptions extends Omit<SubmitOptions, "id" | "timeout" | "signal"> {
  /**
   * The child's id is `PARENT-STEP-NAME`. The default name derives from the capability, the input and the
   * key, so give one if the input can differ between attempts.
   *
   * If the handler spawns a child, checkpoints, and spawns an equal one, `spawn` throws `Reject`: an attempt
   * that resumes there would take the first for the second. Give such children names too.
   */
  name?: string | undefined;
}

export const SPAWN_OPTIONS = ["name", ...TASK_OPTIONS, "delay", "start"] as const;

export interface Child<Result = Content> extends Pick<
  TaskStatus,
  "id" | "capability" | "state" | "reason" | "error"
> {
  /** Present if the child is completed, and not deleted. */
  result: Result | undefined;
  /** A deleted child keeps only its place and its state. Its `id` is empty. */
  deleted: boolean;
}

export function parseChild(json: StatusJson & { deleted?: boolean }): Child {
  const { id, capability, state, result, reason, error } = parseStatus(json);
  const { deleted = false } = json;
  return { id, capability, state, result: deleted ? undefined : result, reason, error, deleted };
}

/** The clients of all languages derive the same ids, because any of them may run the next attempt. */
export class ChildIds {
  readonly #counts = new Map<string, number>();
  readonly #beforeCheckpoint = new Set<string>();

  constructor(
    readonly parent: Name,
    readonly step: number,
  ) {}

  /** Starts to hash a child at once. Call the returned functions one at a time, in the children's order. */
  prepare(capability: string, input: Uint8Array, key = "", name?: string): () => Promise<string> {
    if (name !== undefined) checkText("a child's name", name, /^[^\p{Cc}\p{Cs}]+$/u, "one line of text");
    if (name !== undefined) return () => this.#id(name);
    const digits = hash([toBytes(`${capability}\0${key}\0`), canonical(input)], NAME_HASH_BYTES);
    // It may fail before it is awaited.
    digits.catch(ignore);
    return async () => this.#id(this.#name(await digits));
  }

  onCheckpoint(): void {
    for (const digits of this.#counts.keys()) this.#beforeCheckpoint.add(digits);
    this.#counts.clear();
  }

  async #id(name: string): Promise<string> {
    const id = `${this.parent.text}-${this.step}-${name}`;
    return percentEncode(id).length > TOKEN_BYTES_MAX ? hash([toBytes(id)], ID_HASH_BYTES) : id;
  }

  /** A mere counter would give a later attempt the child of another input. */
  #name(digits: string): string {
    if (this.#beforeCheckpoint.has(digits)) {
      // Another attempt would start at the checkpoint, and take the earlier child for this one.
      throw new Reject("give this child a name: an equal one was spawned before the last checkpoint");
    }
    const count = (this.#counts.get(digits) ?? 0) + 1;
    this.#counts.set(digits, count);
    return `${digits}-${count}`;
  }
}

async function hash(parts: Uint8Array[], bytes: number): Promise<string> {
  const { subtle } = crypto as Partial<Crypto>;
  if (!subtle) throw new RingboltError("unsupported", "in a page without HTTPS, a child needs a short name");
  const digest = new Uint8Array(await subtle.digest("SHA-256", concat(parts)), 0, bytes);
  return toHex(digest);
}
