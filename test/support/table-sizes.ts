/** Measures every table of an object graph, including those in private fields, to find leaks. */
import { type Runtime, Session } from 'node:inspector';

const SLOT = 'weaveInspectedValue';
const globals = globalThis as Record<string, unknown>;

/** Returns an object's private fields, which only the inspector can read. */
function readPrivateFields(session: Session, object: object): [string, unknown][] {
  const fields: [string, unknown][] = [];
  globals[SLOT] = object;
  // A session with the own thread calls back synchronously.
  session.post('Runtime.evaluate', { expression: SLOT }, (_error, { result }) => {
    const request = { objectId: result.objectId ?? '', ownProperties: true };
    session.post('Runtime.getProperties', request, (_error, reply) => {
      const { privateProperties = [] } = reply as {
        privateProperties?: Runtime.PropertyDescriptor[];
      };
      for (const { name, value } of privateProperties) {
        if (value?.type !== 'object' || value.objectId === undefined) continue;
        const functionDeclaration = `function () { globalThis.${SLOT} = this; }`;
        session.post('Runtime.callFunctionOn', { objectId: value.objectId, functionDeclaration });
        fields.push([name, globals[SLOT]]);
      }
    });
  });
  return fields;
}

/**
 * Returns the number of entries in each map, set and array that is reachable from `root`, by path.
 * The tables inside the entries of a table share one path, and their sizes are added up.
 * @param skipped Objects that are not searched, such as test fixtures.
 */
export function measureTables(root: object, skipped: readonly object[]): Map<string, number> {
  const session = new Session();
  session.connect();
  const sizes = new Map<string, number>();
  const seen = new Set<unknown>(skipped);
  const queue: [string, unknown][] = [['', root]];
  for (const [path, value] of queue) {
    if (typeof value !== 'object' || value === null || ArrayBuffer.isView(value)) continue;
    if (seen.has(value)) continue;
    seen.add(value);
    if (value instanceof Map || value instanceof Set || Array.isArray(value)) {
      // Preallocated slots, as in an LRUCache, are no entries.
      const entries = [...value.values()].filter((entry) => entry !== undefined);
      sizes.set(path, (sizes.get(path) ?? 0) + entries.length);
      for (const entry of entries) queue.push([`${path}[]`, entry]);
      continue;
    }
    const isInstance = Object.getPrototypeOf(value) !== Object.prototype;
    const fields = [
      ...Object.entries(value),
      ...(isInstance ? readPrivateFields(session, value) : []),
    ];
    for (const [name, field] of fields) queue.push([`${path}.${name}`, field]);
  }
  session.disconnect();
  delete globals[SLOT];
  return sizes;
}
