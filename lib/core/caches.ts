/** Caches for values that are computed on first use. */

/** Caches a function's result for as long as its immutable argument exists. */
export function memoise<K extends object, V>(build: (key: K) => V): (key: K) => V {
  const cache = new WeakMap<K, V>();
  return (key) => cache.getOrInsertComputed(key, () => build(key));
}

/** Returns a function that calls `build` on first use, and then keeps the result. */
export function lazy<T extends object>(build: () => T): () => T {
  let value: T | undefined;
  return () => (value ??= build());
}
