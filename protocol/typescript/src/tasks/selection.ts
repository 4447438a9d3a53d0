// Lists, retries, cancels or deletes the tasks that match a filter.

import { checkChoice } from "../core/checks.js";
import { describe, hasCode, hasStatus, invalid, PRECONDITION_FAILED } from "../core/errors.js";
import { OutgoingHeaders } from "../core/header-block.js";
import type { Limit } from "../core/time.js";
import { type MayErase, runDeletion } from "./deletion.js";
import { checkCapability, Name, tokenOf } from "./names.js";
import type { Operations, Target } from "./operations.js";
import type { Request } from "./requester.js";
import { parseStatus, STATES, type StatusJson, type TaskState, type TaskStatus } from "./status.js";

const PAGE_TASKS_MAX = 1000;
/** How many tasks are changed at a time. */
const WINDOW = 128;
/** The tasks of one deletion, and the most bytes that each takes in its list. */
const LISTED_MAX = 4096;
const LISTED_BYTES = 256;
const WAITS = ["delayed", "suspended", "asking"] as const;
const CHANGED = "the task has changed since it was listed";
/** An id that is used again can make a task its own ancestor. */
const ANCESTORS_MAX = 256;

/** A task must match all that is given. */
export interface Filter {
  /**
   * A `delayed` task is also `submitted`, and a `suspended` one also `working`. One that is suspended for a
   * signal is also `asking`.
   */
  state?: TaskState | "delayed" | "suspended" | "asking" | undefined;
  capability?: string | undefined;
  tenant?: string | undefined;
  /** The id of a task, for its children. */
  parent?: string | undefined;
  /** The start of the ids. It must not be empty. */
  idPrefix?: string | undefined;
}

export const FILTERS = ["state", "capability", "tenant", "parent", "idPrefix"] as const;

/** The ids of the tasks that matched. */
export interface BulkOutcome {
  /** Includes those that the same change has reached in another way, such as through their parent. */
  changed: string[];
  /** These had changed or aged out in the meantime, or the server has refused the change. */
  skipped: string[];
  /** Why each of these was skipped, by its id. */
  reasons: Record<string, string>;
}

/** Returns whether it has changed the task. */
type Change = (target: Target, listed: TaskStatus) => Promise<boolean>;

export class Selection {
  constructor(
    readonly operations: Operations,
    readonly filter: Filter,
    readonly limit: Limit,
  ) {
    checkChoice("state", filter.state, [...STATES, ...WAITS]);
    if (filter.capability !== undefined) checkCapability(filter.capability);
  }

  /** Oldest first. */
  async latest(count: number): Promise<TaskStatus[]> {
    const found: TaskStatus[] = [];
    for await (const page of this.#pages(this.filter.state, count)) found.push(...page);
    return found.reverse();
  }

  async retry(): Promise<BulkOutcome> {
    const { state = "failed" } = this.filter;
    checkChoice("the state of tasks to retry", state, ["failed", "canceled"]);
    // Oldest first, which keeps the order within a key.
    const listed = (await this.#select([state])).reverse();
    const retry: Change = async (target, { generation, parent }) => {
      const restart = { generation, onlyAwaited: parent !== undefined };
      const status = await this.operations.retry(target, restart, this.limit);
      return status.restarted || status.generation === generation + 1;
    };
    // Parents go first, because they retry the children that they need.
    return this.#change(byDepth(listed), retry);
  }

  async cancel(): Promise<BulkOutcome> {
    const { state } = this.filter;
    checkChoice("the state of tasks to cancel", state, ["submitted", "working", ...WAITS]);
    // In this order, a freed slot starts no task that is about to be canceled.
    const listed = await this.#select(state ? [state] : ["submitted", "working"]);
    // Parents go before their children, whose end would wake them.
    return this.#change(byDepth(listed), async ({ id, capability }, { generation }) => {
      const headers = new OutgoingHeaders()
        .put("Task-Id", id.token)
        .put("Task-Generation", String(generation));
      const request: Request = { verb: "cancel", capability, headers: () => headers, retry: "always" };
      const reply = await this.operations.requester.ask(request, this.limit);
      return reply.message.json<StatusJson>().state === "canceled";
    });
  }

  async delete({ cancel, erase }: MayErase): Promise<BulkOutcome & { unreachable?: string[] }> {
    checkChoice("erase", erase, [true, false]);
    checkChoice("cancel", cancel, [true, false]);
    // Otherwise a tenant that the caller has failed to look up would select the tasks of all tenants.
    const unset = FILTERS.find((name) => name in this.filter && this.filter[name] === undefined);
    if (unset) throw invalid(`cannot select tasks to delete by an undefined ${unset}; give or omit it`);
    const tasks = await this.#select([this.filter.state]);
    // If one list cannot take all, those that could start go before those whose end would start them.
    const rank = ({ state }: TaskStatus): number => ["working", "submitted"].indexOf(state);
    tasks.sort((first, second) => rank(second) - rank(first));
    // A user's permission to delete may name a capability.
    const capabilities = [...new Set(tasks.map((task) => task.capability))];
    const capability = this.filter.capability ?? (capabilities.length === 1 ? capabilities[0] : undefined);
    const { connection, requester } = this.operations;
    const count = Math.max(1, Math.min(LISTED_MAX, Math.floor(connection.payloadBytesMax / LISTED_BYTES)));
    if (cancel) checkNoFamilyIsSplit(tasks, count);
    const reasons = new Map<string, string>();
    let unreachable: string[] = [];
    // An erasure is slow, and covers all earlier deletions. So only the last list asks for one.
    for (let start = 0; start < Math.max(tasks.length, erase ? 1 : 0); start += count) {
      const list = tasks.slice(start, start + count).map(({ id, generation }) => ({ id, generation }));
      const deletion = { list, capability, cancel, erase: erase && start + count >= tasks.length };
      const report = await runDeletion(requester, deletion, this.limit);
      for (const { id, description } of report.refused ?? []) reasons.set(id, description);
      unreachable = report.unreachable ?? [];
    }
    const changed = tasks.map(({ id }) => id).filter((id) => !reasons.has(id));
    const outcome = { changed, skipped: [...reasons.keys()], reasons: Object.fromEntries(reasons) };
    return erase ? { ...outcome, unreachable } : outcome;
  }

  /** Each task once, and newest first within a state. */
  async #select(states: Filter["state"][]): Promise<TaskStatus[]> {
    if (FILTERS.every((name) => this.filter[name] === undefined)) {
      throw invalid(`select the tasks with at least one of ${FILTERS.join(", ")}`);
    }
    const found = new Map<string, TaskStatus>();
    for (const state of states) {
      for await (const page of this.#pages(state, Infinity)) {
        for (const task of page) found.set(task.id, task);
      }
    }
    return [...found.values()];
  }

  /** A round starts when the one before it has all its replies, because requests can overtake each other. */
  async #change(rounds: TaskStatus[][], change: Change): Promise<BulkOutcome> {
    const changed: string[] = [];
    const reasons = new Map<string, string>();
    const apply = async (listed: TaskStatus): Promise<void> => {
      const { id, capability } = listed;
      try {
        if (capability === undefined) reasons.set(id, "the record of the task's capability has aged out");
        else if (await change({ id: new Name("id", id), capability }, listed)) changed.push(id);
        else reasons.set(id, CHANGED);
      } catch (error) {
        if (!isRefusal(error)) throw error;
        reasons.set(id, describe(error));
      }
    };
    for (const round of rounds) {
      for (let start = 0; start < round.length; start += WINDOW) {
        await Promise.all(round.slice(start, start + WINDOW).map(apply));
      }
    }
    return { changed, skipped: [...reasons.keys()], reasons: Object.fromEntries(reasons) };
  }

  /** Newest first. */
  async *#pages(state: Filter["state"], count: number): AsyncGenerator<TaskStatus[]> {
    const { capability, tenant, parent, idPrefix } = this.filter;
    const headers = new OutgoingHeaders()
      .put("Task-State", state)
      .put("Task-Tenant", tokenOf("tenant", tenant))
      .put("Task-Parent", tokenOf("parent", parent))
      .put("Nats-Task-Id-Prefix", tokenOf("idPrefix", idPrefix));
    const request: Request = { verb: "list", capability, headers: () => headers, retry: "always" };
    for (let left = count; left > 0;) {
      headers.put("Task-Limit", String(idPrefix ? PAGE_TASKS_MAX : Math.min(left, PAGE_TASKS_MAX)));
      const reply = await this.operations.requester.ask(request, this.limit);
      const { tasks: page, cursor } = reply.message.json<{ tasks: StatusJson[]; cursor?: string }>();
      // A server ignores a `Nats-` header that it does not know. A deletion must take no other tasks.
      const tasks = page.filter(({ id }) => id.startsWith(idPrefix ?? "")).slice(0, left);
      yield tasks.map((json) => ({ ...parseStatus(json), result: undefined }));
      if (cursor === undefined) return;
      headers.put("Task-Cursor", cursor);
      left -= tasks.length;
    }
  }
}

/** A child's deletion would wake a parent in a later list. */
function checkNoFamilyIsSplit(tasks: TaskStatus[], limit: number): void {
  const unfinished = tasks.filter(({ state }) => state === "submitted" || state === "working");
  const hasFamily =
    unfinished.some(({ children }) => children > 0) && unfinished.some(({ parent }) => parent);
  if (hasFamily && unfinished.length > limit) {
    throw invalid(
      `${unfinished.length} unfinished tasks, with parents and children, are more than the ${limit} ` +
        "that one deletion takes: cancel the selection first, or delete the tenant",
    );
  }
}

/** Whether an error concerns only its own task. */
function isRefusal(error: unknown): boolean {
  return hasCode(error, "not_found") || hasStatus(error, PRECONDITION_FAILED);
}

/**
 * Groups tasks by the number of their known ancestors. A first group has the blocked tasks without a parent,
 * which the end of their key's holder would start.
 */
function byDepth(tasks: TaskStatus[]): TaskStatus[][] {
  const parents = new Map(tasks.map(({ id, parent }) => [id, parent]));
  const levels: TaskStatus[][] = [];
  for (const task of tasks) {
    let depth = 0;
    for (let id = task.parent; id && depth < ANCESTORS_MAX; id = parents.get(id)) depth++;
    (levels[depth === 0 && task.blocked ? 0 : depth + 1] ??= []).push(task);
  }
  return levels.filter(Boolean);
}
