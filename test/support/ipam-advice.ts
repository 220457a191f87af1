/** Formats a simulated allocator's findings as `weave ipam check` would print them. */
import { convertIpamProblemsToFindings, formatFinding } from '../../api/findings.js';
import type { IpamStateMachine } from '../../ipam/interfaces.js';

export const ipamCheckLines = (
  allocator: Pick<IpamStateMachine, 'explain'> | null | undefined,
  nowMs: number,
): string[] => convertIpamProblemsToFindings(allocator?.explain(nowMs) ?? []).map(formatFinding);
