// Follows the registry. Its events are not stored, so a listing replaces those that may have been missed.

import type { Msg } from "@nats-io/nats-core";
import { hasCode, isTransient } from "../core/errors.js";
import type { Mailbox } from "../core/mailbox.js";
import { type Limit, RETRY_DELAY } from "../core/time.js";
import { type AgentChange, type AgentInfo, fromWire, type WireAgent } from "./types.js";

type Known = Map<string, AgentInfo>;

export async function* watchAgents(
  events: Mailbox,
  list: () => Promise<AgentInfo[]>,
  limit: Limit,
): AsyncGenerator<AgentChange> {
  const { connection } = events;
  const known: Known = new Map();
  let listedEpoch: number | undefined;
  for (;;) {
    await connection.connected(limit);
    const { epoch } = connection;
    if (listedEpoch === epoch && events.dropped === 0) {
      const message = await events.next(limit);
      if (!message && events.isClosed) return;
      if (message) yield* applyEvent(known, message);
      continue;
    }
    // After a gap, an old event could bring back an agent whose end was missed.
    if (listedEpoch !== undefined) events.clear();
    events.dropped = 0;
    try {
      yield* applyListing(known, await list());
      listedEpoch = epoch;
    } catch (error) {
      const hasNoRegistry = listedEpoch === undefined && hasCode(error, "no_responders");
      if (hasNoRegistry || !isTransient(error)) throw error;
      listedEpoch = 0;
      await connection.sleep(RETRY_DELAY, limit);
    }
  }
}

function* applyEvent(known: Known, message: Msg): Generator<AgentChange> {
  const change = parseEvent(message);
  if (!change) return;
  if (change.event !== "down") yield* applyAgent(known, change.agent);
  else if (known.delete(change.agent.id)) yield change;
}

/** Undefined for a message that some other program has published on the events' subjects. */
function parseEvent(message: Msg): AgentChange | undefined {
  try {
    const { event, agent, reason } = message.json<Omit<AgentChange, "agent"> & { agent: WireAgent }>();
    return agent.id ? { event, agent: fromWire(agent), reason } : undefined;
  } catch {
    return undefined;
  }
}

function* applyListing(known: Known, agents: AgentInfo[]): Generator<AgentChange> {
  const listed = new Set(agents.map((agent) => agent.id));
  for (const [id, agent] of known) {
    if (listed.has(id)) continue;
    known.delete(id);
    yield { event: "down", agent, reason: "unknown" };
  }
  for (const agent of agents) yield* applyAgent(known, agent);
}

function* applyAgent(known: Known, agent: AgentInfo): Generator<AgentChange> {
  const before = known.get(agent.id);
  known.set(agent.id, agent);
  if (!before) yield { event: "up", agent };
  else if (before.healthy !== agent.healthy) yield { event: agent.healthy ? "healthy" : "unhealthy", agent };
}
