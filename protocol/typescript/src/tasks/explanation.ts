// Adds why a task does not run to the timeout of a wait for it.

import { describe, hasCode, isDenial } from "../core/errors.js";
import { type Limit, within } from "../core/time.js";
import type { Operations, Target } from "./operations.js";
import type { WaitsFor } from "./status.js";

/** A caller whose time is up should not wait much longer for the reason. */
const PATIENCE = 1000;

/** A read without their capability was refused, which the server logs each time. */
const needingCapability = new WeakSet<Target>();

export async function explaining<T>(
  operations: Operations,
  target: Target,
  { end, signal }: Limit,
  wait: Promise<T>,
): Promise<T> {
  // A timeout of 0 is a poll, which should cost one request.
  const isPoll = end !== undefined && end <= performance.now();
  try {
    return await wait;
  } catch (error) {
    if (isPoll || !(error instanceof Error) || !hasCode(error, "timeout")) throw error;
    if (operations.connection.epoch === undefined) throw error;
    const found = await findCause(operations, target, within(PATIENCE, { signal }));
    if (!found) throw error;
    const until = found.until ? `, until ${found.until.toISOString().replace(/\.\d+/, "")}` : "";
    const text = `${describe(error)}: ${target.id.label} is not running: ${found.text}${until}`;
    throw Object.assign(error, { message: text, stack: error.stack?.replace(error.message, () => text) });
  }
}

async function findCause(
  operations: Operations,
  target: Target,
  limit: Limit,
): Promise<WaitsFor | undefined> {
  let found: WaitsFor | undefined;
  try {
    found = (await operations.status(target, limit)).waitsFor;
    if (found?.cause !== "no_worker" || target.capability === undefined) return found;
    if (needingCapability.has(target)) return found;
    // The server names a similar capability only to a request without one.
    return (await operations.status({ id: target.id, capability: undefined }, limit)).waitsFor ?? found;
  } catch (error) {
    if (found && isDenial(error)) needingCapability.add(target);
    return found;
  }
}
