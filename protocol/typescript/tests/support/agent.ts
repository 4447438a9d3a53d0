// What task-agents.ts shares with the programs that it starts and kills.

import { connect } from "@nats-io/transport-node";
import { type Bus, type OutputEvent, ringbolt } from "ringbolt";

export const CHILDREN = 10;
export const SIGNALS = 2;
export const CHUNKS_PER_RUN = 8;

/** A chunk of a task's output, with the events since the chunk before. */
export interface Entry {
  id: string;
  before: OutputEvent[];
  text: string;
  cursor: string;
}

/** Takes addresses joined by commas. */
export async function join(servers: string): Promise<Bus> {
  const patience = { maxReconnectAttempts: -1, reconnectTimeWait: 100, waitOnFirstConnect: true };
  return ringbolt(await connect({ servers: servers.split(","), ...patience }));
}

export async function* entriesOf(bus: Bus, id: string, cursor?: string): AsyncGenerator<Entry> {
  const task = await bus.tasks.get(id, { timeout: Infinity });
  const before: OutputEvent[] = [];
  for await (const event of task.output({ cursor })) {
    if (event.type === "cut") throw new Error(`the output of ${id} is cut: ${event.reason}`);
    if (event.type === "start") before.push(event);
    else yield { id, before: before.splice(0), text: event.text, cursor: event.cursor };
  }
}

export function parseJournal(text: string): Entry[] {
  return text
    .split("\n")
    .slice(0, -1)
    .map((line) => JSON.parse(line) as Entry);
}
