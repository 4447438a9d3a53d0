// Runs asynchronous actions one at a time, in the order of their arrival.

import { bounded, type Limit, limited } from "./time.js";

export class Mutex {
  readonly #waiting = new Set<(value: undefined) => void>();
  #isHeld = false;

  async run<T>(limit: Limit, action: () => Promise<T>): Promise<T> {
    if (this.#isHeld) {
      await limited<undefined>("the server", bounded(limit), ({ resolve }) => {
        this.#waiting.add(resolve);
        return () => this.#waiting.delete(resolve);
      });
    }
    this.#isHeld = true;
    try {
      return await action();
    } finally {
      const [next] = this.#waiting;
      this.#isHeld = next !== undefined;
      next?.(undefined);
    }
  }
}
