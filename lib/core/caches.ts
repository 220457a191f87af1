/** Helpers for maps whose values are computed on first use. */

/** Returns the value for `key`, after storing the result of `create` if there is none yet. */
export function getOrInsert<K, V>(
  map: { get(key: K): V | undefined; set(key: K, value: V): unknown },
  key: K,
  create: () => NoInfer<V>,
): V {
  let value = map.get(key);
  if (value === undefined) {
    value = create();
    map.set(key, value);
  }
  return value;
}

/** Caches a function's result for as long as its immutable argument exists. */
export function memoise<K extends object, V>(build: (key: K) => V): (key: K) => V {
  const cache = new WeakMap<K, V>();
  return (key) => getOrInsert(cache, key, () => build(key));
}
