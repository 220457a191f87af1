/** Formats a simulated allocator's problems as `weave ipam check` would print them. */

import type { IpamStateMachine } from '../../ipam/allocator-types.js';
import { formatProblem } from '../../lib/core/problem.js';

export const ipamCheckLines = (
  allocator: Pick<IpamStateMachine, 'listProblems'> | null | undefined,
  nowMs: number,
): string[] => (allocator?.listProblems(nowMs) ?? []).map(formatProblem);
