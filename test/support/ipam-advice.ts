/** Formats a simulated allocator's problems as `weave ipam check` would print them. */
import { formatProblem } from '../../core/problem.js';
import type { IpamStateMachine } from '../../ipam/allocator-types.js';

export const ipamCheckLines = (
  allocator: Pick<IpamStateMachine, 'explain'> | null | undefined,
  nowMs: number,
): string[] => (allocator?.explain(nowMs) ?? []).map(formatProblem);
