// A capability with typed inputs, results, states and signals.

import { checkHandler } from "../core/checks.js";
import type { Reporter } from "../core/errors.js";
import { limitOf, type WaitOptions } from "../core/time.js";
import type { Worker } from "../workers/member.js";
import type { Formats } from "./format.js";
import { TypedJob } from "./job.js";
import { checkCapability, Name, TaskQueue } from "./names.js";
import type { Operations } from "./operations.js";
import { type Schedule, schedule, type ScheduleOptions } from "./schedules.js";
import { Submission, type SubmitOptions } from "./submission.js";
import type { Suspension } from "./suspension.js";
import { TypedTask } from "./task.js";
import { startWorker, type WorkOptions } from "./worker.js";

export type TypedHandler<Input, Result, State = unknown, Signal = unknown> = (
  job: TypedJob<Input, State, Signal>,
) => Result | Suspension | Promise<Result | Suspension>;

/** Its methods are those of `Tasks`. The types are not checked at run time, unless a codec does that. */
export class Capability<Input = unknown, Result = unknown, State = unknown, Signal = unknown> {
  readonly #operations: Operations;
  readonly #report: Reporter;

  constructor(
    operations: Operations,
    report: Reporter,
    readonly name: string,
    readonly formats: Formats<Input, Result, State, Signal>,
  ) {
    checkCapability(name);
    this.#operations = operations;
    this.#report = report;
  }

  async submit(input: Input, options: SubmitOptions = {}): Promise<TypedTask<Result, Signal>> {
    const submission = new Submission(this.name, this.formats.input.encode(input), options);
    const receipt = await this.#operations.submit(submission);
    return new TypedTask(
      this.#operations,
      this.formats,
      { id: submission.id, capability: this.name },
      receipt,
    );
  }

  async call(input: Input, options: SubmitOptions = {}): Promise<Result> {
    const submission = new Submission(this.name, this.formats.input.encode(input), options);
    return this.formats.result.decode(await this.#operations.call(submission));
  }

  async get(id: string, options: WaitOptions = {}): Promise<TypedTask<Result, Signal>> {
    const target = { id: new Name("id", id), capability: this.name };
    const { state } = await this.#operations.status(target, limitOf(options));
    return new TypedTask(this.#operations, this.formats, target, { existed: true, state });
  }

  async schedule(input: Input, options: ScheduleOptions): Promise<Schedule> {
    return schedule(this.#operations.requester, this.name, this.formats.input.encode(input), options);
  }

  /** A task whose input or state cannot be decoded is rejected. */
  async work(
    handler: TypedHandler<Input, Result, State, Signal>,
    options: WorkOptions = {},
  ): Promise<Worker> {
    checkHandler(handler);
    return startWorker(this.#operations, this.#report, new TaskQueue(this.name), options, {
      handle: (run) => handler(new TypedJob(run, this.formats)),
      result: this.formats.result,
    });
  }
}
