/** Formats part of a V8 CPU profile as a call tree. */
import type { Profiler } from 'node:inspector';

/** Calls that account for less than this fraction of the non-idle CPU samples are omitted. */
const MIN_SHARE = 0.02;

/**
 * Formats the call tree for the samples between two monotonic clock times. Each line starts with a
 * sample count, where one sample is about 1 ms. A chain of calls without significant branches is
 * collapsed into one line.
 */
export function summariseProfile(
  profile: Profiler.Profile,
  startMs: number,
  endMs: number,
): string {
  const nodes = new Map(profile.nodes.map((node) => [node.id, node]));
  const nameOf = (id: number): string => nodes.get(id)?.callFrame.functionName || '(anonymous)';
  const childrenOf = (id: number): number[] => nodes.get(id)?.children ?? [];
  const counts = new Map<number, number>();
  const countOf = (id: number): number => counts.get(id) ?? 0;
  let atMs = profile.startTime / 1000;
  for (const [index, id] of (profile.samples ?? []).entries()) {
    atMs += (profile.timeDeltas?.[index] ?? 0) / 1000;
    if (atMs >= startMs && atMs <= endMs && nameOf(id) !== '(idle)')
      counts.set(id, countOf(id) + 1);
  }
  const addChildren = (id: number): number => {
    counts.set(
      id,
      childrenOf(id).reduce((sum, child) => sum + addChildren(child), countOf(id)),
    );
    return countOf(id);
  };
  const root = profile.nodes[0]?.id ?? 0;
  const minimum = Math.max(3, addChildren(root) * MIN_SHARE);
  const format = (id: number, indent: string, callers: readonly string[]): string[] => {
    const chain = [...callers, nameOf(id)];
    const children = childrenOf(id)
      .filter((child) => countOf(child) >= minimum)
      .sort((a, b) => countOf(b) - countOf(a));
    const [first] = children;
    if (first !== undefined && countOf(id) - countOf(first) < minimum)
      return format(first, indent, chain);
    const line = `${indent}${countOf(id)} ${chain.slice(-6).join(' > ')}`;
    return [line, ...children.flatMap((child) => format(child, `${indent} `, []))];
  };
  return format(root, '', []).join('\n');
}
