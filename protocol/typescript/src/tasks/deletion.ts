// Deletes a task or a tenant, with one request after another until the server says that all is gone.

import { checkChoice } from "../core/checks.js";
import { hasStatus, isTransient, RingboltError } from "../core/errors.js";
import { OutgoingHeaders } from "../core/header-block.js";
import { type Limit, RETRY_DELAY, type WaitOptions, within } from "../core/time.js";
import type { Name } from "./names.js";
import { BUSY, type Request, type Requester } from "./requester.js";

const FEATURE = "deleting tasks";
/** How long a deletion without a timeout may make no progress. */
const STALL_TIME = 300_000;

export interface DeleteOptions extends WaitOptions {
  /** Cancels unfinished tasks first. Otherwise they make the deletion fail with status 412. */
  cancel?: boolean | undefined;
}

/** It has an id or a tenant. */
interface Deletion {
  id?: Name;
  generation?: number;
  tenant?: Name;
  capability: string | undefined;
  cancel: boolean | undefined;
}

interface Page {
  deleted: number;
  /** Present until the deletion is finished. */
  cursor?: string;
  waiting?: string;
}

export async function deleteTasks(requester: Requester, deletion: Deletion, limit: Limit): Promise<number> {
  const { id, generation, tenant, capability, cancel } = deletion;
  checkChoice("cancel", cancel, [true, false]);
  const headers = new OutgoingHeaders()
    .put("Task-Id", id?.token)
    .put("Task-Generation", generation?.toString())
    .put("Task-Tenant", tenant?.token)
    .put("Task-Cancel", cancel ? "true" : undefined);
  const request: Request = {
    verb: "delete",
    capability,
    headers: () => headers,
    retry: "always",
    addition: FEATURE,
  };
  const renew = (): Limit => (limit.end === undefined ? within(STALL_TIME, limit) : limit);
  let patience = renew();
  let last: Page | undefined;
  let count = 0;
  try {
    for (;;) {
      const page = (await requester.require(FEATURE, request, patience)).message.json<Page>();
      count += page.deleted;
      if (page.cursor === undefined) return count;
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
    const text = `the deletion is unfinished after ${count} tasks, so repeat it${waiting}`;
    throw new RingboltError("timeout", text, { cause });
  }
}
