// Lists, retries or cancels the tasks that match a filter.

import { checkChoice } from "../core/checks.js";
import { hasCode, hasStatus, invalid } from "../core/errors.js";
import { OutgoingHeaders } from "../core/header-block.js";
import type { Limit } from "../core/time.js";
import { checkCapability, Name, tokenOf } from "./names.js";
import type { Operations, Target } from "./operations.js";
import type { Request } from "./requester.js";
import { parseStatus, STATES, type StatusJson, type TaskState, type TaskStatus } from "./status.js";

const PAGE_TASKS_MAX = 1000;
/** How many tasks are changed at a time. */
const WINDOW = 128;
const NOT_RETRYABLE = 412;

/** A task must match all that is given. */
export interface Filter {
  /** A `delayed` task is also `submitted`, and a `suspended` one also `working`. */
  state?: TaskState | "delayed" | "suspended" | undefined;
  capability?: string | undefined;
  tenant?: string | undefined;
  /** The id of a task, for its children. */
  parent?: string | undefined;
}

export const FILTERS = ["state", "capability", "tenant", "parent"] as const;

/** The ids of the tasks that matched. */
export interface BulkOutcome {
  changed: string[];
  /** These had changed or aged out in the meantime, or cannot be retried. */
  skipped: string[];
}

/** Returns whether it has changed the task. */
type Change = (target: Target, listed: TaskStatus) => Promise<boolean>;

export class Selection {
  constructor(
    readonly operations: Operations,
    readonly filter: Filter,
    readonly limit: Limit,
  ) {
    checkChoice("state", filter.state, [...STATES, "delayed", "suspended"]);
    if (filter.capability !== undefined) checkCapability(filter.capability);
  }

  /** Oldest first. */
  async latest(count: number): Promise<TaskStatus[]> {
    const { requester, released } = this.operations;
    const found: TaskStatus[] = [];
    try {
      for await (const page of this.#pages(this.filter.state, count)) found.push(...page);
    } catch (error) {
      if (this.#isFiltered || !hasCode(error, "unsupported") || !requester.isServerOlder) throw error;
      return released.list(count, this.limit);
    }
    return found.reverse();
  }

  retry(): Promise<BulkOutcome> {
    const { state = "failed" } = this.filter;
    checkChoice("the state of tasks to retry", state, ["failed", "canceled"]);
    return this.#change([state], async (target, { generation }) => {
      return (await this.operations.retry(target, { generation }, this.limit)).restarted;
    });
  }

  cancel(): Promise<BulkOutcome> {
    const { state } = this.filter;
    checkChoice("the state of tasks to cancel", state, ["submitted", "working", "delayed", "suspended"]);
    // In this order, a freed slot starts no task that is about to be canceled.
    return this.#change(state ? [state] : ["submitted", "working"], async (target) => {
      return (await this.operations.cancel(target, this.limit)).state === "canceled";
    });
  }

  get #isFiltered(): boolean {
    return FILTERS.some((name) => this.filter[name] !== undefined);
  }

  async #change(states: Filter["state"][], change: Change): Promise<BulkOutcome> {
    if (!this.#isFiltered) throw invalid(`select the tasks with at least one of ${FILTERS.join(", ")}`);
    const outcome: BulkOutcome = { changed: [], skipped: [] };
    const apply = async (listed: TaskStatus): Promise<void> => {
      const { id, capability } = listed;
      let isChanged = false;
      try {
        isChanged =
          capability !== undefined && (await change({ id: new Name("id", id), capability }, listed));
      } catch (error) {
        if (!hasCode(error, "not_found") && !hasStatus(error, NOT_RETRYABLE)) throw error;
      }
      (isChanged ? outcome.changed : outcome.skipped).push(id);
    };
    for (const state of states) {
      const listed: TaskStatus[] = [];
      for await (const page of this.#pages(state, Infinity)) listed.push(...page);
      // Oldest first, which keeps the order within a key, and takes a parent before its children.
      while (listed.length > 0) await Promise.all(listed.splice(-WINDOW).reverse().map(apply));
    }
    return outcome;
  }

  /** Newest first. */
  async *#pages(state: Filter["state"], count: number): AsyncGenerator<TaskStatus[]> {
    const { capability, tenant, parent } = this.filter;
    const headers = new OutgoingHeaders()
      .put("Task-State", state)
      .put("Task-Tenant", tokenOf("tenant", tenant))
      .put("Task-Parent", tokenOf("parent", parent));
    const request: Request = { verb: "list", capability, headers: () => headers, retry: "always" };
    for (let left = count; left > 0;) {
      headers.put("Task-Limit", String(Math.min(left, PAGE_TASKS_MAX)));
      const reply = await this.operations.requester.require("selecting tasks", request, this.limit);
      const { tasks, cursor } = reply.message.json<{ tasks: StatusJson[]; cursor?: string }>();
      yield tasks.map((json) => ({ ...parseStatus(json), result: undefined }));
      if (cursor === undefined) return;
      headers.put("Task-Cursor", cursor);
      left -= tasks.length;
    }
  }
}
