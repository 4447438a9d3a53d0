// Shows a worker in the registry, with the share of its busy slots as its load.

import { Keeper } from "../agents/keeper.js";
import type { Registration } from "../agents/types.js";
import type { Connection } from "../core/connection.js";
import { hasCode, isDenial, type Reporter } from "../core/errors.js";
import type { Limit } from "../core/time.js";

/** The shortest time between two reports of the load. */
const REPORT_INTERVAL = 250;

export class Presence {
  readonly #keeper: Keeper;
  #load = 0;
  #reported = 0;
  #hasLeft = false;
  #pause: ReturnType<typeof setTimeout> | undefined;

  /** Undefined without a registry, or the permission to use it. The worker does not subscribe to calls. */
  static async register(
    connection: Connection,
    report: Reporter,
    registration: Registration,
    limit: Limit,
  ): Promise<Presence | undefined> {
    try {
      return new Presence(await Keeper.register(connection, report, registration, limit));
    } catch (error) {
      if (hasCode(error, "no_responders") || isDenial(error)) return undefined;
      throw error;
    }
  }

  private constructor(keeper: Keeper) {
    this.#keeper = keeper;
  }

  setLoad(load: number): void {
    this.#load = load;
    if (this.#hasLeft || this.#pause !== undefined || load === this.#reported) return;
    this.#reported = load;
    void this.#keeper.update({ load });
    this.#pause = setTimeout(() => {
      this.#pause = undefined;
      this.setLoad(this.#load);
    }, REPORT_INTERVAL);
  }

  leave(): Promise<void> {
    this.#hasLeft = true;
    clearTimeout(this.#pause);
    return this.#keeper.leave();
  }
}
