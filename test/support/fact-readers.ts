/** Shows which of several readers of facts a change disturbs. */
import { TrackedFunction } from '../../lib/core/facts.ts';

/** Returns a function that makes a change, and lists the readers that must run again after it. */
export function trackReaders(
  readers: Readonly<Record<string, () => unknown>>,
): (change: () => unknown) => string[] {
  const tracked = Object.entries(readers).map(([name, read]) => ({
    name,
    reader: new TrackedFunction(read, () => {}),
  }));
  return (change) => {
    for (const { reader } of tracked) reader.run();
    change();
    return tracked.filter(({ reader }) => reader.isOutdated).map(({ name }) => name);
  };
}
