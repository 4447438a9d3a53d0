// One timer for many things that usually end before they are due, such as requests.

import { after } from "./time.js";
import type { TransientMap } from "./transient.js";

/** A search of so many items puts off the next by a millisecond, which bounds the time spent searching. */
const ITEMS_PER_MILLI = 500;

export class Alarm<T extends { readonly due: number }> {
  #due = Infinity;
  #cancel: (() => void) | undefined;

  /** `onDue` must remove its item, or move `due`, which is on the clock of `performance.now()`. */
  constructor(
    readonly items: Pick<TransientMap<unknown, T>, "size" | "forEach">,
    readonly onDue: (item: T) => void,
  ) {}

  /** Call this for each new item. */
  expect(due: number): void {
    if (due >= this.#due) return;
    this.#cancel?.();
    this.#due = due;
    this.#cancel = after(due - performance.now(), () => this.#search());
  }

  stop(): void {
    this.#cancel?.();
    this.#due = Infinity;
  }

  #search(): void {
    const now = performance.now();
    let next = Infinity;
    this.#due = Infinity;
    this.items.forEach((item) => {
      if (item.due <= now) this.onDue(item);
      else next = Math.min(next, item.due);
    });
    this.expect(Math.max(next, now + this.items.size / ITEMS_PER_MILLI));
  }
}
