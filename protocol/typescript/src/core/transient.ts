// Collections for things that come and go with every task.
//
// When V8 rebuilds the table of a Map or a Set, the old table keeps its entries and points to the new one.
// Once one table has reached the old generation, that chain carries every later entry there too, which takes
// a quarter of the CPU time of a task. Copying the entries to a new Map now and then cuts the chain.

/** A copy needs so many more removals than there are entries, which keeps its cost per removal constant. */
const REMOVALS_MIN = 64;

export class TransientMap<K, V> {
  #map = new Map<K, V>();
  #removals = 0;

  get size(): number {
    return this.#map.size;
  }

  get(key: K): V | undefined {
    return this.#map.get(key);
  }

  has(key: K): boolean {
    return this.#map.has(key);
  }

  set(key: K, value: V): void {
    if (this.#removals > this.#map.size + REMOVALS_MIN) {
      const copy = new Map<K, V>();
      this.#map.forEach((kept, name) => copy.set(name, kept));
      this.#map = copy;
      this.#removals = 0;
    }
    this.#map.set(key, value);
  }

  delete(key: K): boolean {
    this.#removals++;
    return this.#map.delete(key);
  }

  /** In the order of their arrival. It skips those that are removed meanwhile, and may miss new ones. */
  forEach(action: (value: V) => void): void {
    const map = this.#map;
    map.forEach((value, key) => {
      if (map === this.#map || this.#map.get(key) === value) action(value);
    });
  }
}

export class TransientSet<T> extends TransientMap<T, T> {
  add(value: T): void {
    this.set(value, value);
  }
}
