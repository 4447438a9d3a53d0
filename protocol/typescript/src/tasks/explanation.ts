// Adds why a task does not run to the timeout of a wait for it.

import { describe, hasCode, isDenial, RingboltError } from "../core/errors.js";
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
  { signal }: Limit,
  wait: Promise<T>,
): Promise<T> {
  try {
    return await wait;
  } catch (error) {
    if (!hasCode(error, "timeout") || operations.connection.epoch === undefined) throw error;
    const found = await findCause(operations, target, within(PATIENCE, { signal }));
    if (!found) throw error;
    const until = found.until ? `, until ${found.until.toISOString().replace(/\.\d+/, "")}` : "";
    const text = `${describe(error)}: ${target.id.label} is not running: ${found.text}${until}`;
    throw new RingboltError("timeout", text);
  }
}

async function findCause(
  operations: Operations,
  target: Target,
  limit: Limit,
): Promise<WaitsFor | undefined> {
  if (operations.requester.isServerOlder) return undefined;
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
