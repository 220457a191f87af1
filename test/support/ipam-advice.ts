/** Formats a simulated allocator's problems as `weave ipam check` would print them. */

import assert from 'node:assert/strict';
import type { IpamStateMachine } from '../../ipam/allocator.ts';
import { formatProblem } from '../../lib/core/problem.ts';

/** Also checks, in every scenario, that advice which can cause duplicate addresses is a choice. */
export function ipamCheckLines(
  allocator: Pick<IpamStateMachine, 'listProblems'> | null | undefined,
  nowMs: number,
): string[] {
  const problems = allocator?.listProblems(nowMs) ?? [];
  for (const { fix } of problems) {
    assert.equal(fix?.command, null);
    if (fix.text.includes('rmpeer')) assert.match(fix.text, /\bif .*permanently.*'weave rmpeer/);
  }
  return problems.map(formatProblem);
}
