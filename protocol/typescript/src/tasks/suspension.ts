// The outcome with which a task gives up its slot and waits.

import { checkChoice, checkOptions, checkText } from "../core/checks.js";
import { invalid } from "../core/errors.js";
import { OutgoingHeaders } from "../core/header-block.js";
import type { Outcome } from "../workers/acks.js";
import { percentEncode, tokenOf } from "./names.js";
import { checkStart } from "./submission.js";

const NOTE_BYTES_MAX = 2048;

/** The first of these events wakes the task. */
export interface SuspendOptions {
  /** A signal with this name, or any signal for `*`. */
  signal?: string | undefined;
  /** No child is unfinished. */
  children?: boolean | undefined;
  /** So many milliseconds have passed. */
  timeout?: number | undefined;
  until?: Date | undefined;
  /** Shown in the task's status. It makes a wait for a signal a question, which only its answer ends. */
  note?: string | undefined;
}

/** Takes effect when the handler returns it. */
export class Suspension {
  readonly #outcome: Outcome;

  static outcomeOf(suspension: Suspension): Outcome {
    return suspension.#outcome;
  }

  constructor(state: Uint8Array, options: SuspendOptions) {
    checkOptions(options, ["signal", "children", "timeout", "until", "note"]);
    const { signal, children, timeout, until, note } = options;
    checkChoice("children", children, [true, false]);
    checkStart(["timeout", timeout], ["until", until]);
    if (!children && (signal ?? timeout ?? until) === undefined) {
      throw invalid("a suspension needs one of signal, children, timeout and until");
    }
    if (signal !== undefined && note === "") throw invalid("the note of a question must not be empty");
    const headers = new OutgoingHeaders()
      .put("Ringbolt-Ack", "result")
      .put("Task-Suspend", "true")
      .put("Task-Signal", signal === "*" ? signal : tokenOf("signal", signal))
      .put("Task-Children", children ? "true" : undefined)
      .putDuration("Task-Delay", timeout)
      .put("Task-Start", until?.toISOString())
      .put("Task-Note", note ? encodeNote(note) : undefined);
    this.#outcome = { isSuccess: true, data: state, headers };
  }
}

function encodeNote(note: string): string {
  checkText("the note", note, /^\P{Cs}*$/u, "well-formed text");
  const encoded = percentEncode(note);
  if (encoded.length > NOTE_BYTES_MAX) {
    throw invalid(`a note has at most ${NOTE_BYTES_MAX} bytes when percent-encoded, not ${encoded.length}`);
  }
  return encoded;
}
