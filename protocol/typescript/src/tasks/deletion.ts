// Deletes tasks or a tenant, with one request after another until the server says that all is gone.

import { nuid } from "@nats-io/nats-core";
import { checkChoice } from "../core/checks.js";
import { hasStatus, isTransient, RingboltError } from "../core/errors.js";
import { OutgoingHeaders } from "../core/header-block.js";
import { toBytes } from "../core/payload.js";
import { type Limit, RETRY_DELAY, type WaitOptions, within } from "../core/time.js";
import { Name } from "./names.js";
import { BUSY, type Request, type Requester } from "./requester.js";

/** How long a deletion without a timeout may make no progress. */
const STALL_TIME = 300_000;

export interface DeleteOptions extends WaitOptions {
  /** Cancels unfinished tasks first. Otherwise they make the deletion fail with status 412. */
  cancel?: boolean | undefined;
}

export interface EraseOptions extends DeleteOptions {
  /**
   * Then overwrites, on every node, all that the account has deleted so far. That takes seconds to minutes.
   */
  erase: true;
}

/** The options of a deletion that may erase. */
export type MayErase = DeleteOptions & { erase?: boolean | undefined };

/** What a deletion with `erase` returns. */
export interface Erasure {
  /** The number of tasks. */
  deleted: number;
  /** The nodes that are down. They erase when they return. */
  unreachable: string[];
}

/** A task in a list. */
export interface Listed {
  id: string;
  generation: number;
}

interface Refusal {
  id: string;
  description: string;
}

/** It has an id, a list or a tenant. */
interface Deletion {
  id?: Name;
  list?: Listed[];
  tenant?: Name;
  capability: string | undefined;
  cancel?: boolean | undefined;
  erase?: boolean | undefined;
}

interface Page {
  deleted: number;
  /** Present until the deletion is finished. */
  cursor?: string;
  waiting?: string;
  unreachable?: string[];
  refused?: Refusal[];
}

export async function deleteTasks(requester: Requester, deletion: Deletion, limit: Limit): Promise<Erasure> {
  const { deleted, unreachable = [] } = await runDeletion(requester, deletion, limit);
  return { deleted, unreachable };
}

/** Returns the last answer, with the count of all. */
export async function runDeletion(requester: Requester, deletion: Deletion, limit: Limit): Promise<Page> {
  const { id, list, tenant, capability, cancel, erase } = deletion;
  checkChoice("erase", erase, [true, false]);
  checkChoice("cancel", cancel, [true, false]);
  const headers = new OutgoingHeaders()
    .put("Task-Id", id?.token)
    .put("Nats-Task-Deletion", nuid.next())
    .put("Task-Tenant", tenant?.token)
    .put("Task-Cancel", cancel ? "true" : undefined)
    .put("Task-Erase", erase ? "true" : undefined);
  const data = list && toBytes(JSON.stringify(list));
  const request: Request = { verb: "delete", capability, headers: () => headers, data, retry: "always" };
  const renew = (): Limit => (limit.end === undefined ? within(STALL_TIME, limit) : limit);
  let patience = renew();
  let last: Page | undefined;
  let count = 0;
  try {
    for (;;) {
      const page = (await requester.ask(request, patience)).message.json<Page>();
      count += page.deleted;
      if (page.cursor === undefined) return { ...page, deleted: count };
      last = page;
      headers.put("Task-Cursor", page.cursor);
      // The cursor names the deletion, and so never changes. A server that waits for nothing is searching.
      if (page.deleted > 0 || page.waiting === undefined) patience = renew();
      else await requester.connection.sleep(RETRY_DELAY, patience);
    }
  } catch (cause) {
    // The requester repeats these until the time is over.
    if (!last || !(isTransient(cause) || hasStatus(cause, BUSY))) throw cause;
    const waiting = last.waiting === undefined ? "" : `; it waits for: ${last.waiting}`;
    const text = `the deletion is unfinished after ${count} tasks and may go on, so repeat it${waiting}`;
    throw new RingboltError("timeout", text, { cause });
  }
}
