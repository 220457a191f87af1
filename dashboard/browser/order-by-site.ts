/** Puts hosts that are near each other side by side, so that sites show as light blocks. */

/**
 * Each host is followed by the nearest one that is left; of equal ones by the next in the list.
 * @param distance null: not known
 * @returns indexes, the host that was asked first
 */
export function orderBySite(
  count: number,
  distance: (a: number, b: number) => number | null,
): readonly number[] {
  const left = new Set(Array.from({ length: count }, (_, index) => index));
  const order: number[] = [];
  for (let at = 0; left.size > 0; ) {
    left.delete(at);
    order.push(at);
    let [next, nearest] = [[...left][0] ?? 0, Infinity];
    for (const other of left) {
      const far = distance(at, other) ?? Infinity;
      if (far < nearest) [next, nearest] = [other, far];
    }
    at = next;
  }
  return order;
}
