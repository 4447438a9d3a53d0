// Registers an agent that answers calls.

import { nuid } from "@nats-io/nats-core";
import { checkChoice, checkInteger, checkOptions, checkToken, DAY } from "../core/checks.js";
import { invalid } from "../core/errors.js";
import { type Limit, limitOf, until, type WaitOptions } from "../core/time.js";
import { Keeper } from "./keeper.js";
import type { Responder } from "./responder.js";
import type { AgentState, Registration } from "./types.js";

/** An agent, which stays registered until it or its connection is closed. */
export interface Agent extends AsyncDisposable {
  /** Changes whenever the agent has to register again. */
  readonly id: string;
  /** Reports load or health. If the registry is unreachable, the report is repeated in the background. */
  report(state: AgentState, options?: WaitOptions): Promise<void>;
  /** Leaves the registry, and waits until the running and the waiting calls are answered. */
  close(options?: WaitOptions): Promise<void>;
}

/** JSON would turn an infinite load into an absent one. */
function checkLoad(name: string, load = 0): void {
  if (!Number.isFinite(load) || load < 0) throw invalid(`${name} must be a number from 0 up, not ${load}`);
}

export async function startAgent(
  registration: Registration,
  responder: Responder,
  limit: Limit,
): Promise<Agent> {
  checkOptions(registration, [
    "name",
    "caps",
    "load",
    "loadPerCall",
    "healthy",
    "zone",
    "ttl",
    "inbox",
    "version",
    "meta",
  ]);
  const { connection, report } = responder;
  const { inbox = nuid.next() } = registration;
  checkToken("inbox", inbox);
  checkLoad("load", registration.load);
  checkLoad("loadPerCall", registration.loadPerCall);
  checkInteger("ttl", registration.ttl, 100, DAY);

  let onDenial: ((error: Error) => void) | undefined = undefined;
  const calls = await connection.subscribeConfirmed(
    {
      subject: `$REG.agent.${inbox}.>`,
      receive: (call) => responder.receive(call),
      fail: (error) => onDenial?.(error),
    },
    limit,
  );
  let keeper: Keeper;
  try {
    keeper = await Keeper.register(connection, report, { ...registration, inbox }, limit);
  } catch (error) {
    calls.unsubscribe();
    throw error;
  }

  let stopped: Promise<void> | undefined;
  const stop = async (): Promise<void> => {
    await keeper.leave();
    await connection.drain(calls);
    await responder.finish();
    await connection.flush();
  };
  const close = async (options: WaitOptions = {}): Promise<void> => {
    stopped ??= stop();
    await until("the agent's calls to end", limitOf(options), stopped);
  };
  onDenial = (error) => {
    report(`agent ${JSON.stringify(registration.name)} has ended`, error);
    void close();
  };
  return {
    get id() {
      return keeper.id;
    },
    async report(state, options = {}) {
      checkOptions(state, ["load", "healthy"]);
      checkLoad("load", state.load);
      checkChoice("healthy", state.healthy, [true, false]);
      await until("the registry", limitOf(options), keeper.update(state));
    },
    close,
    [Symbol.asyncDispose]: close,
  };
}
