// The objects of the agent registry.

/** What can change while an agent is registered. */
export interface AgentState {
  /** A number from 0 up, on a scale that the agents agree on. */
  load?: number | undefined;
  /** An unhealthy agent gets no calls. */
  healthy?: boolean | undefined;
}

export interface Registration extends AgentState {
  /** Need not be unique. */
  name: string;
  /** Capabilities, written like subjects without wildcards. */
  caps?: readonly string[] | undefined;
  /** What the server adds to the load for each call, until the next report. */
  loadPerCall?: number | undefined;
  zone?: string | undefined;
  /**
   * The agent outlives its connection, and ends if its process is silent for this long. By default it ends
   * with its connection, except behind a leaf node, which needs a TTL and gets one of 30 seconds.
   */
  ttl?: number | undefined;
  /** The subject token for calls. The default is random. */
  inbox?: string | undefined;
  version?: string | undefined;
  meta?: Record<string, unknown> | undefined;
}

export interface AgentInfo {
  id: string;
  name: string;
  version: string;
  caps: string[];
  zone: string;
  meta: Record<string, unknown>;
  load: number;
  healthy: boolean;
  /** In milliseconds. */
  ttl: number | undefined;
  server: string;
  /** Append `.CAPABILITY` to send a request to this agent. */
  subject: string;
  /** The calls that it has answered with an error, of those that the answering server has routed. */
  errors?: number;
  breaker?: "closed" | "open" | "half-open";
}

export interface Query {
  /** The agent has all of these capabilities. */
  all?: readonly string[] | undefined;
  /** The agent has at least one of these capabilities. */
  any?: readonly string[] | undefined;
  /** The agent has none of these capabilities. */
  none?: readonly string[] | undefined;
  name?: string | undefined;
  health?: "healthy" | "unhealthy" | "any" | undefined;
  /** Agents of this zone come first. The default is the server's. */
  zone?: string | undefined;
  /** The order: by load, random, or stable for paging. */
  pick?: "least" | "random" | "all" | undefined;
  limit?: number | undefined;
  /** The cursor of the previous page. */
  cursor?: unknown;
}

export interface Found {
  agents: AgentInfo[];
  total: number;
  /** A server of the cluster is unreachable, so the result may be out of date. */
  stale: boolean;
  /** Present if there is another page. */
  cursor?: unknown;
}

export interface AgentChange {
  event: "up" | "down" | "healthy" | "unhealthy";
  agent: AgentInfo;
  /** Why the agent is down. */
  reason?: "left" | "disconnected" | "expired" | "node_lost" | "unknown" | undefined;
}

/** An agent as the server describes it, with its TTL in seconds. */
export interface WireAgent extends Omit<AgentInfo, "ttl" | "meta"> {
  ttl?: number | null;
  meta?: AgentInfo["meta"] | null;
}

export function fromWire(agent: WireAgent): AgentInfo {
  return { ...agent, meta: agent.meta ?? {}, ttl: agent.ttl ? Math.round(agent.ttl * 1000) : undefined };
}
