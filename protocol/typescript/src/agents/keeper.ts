// Keeps one agent registered: renews it, and registers it again after a reconnect or an expiry.

import { call } from "../core/api.js";
import type { Connection } from "../core/connection.js";
import { describe, hasStatus, isTransient, type Reporter } from "../core/errors.js";
import { after, ATTEMPT_TIME, bounded, ignore, type Limit, until, within } from "../core/time.js";
import type { AgentState, Registration } from "./types.js";

/** For the registry of a hub, which accepts the agents of leaf nodes only with a TTL. */
const LEAF_TTL = 30_000;
const REPAIR_DELAY = 500;

interface Lease {
  id: string;
  lease?: string | null;
  /** The server that the agent would end with. */
  server?: string | undefined;
}

export class Keeper {
  readonly #connection: Connection;
  readonly #report: Reporter;
  readonly #registration: Registration;
  readonly #leaving = new AbortController();
  #lease: Lease = { id: "" };
  /** The registry may not have the latest state. */
  #isOutdated = false;
  #wake: (() => void) | undefined;

  static async register(
    connection: Connection,
    report: Reporter,
    registration: Registration,
    limit: Limit,
  ): Promise<Keeper> {
    const keeper = new Keeper(connection, report, registration);
    try {
      await until("the registry", limit, keeper.#register());
    } catch (error) {
      keeper.#leaving.abort();
      throw error;
    }
    keeper.#run().catch(ignore);
    return keeper;
  }

  private constructor(connection: Connection, report: Reporter, registration: Registration) {
    this.#connection = connection;
    this.#report = report;
    this.#registration = { ...registration };
  }

  get id(): string {
    return this.#lease.id;
  }

  /** Never fails: a report that does not arrive is repeated in the background. */
  async update({ load, healthy }: AgentState): Promise<void> {
    this.#registration.load = load ?? this.#registration.load;
    this.#registration.healthy = healthy ?? this.#registration.healthy;
    if (this.#connection.epoch === undefined) return;
    try {
      await this.#renew();
    } catch {
      this.#isOutdated = true;
      this.#wake?.();
    }
  }

  async leave(): Promise<void> {
    this.#leaving.abort();
    await this.#release(this.#lease);
  }

  /** Ends, with an exception, when the agent leaves or the connection closes. */
  async #run(): Promise<never> {
    const connection = this.#connection;
    const limit = { signal: this.#leaving.signal };
    let { epoch } = connection;
    let reported: string | undefined;
    for (;;) {
      // An agent without a TTL renews too, because a leaf node may switch to its hub's registry.
      const interval = (this.#registration.ttl ?? LEAF_TTL) / 3;
      if (!this.#isOutdated && epoch === connection.epoch) await this.#idle(interval, limit);
      await connection.connected(limit);
      epoch = connection.epoch;
      this.#isOutdated = false;
      try {
        await this.#refresh();
        reported = undefined;
      } catch (error) {
        this.#isOutdated = true;
        await connection.sleep(Math.min(interval, REPAIR_DELAY), limit);
        if (isTransient(error) || reported === describe(error)) continue;
        reported = describe(error);
        this.#report(`agent ${JSON.stringify(this.#registration.name)} keeps trying to register`, error);
      }
    }
  }

  async #idle(time: number, limit: Limit): Promise<void> {
    await this.#connection.wait(
      "the next renewal",
      limit,
      ({ resolve }) => {
        this.#wake = () => resolve(undefined);
        return after(time, this.#wake);
      },
      (event, { resolve }) => {
        if (event === "connected") resolve(undefined);
      },
    );
  }

  async #refresh(): Promise<void> {
    const old = this.#lease;
    if (old.server === this.#connection.nc.info?.server_id) {
      try {
        await this.#renew();
        return;
      } catch (error) {
        if (!hasStatus(error, 403) && !hasStatus(error, 404)) throw error;
      }
    }
    await this.#register();
    void this.#release(old);
    // A report may have gone to the old registration meanwhile.
    await this.#renew();
  }

  /** Once sent, the request is not aborted, because only its reply allows the agent to leave. */
  async #register(): Promise<void> {
    const connection = this.#connection;
    await connection.connected(bounded({ signal: this.#leaving.signal }));
    const { ttl, loadPerCall, ...fields } = this.#registration;
    const data = JSON.stringify({ ...fields, load_per_call: loadPerCall, ttl: ttl && ttl / 1000 });
    try {
      const lease = await call<Lease>(connection, { subject: "$REG.register", data }, "unapplied", {});
      this.#lease = { ...lease, server: connection.nc.info?.server_id };
    } catch (error) {
      if (ttl !== undefined || !hasStatus(error, 400)) throw error;
      this.#registration.ttl = LEAF_TTL;
      return this.#register();
    }
    if (this.#leaving.signal.aborted) await this.#release(this.#lease);
  }

  async #renew(): Promise<void> {
    const { id, lease } = this.#lease;
    const { load, healthy } = this.#registration;
    const request = {
      subject: `$REG.renew.${id}`,
      data: JSON.stringify({ lease: lease ?? undefined, load, healthy }),
    };
    await call(
      this.#connection,
      request,
      "unapplied",
      within(ATTEMPT_TIME, { signal: this.#leaving.signal }),
    );
  }

  /** If this has no effect, the registration ends with its connection or its TTL. */
  async #release({ id, lease }: Lease): Promise<void> {
    if (this.#connection.epoch === undefined) return;
    const request = { subject: `$REG.leave.${id}`, data: JSON.stringify({ lease: lease ?? undefined }) };
    await this.#connection.request(request, within(ATTEMPT_TIME)).catch(ignore);
  }
}
