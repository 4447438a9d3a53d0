// A child of a fake job. It never runs: the test gives it its end.

import type { MsgHdrs } from "@nats-io/nats-core";
import { type FailureReason, invalid } from "../core/errors.js";
import { Content, toBase64 } from "../core/payload.js";
import type { Format } from "../tasks/format.js";
import { textOf } from "../tasks/names.js";
import type { StatusJson, TaskState } from "../tasks/status.js";

type End = Pick<StatusJson, "state" | "result" | "reason" | "error">;

export class ChildRecord {
  readonly id: string;
  readonly key: string | undefined;
  #end: End | undefined;

  constructor(
    readonly capability: string,
    headers: MsgHdrs,
    readonly input: Uint8Array,
  ) {
    this.id = textOf(headers.get("Task-Id")) ?? "";
    this.key = textOf(headers.get("Task-Key") || undefined);
  }

  get state(): TaskState {
    return this.#end?.state ?? "submitted";
  }

  finish(end: End): void {
    if (this.#end) throw invalid(`the child ${JSON.stringify(this.id)} is already ${this.state}`);
    this.#end = end;
  }

  toJson(): StatusJson {
    return { id: this.id, capability: this.capability, state: this.state, ...this.#end };
  }
}

export class FakeChild<Input, Result> {
  readonly id: string;
  readonly capability: string;
  readonly key: string | undefined;
  readonly input: Input;
  readonly #record: ChildRecord;
  readonly #resultFormat: Format<Result, unknown>;

  constructor(
    record: ChildRecord,
    formats: { input: Format<never, Input>; result: Format<Result, unknown> },
  ) {
    this.id = record.id;
    this.capability = record.capability;
    this.key = record.key;
    this.input = formats.input.decode(new Content(record.input));
    this.#record = record;
    this.#resultFormat = formats.result;
  }

  get state(): TaskState {
    return this.#record.state;
  }

  complete(result: Result): void {
    this.#record.finish({ state: "completed", result: toBase64(this.#resultFormat.encode(result)) });
  }

  fail(error: string, reason: FailureReason = "rejected"): void {
    this.#record.finish({ state: "failed", reason, error });
  }

  cancel(): void {
    this.#record.finish({ state: "canceled" });
  }
}
