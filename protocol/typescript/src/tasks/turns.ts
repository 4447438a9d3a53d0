// Keeps the concurrent requests of a job in order. A repeated request would otherwise fall behind later ones,
// which permutes the children or brings back an older checkpoint.
//
// A request waits until all earlier ones have ended. Only a child may follow the child before it at once,
// because the server then checks their order.

import { ignore } from "../core/time.js";

/** Of the children that are under way together. */
const BATCH_COUNT_MAX = 256;
const BATCH_BYTES_MAX = 1 << 20;

/** Children that were sent without waiting for each other. */
interface Batch {
  /** The encoded id of the last. */
  last: string;
  count: number;
  bytes: number;
}

/** The child before one that is sent early. */
export interface Predecessor {
  token: string;
  /** Resolves when all earlier requests have ended. */
  turn: Promise<unknown> | undefined;
}

export class Turns {
  /** Resolves when the requests so far have ended. Their callers get the errors. */
  ended: Promise<unknown> | undefined;
  #unfinished = 0;
  /** Resolves when the latest request is sent, if that is a child. */
  #offered: Promise<Batch | undefined> | undefined;

  /** Starts a request when all earlier ones have ended. */
  take<T>(start: () => Promise<T>): Promise<T> {
    this.#offered = undefined;
    return this.#add(this.ended?.then(start) ?? start());
  }

  /**
   * Starts a child as soon as it can join a batch or begin one. It must call `onSend` directly before it
   * sends its request, because the next child then follows.
   */
  takeForChild<T>(
    bytes: number,
    start: (predecessor: Predecessor | undefined, onSend: (token: string) => void) => Promise<T>,
  ): Promise<T> {
    const turn = this.ended;
    const offered = this.#unfinished > 0 ? this.#offered : undefined;
    let offer: (batch?: Batch) => void = ignore;
    this.#offered = new Promise((resolve) => (offer = resolve));
    const run = async (): Promise<T> => {
      let batch = await offered;
      if (!batch || batch.count === BATCH_COUNT_MAX || batch.bytes + bytes > BATCH_BYTES_MAX) {
        batch = undefined;
        await turn;
      }
      try {
        return await start(batch && { token: batch.last, turn }, (last) => {
          offer({ last, count: (batch?.count ?? 0) + 1, bytes: (batch?.bytes ?? 0) + bytes });
        });
      } finally {
        offer();
      }
    };
    return this.#add(run());
  }

  #add<T>(work: Promise<T>): Promise<T> {
    const earlier = this.ended;
    const onEnd = (): Promise<unknown> | undefined => {
      this.#unfinished--;
      return earlier;
    };
    this.#unfinished++;
    this.ended = work.then(onEnd, onEnd);
    return work;
  }
}
