/**
 * Builds objects that have hundreds of keys. `Object.fromEntries` and spread syntax give each key a
 * hidden class of its own, for up to 1,020 keys, which takes six times as long and fills the heap.
 */

export function toDictionary<T>(entries: Iterable<readonly [string, T]>): Record<string, T> {
  // Without a prototype, the object starts as a hash table, and `__proto__` is an ordinary key.
  const dictionary: Record<string, T> = Object.create(null);
  for (const [key, value] of entries) dictionary[key] = value;
  return Object.setPrototypeOf(dictionary, Object.prototype);
}

/** A later part's value replaces an earlier one's. */
export const mergeDictionaries = <T>(
  ...parts: readonly Readonly<Record<string, T>>[]
): Record<string, T> =>
  Object.setPrototypeOf(Object.assign(Object.create(null), ...parts), Object.prototype);
