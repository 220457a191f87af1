/** Adds the counters of a lane to the status of the first data plane. */
import type { SleeveStatus } from './messages.js';

export function sumStatus(sum: SleeveStatus, lane: SleeveStatus): SleeveStatus {
  const traffic = new Map(sum.traffic.map((each) => [each.peer, each]));
  for (const each of lane.traffic) {
    const before = traffic.get(each.peer);
    if (before !== undefined) traffic.set(each.peer, { ...add(before, each), peer: each.peer });
  }
  return {
    ...add(sum, lane),
    traffic: [...traffic.values()],
    drops: add(sum.drops, lane.drops),
    io: add(sum.io, lane.io),
  };
}

/** Fields that aren't numbers are those of `a`. */
function add<T extends object>(a: T, b: T): T {
  const sums = Object.entries(a).map(([name, value]) => [
    name,
    typeof value === 'number' ? value + (b[name as keyof T] as number) : value,
  ]);
  return Object.fromEntries(sums) as T;
}
