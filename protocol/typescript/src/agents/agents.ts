// The agent registry: registering, finding and calling programs by capability.

import type { Msg, Payload } from "@nats-io/nats-core";
import { call } from "../core/api.js";
import { checkHandler, checkInteger, checkSubject, checkToken } from "../core/checks.js";
import type { Connection } from "../core/connection.js";
import { hasCode, type Reporter, RingboltError } from "../core/errors.js";
import { type Feed, openFeed } from "../core/feed.js";
import { header, numberHeader } from "../core/headers.js";
import { Mailbox } from "../core/mailbox.js";
import { type Limit, limitOf, type WaitOptions } from "../core/time.js";
import { request, type RequestOptions } from "../requests.js";
import { type Agent, startAgent } from "./agent.js";
import { type CallHandler, Responder } from "./responder.js";
import {
  type AgentChange,
  type AgentInfo,
  type Found,
  fromWire,
  type Query,
  type Registration,
  type WireAgent,
} from "./types.js";
import { watchAgents } from "./watch.js";

export interface RegisterOptions extends WaitOptions {
  /** How many calls run at once, 4096 by default. Further calls wait, and the most urgent runs next. */
  concurrency?: number | undefined;
}

export class Agents {
  readonly #connection: Connection;
  readonly #report: Reporter;

  constructor(connection: Connection, report: Reporter) {
    this.#connection = connection;
    this.#report = report;
  }

  /** Registers an agent. The handler returns the answer to a call, and its exception goes to the caller. */
  async register(
    registration: Registration,
    handler: CallHandler,
    options: RegisterOptions = {},
  ): Promise<Agent> {
    const limit = limitOf(options, ["concurrency"]);
    const { concurrency = 4096 } = options;
    checkHandler(handler);
    checkInteger("concurrency", concurrency, 1, 1 << 20);
    return startAgent(
      registration,
      new Responder(this.#connection, this.#report, handler, concurrency),
      limit,
    );
  }

  /** By default, the ten healthy agents with the least load. */
  async find(query: Query = {}, options: WaitOptions = {}): Promise<Found> {
    return this.#find(query, limitOf(options));
  }

  /** All agents, healthy or not. */
  async list(options: WaitOptions = {}): Promise<AgentInfo[]> {
    return this.#list(limitOf(options));
  }

  async get(id: string, options: WaitOptions = {}): Promise<AgentInfo | undefined> {
    checkToken("agent id", id);
    try {
      return fromWire(
        await call(this.#connection, { subject: `$REG.get.${id}` }, "always", limitOf(options)),
      );
    } catch (error) {
      if (hasCode(error, "not_found")) return undefined;
      throw error;
    }
  }

  /**
   * Sends a request to the best agent that has the capability, once. The error's code is `no_responders` if
   * there is none, `agent_failed` if it answers with an error, and `agent_lost` if it goes away.
   */
  async call(capability: string, data: Payload = "", options: RequestOptions = {}): Promise<Msg> {
    checkSubject("capability", capability);
    const reply = await request(this.#connection, `$REG.call.${capability}`, data, options);
    const status = numberHeader(reply, "Nats-Service-Error-Code");
    const text = header(reply, "Nats-Service-Error");
    if (status || text) throw new RingboltError("agent_failed", text ?? `status ${status}`, { status });
    return reply;
  }

  /** Yields `up` for each current agent, and then every change, including those during a reconnect. */
  watch(options: WaitOptions = {}): Feed<AgentChange> {
    const events = new Mailbox(this.#connection, "$EVENTS.agent.*");
    return openFeed(events, limitOf(options), {
      read: (limit) => watchAgents(events, () => this.#list(limit), limit),
    });
  }

  async #find(query: Query, limit: Limit): Promise<Found> {
    const message = { subject: "$REG.find", data: JSON.stringify(query) };
    const page = await call<Omit<Found, "agents"> & { agents: WireAgent[] }>(
      this.#connection,
      message,
      "always",
      limit,
    );
    return { ...page, agents: page.agents.map(fromWire), cursor: page.cursor ?? undefined };
  }

  async #list(limit: Limit): Promise<AgentInfo[]> {
    const agents: AgentInfo[] = [];
    let cursor: unknown;
    do {
      const page = await this.#find({ health: "any", pick: "all", cursor }, limit);
      agents.push(...page.agents);
      cursor = page.cursor;
    } while (cursor !== undefined);
    return agents;
  }
}
